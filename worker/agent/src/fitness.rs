//! Whether workers can start here: which slots the agent holds back, and why. What was found goes in, what is offered comes out. Pure.

use std::time::{Duration, Instant};

use crate::disk::DiskStatus;

/// Between two trials while none succeeds: somebody may be mending it.
const NONE_STARTS: Duration = Duration::from_secs(10);

/// The same where a GPU is left out. It takes a while to load its libraries, and other workers wait for that.
const SOME_GPU_FAILS: Duration = Duration::from_secs(600);

/// Slots in which no worker can be started now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Withheld {
    /// So many, whichever.
    pub(crate) slots: u32,
    /// One sentence.
    pub(crate) reason: String,
}

/// What is known about it.
#[derive(Debug)]
pub(crate) struct Fitness {
    slots: u32,
    trials: Trials,
    /// How the newest trial of a worker went.
    worker: Result<(), String>,
    /// Whether this host has the address on which workers listen.
    address: Result<(), String>,
    /// Why GPUs can't be used, one sentence each.
    gpus: Vec<String>,
    pub(crate) disk: DiskStatus,
}

/// Workers that are started only to see whether they can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trials {
    /// There are none, and all slots are offered.
    None,
    Idle {
        since: Instant,
    },
    /// `again`: something happened since it began, and it says nothing about that.
    UnderWay {
        again: bool,
    },
}

impl Fitness {
    /// Nothing is known yet, so that nothing is offered; where there are no trials, all slots always are.
    pub(crate) fn new(slots: u32, has_trials: bool, now: Instant) -> Self {
        Self {
            slots,
            trials: match has_trials {
                true => Trials::Idle { since: now },
                false => Trials::None,
            },
            worker: Err("its agent is finding out whether workers can start".to_owned()),
            address: Ok(()),
            gpus: Vec::new(),
            disk: DiskStatus::default(),
        }
    }

    /// A worker should be tried. Whether to start one; if not, one is under way, or that is nobody's concern.
    pub(crate) fn begin_trial(&mut self) -> bool {
        let (next, begins) = match self.trials {
            Trials::None => (Trials::None, false),
            Trials::Idle { .. } => (Trials::UnderWay { again: false }, true),
            Trials::UnderWay { .. } => (Trials::UnderWay { again: true }, false),
        };
        self.trials = next;
        begins
    }

    /// How it went; whether another one should follow.
    pub(crate) fn trial_ended(&mut self, found: Result<(), String>, now: Instant) -> bool {
        let again = self.trials == Trials::UnderWay { again: true };
        self.trials = Trials::Idle { since: now };
        self.worker = found;
        again
    }

    /// What can be seen without a trial.
    pub(crate) fn seen(&mut self, address: Result<(), String>, gpus: Vec<String>) {
        self.address = address;
        self.gpus = gpus;
    }

    /// Whether it is time to see if what was wrong still is.
    pub(crate) fn is_trial_due(&self, now: Instant) -> bool {
        let Trials::Idle { since } = self.trials else {
            return false;
        };
        let waited = now.saturating_duration_since(since);
        match (&self.worker, self.gpus.is_empty()) {
            (Err(_), _) => waited >= NONE_STARTS,
            (Ok(()), false) => waited >= SOME_GPU_FAILS,
            (Ok(()), true) => false,
        }
    }

    /// The slots that are not offered; none if all are.
    pub(crate) fn withheld(&self) -> Option<Withheld> {
        if self.trials == Trials::None {
            return None;
        }
        let whole = self
            .address
            .as_ref()
            .err()
            .or(self.disk.problem.as_ref())
            .or(self.worker.as_ref().err());
        if let Some(reason) = whole {
            return Some(Withheld {
                slots: self.slots,
                reason: reason.clone(),
            });
        }
        let slots = u32::try_from(self.gpus.len()).map_or(self.slots, |gpus| gpus.min(self.slots));
        let reason = self.gpus.join("; ");
        (slots > 0).then_some(Withheld { slots, reason })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(fitness: &Fitness) -> Option<(u32, String)> {
        let withheld = fitness.withheld();
        withheld.map(|withheld| (withheld.slots, withheld.reason))
    }

    #[test]
    fn slots_are_offered_once_a_worker_could_start() {
        let now = Instant::now();
        let mut fitness = Fitness::new(2, true, now);
        assert!(fitness.begin_trial());
        assert_eq!(told(&fitness).map(|(slots, _)| slots), Some(2));
        assert!(!fitness.trial_ended(Err("there is no libtorch".to_owned()), now));
        assert_eq!(told(&fitness), Some((2, "there is no libtorch".to_owned())));
        assert!(!fitness.is_trial_due(now));
        assert!(fitness.is_trial_due(now + NONE_STARTS));
        assert!(fitness.begin_trial());
        fitness.trial_ended(Ok(()), now);
        assert_eq!(told(&fitness), None);
        assert!(!fitness.is_trial_due(now + SOME_GPU_FAILS));
    }

    #[test]
    fn what_happens_during_a_trial_is_followed_by_another() {
        let now = Instant::now();
        let mut fitness = Fitness::new(2, true, now);
        assert!(fitness.begin_trial());
        assert!(!fitness.begin_trial(), "one is under way");
        assert!(fitness.trial_ended(Ok(()), now));
        assert!(fitness.begin_trial());
        assert!(!fitness.trial_ended(Ok(()), now));
    }

    #[test]
    fn address_that_is_gone_holds_everything_back_and_a_gpu_its_own_slot() {
        let now = Instant::now();
        let mut fitness = Fitness::new(4, true, now);
        fitness.begin_trial();
        fitness.trial_ended(Ok(()), now);
        let gpu = "GPU 2: it fell off the bus".to_owned();
        fitness.seen(Ok(()), vec![gpu.clone()]);
        assert_eq!(told(&fitness), Some((1, gpu.clone())));
        assert!(fitness.is_trial_due(now + SOME_GPU_FAILS));
        fitness.seen(Err("no such address".to_owned()), vec![gpu]);
        assert_eq!(told(&fitness), Some((4, "no such address".to_owned())));
        fitness.seen(Ok(()), Vec::new());
        assert_eq!(told(&fitness), None);
    }

    #[test]
    fn agent_without_trials_offers_everything() {
        let now = Instant::now();
        let mut fitness = Fitness::new(2, false, now);
        assert!(!fitness.begin_trial());
        fitness.seen(Err("no such address".to_owned()), Vec::new());
        assert_eq!(told(&fitness), None);
        assert!(!fitness.is_trial_due(now + SOME_GPU_FAILS));
    }
}
