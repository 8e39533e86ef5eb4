//! Builds the time-ordered fault schedule of a chaos scenario from its scripted faults and random
//! ones drawn from its seed. Does no I/O.

use convoy_common::order::SplitMix64;
use convoy_toml_files::scenario::{FaultSpec, RandomFaults, Scenario};

/// Bounds the schedule if `mean_between_s` is far too small.
const MAX_RANDOM_FAULTS: usize = 10_000;

/// The job's progress, which determines when faults are due.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Progress {
    /// Time since the first step; `None` before it.
    pub(super) seconds: Option<f64>,
    /// Number of completed steps.
    pub(super) steps: u64,
    /// Number of completed epochs.
    pub(super) epochs: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ScheduledFault {
    pub(super) fault: FaultSpec,
    /// A random number that chooses among candidate targets.
    pub(super) draw: u64,
    /// Whether it came from the scenario's `[random]` section.
    pub(super) is_random: bool,
}

/// Depends only on the scenario and its seed, not on the cluster.
pub(super) fn schedule(scenario: &Scenario) -> Vec<ScheduledFault> {
    let mut rng = SplitMix64::new(scenario.seed);
    let random = scenario.random.iter();
    let random: Vec<_> = random
        .flat_map(|random| draw_random_faults(random, &mut rng))
        .collect();
    let scripted = scenario.fault.iter().cloned().map(|fault| (fault, false));
    let faults = scripted.chain(random.into_iter().map(|fault| (fault, true)));
    let mut faults: Vec<_> = faults
        .map(|(fault, is_random)| ScheduledFault {
            fault,
            draw: rng.draw(),
            is_random,
        })
        .collect();
    // Faults without `at_s` are triggered by the job's progress, so their position is irrelevant.
    let seconds = |scheduled_fault: &ScheduledFault| scheduled_fault.fault.at_s.unwrap_or(0.0);
    faults.sort_by(|a, b| seconds(a).total_cmp(&seconds(b)));
    faults
}

/// A Poisson process: the times between its events are distributed exponentially.
fn draw_random_faults(random: &RandomFaults, rng: &mut SplitMix64) -> Vec<FaultSpec> {
    let mut faults = Vec::new();
    let mut at_s = 0.0;
    while faults.len() < MAX_RANDOM_FAULTS {
        // The logarithm of a number in (0, 1] is not positive, so this advances the time.
        at_s -= random.mean_between_s * unit_interval(rng.draw()).ln();
        let index = rng.draw() % random.faults.len().max(1) as u64;
        let Some(fault) = random.faults.get(index as usize) else {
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

/// Maps a random number to (0, 1], using the 53 bits that an `f64` holds exactly.
fn unit_interval(draw: u64) -> f64 {
    ((draw >> 11) + 1) as f64 / (1_u64 << 53) as f64
}

impl ScheduledFault {
    pub(super) fn is_due(&self, progress: Progress) -> bool {
        // Before the first step, only `at_start` faults are due.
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
    fn random_faults_match_the_mean_interval_and_use_all_actions() {
        let drawn = schedule(&random(1));
        assert!((900..1_100).contains(&drawn.len()), "{}", drawn.len());
        let times: Vec<f64> = drawn
            .iter()
            .map(|fault| fault.fault.at_s.unwrap())
            .collect();
        assert!(times.is_sorted() && times[0] > 0.0 && *times.last().unwrap() <= 2_000.0);
        let kind = drawn[0].fault.action;
        let same_action = drawn
            .iter()
            .filter(|scheduled_fault| scheduled_fault.fault.action == kind);
        assert!((350..650).contains(&same_action.count()));
    }

    #[test]
    fn same_seed_gives_the_same_schedule() {
        assert_eq!(schedule(&random(5)), schedule(&random(5)));
        assert_ne!(schedule(&random(5)), schedule(&random(6)));
    }

    #[test]
    fn fault_is_due_by_seconds_steps_or_epochs_and_never_before_the_first_step() {
        let faults = schedule(&scenario(
            "[[fault]]\nat_s = 3\naction = \"kill\"\n[[fault]]\nat_step = 40\naction = \"kill\"\n[[fault]]\nat_epoch = 1\naction = \"kill\"",
        ));
        let due = |seconds, steps, epochs| {
            let progress = Progress {
                seconds,
                steps,
                epochs,
            };
            faults
                .iter()
                .filter(|scheduled_fault| scheduled_fault.is_due(progress))
                .count()
        };
        assert_eq!(due(None, 100, 9), 0);
        assert_eq!(due(Some(1.0), 39, 0), 0);
        assert_eq!(due(Some(1.0), 40, 1), 2);
        assert_eq!(due(Some(3.0), 40, 1), 3);
    }
}
