//! What happens when: a scenario's faults in the order of their times, those by chance drawn from the seed. Pure.

use convoy_common::order::SplitMix64;
use convoy_common::scenario::{FaultSpec, RandomFaults, Scenario};

/// The largest number of random faults: a scenario with more has a wrong mean.
const MAX_RANDOM_FAULTS: usize = 10_000;

/// How far the job is.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Progress {
    /// Seconds since its first step; none before.
    pub(super) seconds: Option<f64>,
    /// Completed steps.
    pub(super) steps: u64,
    /// Completed epochs.
    pub(super) epochs: u32,
}

/// One fault to come.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Planned {
    pub(super) fault: FaultSpec,
    /// Decides who is hit where several could be.
    pub(super) draw: u64,
    /// Whether chance has it so.
    pub(super) is_random: bool,
}

/// All faults of a scenario: the same for the same seed, whatever happens to the cluster.
pub(super) fn schedule(scenario: &Scenario) -> Vec<Planned> {
    let mut draws = SplitMix64::new(scenario.seed);
    let random = scenario.random.iter();
    let random: Vec<_> = random
        .flat_map(|random| drawn(random, &mut draws))
        .collect();
    let fixed = scenario.fault.iter().cloned().map(|fault| (fault, false));
    let all = fixed.chain(random.into_iter().map(|fault| (fault, true)));
    let mut all: Vec<_> = all
        .map(|(fault, is_random)| Planned {
            fault,
            draw: draws.draw(),
            is_random,
        })
        .collect();
    // Those without a time in seconds are due by the job's progress, in whatever order.
    let seconds = |planned: &Planned| planned.fault.at_s.unwrap_or(0.0);
    all.sort_by(|a, b| seconds(a).total_cmp(&seconds(b)));
    all
}

/// A Poisson process: the times between its events are distributed exponentially.
fn drawn(random: &RandomFaults, draws: &mut SplitMix64) -> Vec<FaultSpec> {
    let mut faults = Vec::new();
    let mut at_s = 0.0;
    while faults.len() < MAX_RANDOM_FAULTS {
        at_s -= random.mean_between_s * share(draws.draw()).ln();
        let which = draws.draw() % random.faults.len().max(1) as u64;
        let Some(fault) = random.faults.get(which as usize) else {
            break;
        };
        if at_s > random.for_s {
            break;
        }
        faults.push(FaultSpec {
            at_s: Some(at_s),
            ..fault.clone()
        });
    }
    faults
}

/// Above 0 and up to 1, in steps that a float holds exactly.
fn share(draw: u64) -> f64 {
    ((draw >> 11) + 1) as f64 / (1_u64 << 53) as f64
}

impl Planned {
    /// Whether its time has come.
    pub(super) fn is_due(&self, progress: Progress) -> bool {
        let Some(seconds) = progress.seconds else {
            return self.fault.at_start;
        };
        let fault = &self.fault;
        fault.at_s.is_none_or(|at| seconds >= at)
            && fault.at_step.is_none_or(|at| progress.steps >= at)
            && fault.at_epoch.is_none_or(|at| progress.epochs >= at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scenario(text: &str) -> Scenario {
        Scenario::parse(&format!("name = \"x\"\n{text}"), "x.toml").unwrap()
    }

    fn random(seed: u64) -> Scenario {
        scenario(&format!(
            "seed = {seed}\n[random]\nmean_between_s = 2\nfor_s = 2000\nfaults = [{{ action = \"kill\" }}, {{ action = \"drain\", for_s = 1 }}]"
        ))
    }

    #[test]
    fn chance_keeps_the_mean_and_draws_from_all_faults() {
        let drawn = schedule(&random(1));
        assert!((900..1_100).contains(&drawn.len()), "{}", drawn.len());
        let times: Vec<f64> = drawn
            .iter()
            .map(|fault| fault.fault.at_s.unwrap())
            .collect();
        assert!(times.is_sorted() && times[0] > 0.0 && *times.last().unwrap() <= 2_000.0);
        let kind = drawn[0].fault.action;
        let alike = drawn.iter().filter(|planned| planned.fault.action == kind);
        assert!((350..650).contains(&alike.count()));
    }

    #[test]
    fn same_seed_draws_the_same() {
        assert_eq!(schedule(&random(5)), schedule(&random(5)));
        assert_ne!(schedule(&random(5)), schedule(&random(6)));
    }

    #[test]
    fn fault_is_due_by_seconds_steps_or_epochs_and_never_before_the_first_step() {
        let all = schedule(&scenario(
            "[[fault]]\nat_s = 3\naction = \"kill\"\n[[fault]]\nat_step = 40\naction = \"kill\"\n[[fault]]\nat_epoch = 1\naction = \"kill\"",
        ));
        let due = |seconds, steps, epochs| {
            let progress = Progress {
                seconds,
                steps,
                epochs,
            };
            all.iter()
                .filter(|planned| planned.is_due(progress))
                .count()
        };
        assert_eq!(due(None, 100, 9), 0);
        assert_eq!(due(Some(1.0), 39, 0), 0);
        assert_eq!(due(Some(1.0), 40, 1), 2);
        assert_eq!(due(Some(3.0), 40, 1), 3);
    }
}
