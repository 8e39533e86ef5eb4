//! Computes the results of `convoy bench spares` by comparing the steps of a run with faults to the
//! undisturbed rate. Does no I/O.
//!
//! A *group* is a fixed set of workers that train together. A measured period runs from the end of
//! its first step to the end of its last step, so it contains only whole steps.

use std::fmt;

use anyhow::{bail, ensure};
use convoy_testbed::statistics::median;
use convoy_testbed::timeline::{GroupStep, UnixMicros};
use serde::Serialize;

/// The share of the undisturbed rate at which a job has recovered from a slow worker.
const RECOVERED_SHARE: f64 = 0.95;

/// How a system trains without faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Baseline {
    /// The mean step time.
    pub(super) step_seconds: f64,
    members: usize,
    /// Whether the batch is smaller while members are missing, as in torchft.
    has_shrinking_batch: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Figures {
    Killed(KillFigures),
    Slowed {
        undisturbed_step_seconds: f64,
        /// The time from the slowdown until the rate recovered.
        seconds: f64,
    },
}

#[derive(Debug, Default, Serialize)]
pub(super) struct KillFigures {
    undisturbed_step_seconds: f64,
    /// The throughput relative to the undisturbed rate. Work that was rolled back does not count.
    rate_share: f64,
    kills: usize,
    /// Time lost at each change to a group of the same or a smaller size, including repeated steps.
    recovery_seconds: Vec<f64>,
    /// Time lost at each change to a larger group.
    join_seconds: Vec<f64>,
    /// Time lost in all other steps, because they are slower or have fewer samples.
    other_seconds: f64,
    /// The time from each kill to the first step of a new group of full size, if there was one.
    replacement_seconds: Vec<f64>,
}

impl Baseline {
    /// Computes the baseline from the steps of an undisturbed period.
    ///
    /// # Errors
    /// Fails if there are fewer than two steps, or if the group changed. A change would lower the
    /// baseline and make the system's results look better.
    pub(super) fn from_steps(
        steps: &[GroupStep],
        has_shrinking_batch: bool,
    ) -> anyhow::Result<Self> {
        let [first, .., last] = steps else {
            bail!(
                "the baseline period before the first fault is too short to time a step; raise --every-s"
            );
        };
        ensure!(
            first.group == last.group,
            "the set of workers changed before any fault was injected; use an idle machine, fewer --workers, or longer \
             timeouts for torchft"
        );
        Ok(Self {
            step_seconds: last.at.seconds_after(first.at) / (last.step - first.step) as f64,
            members: first.members,
            has_shrinking_batch,
        })
    }

    /// Compares `steps` with the baseline, and attributes the lost time to recoveries, joins and
    /// other steps.
    pub(super) fn after_kills(self, steps: &[GroupStep], kill_times: &[UnixMicros]) -> Figures {
        // The seconds from the kill at `at` to the first step of a later group of full size.
        let replacement = |at: &UnixMicros| {
            let group = steps.iter().rfind(|step| step.at <= *at)?.group;
            let is_full = |step: &&GroupStep| step.group > group && step.members == self.members;
            Some(steps.iter().find(is_full)?.at.seconds_after(*at))
        };
        let mut figures = KillFigures {
            undisturbed_step_seconds: self.step_seconds,
            rate_share: self.rate_share(steps),
            kills: kill_times.len(),
            replacement_seconds: kill_times.iter().filter_map(replacement).collect(),
            ..KillFigures::default()
        };
        for (before, after) in steps.iter().zip(&steps[1..]) {
            let lost = after.at.seconds_after(before.at) - self.useful_seconds(before, after);
            if after.group == before.group {
                figures.other_seconds += lost;
            } else if after.members > before.members {
                figures.join_seconds.push(lost);
            } else {
                figures.recovery_seconds.push(lost);
            }
        }
        Figures::Killed(figures)
    }

    /// Finds when the job recovered from a slowdown at `start`: the first of `steps` after which
    /// both the next step and the next `hold_s` seconds reach [`RECOVERED_SHARE`] of the baseline
    /// rate.
    pub(super) fn after_slowdown(
        self,
        steps: &[GroupStep],
        start: UnixMicros,
        hold_s: f64,
    ) -> Option<Figures> {
        let mut tails = (0..steps.len()).map(|index| &steps[index..]);
        let recovered = tails.find(|tail| {
            // `end` is the index of the first step at least `hold_s` after `tail[0]`. If it equals
            // the length, that step has not been completed yet.
            let end = tail.partition_point(|step| step.at.seconds_after(tail[0].at) < hold_s);
            let holds_until = |last| self.rate_share(&tail[..=last]) >= RECOVERED_SHARE;
            end < tail.len() && holds_until(1) && holds_until(end)
        })?;
        Some(Figures::Slowed {
            undisturbed_step_seconds: self.step_seconds,
            seconds: recovered[0].at.seconds_after(start),
        })
    }

    /// The throughput during `steps` as a fraction of the baseline. `steps` must not be empty.
    fn rate_share(self, steps: &[GroupStep]) -> f64 {
        let pairs = steps.windows(2);
        let useful = pairs.map(|pair| self.useful_seconds(&pair[0], &pair[1]));
        useful.sum::<f64>() / steps[steps.len() - 1].at.seconds_after(steps[0].at)
    }

    /// How long the progress from `before` to `after` would take at the baseline rate. It is
    /// negative after a rollback.
    fn useful_seconds(self, before: &GroupStep, after: &GroupStep) -> f64 {
        let batch_share = match self.has_shrinking_batch {
            true => after.members as f64 / self.members as f64,
            false => 1.0,
        };
        (after.step as f64 - before.step as f64) * batch_share * self.step_seconds
    }
}

/// How long to wait until a running step is at `phase` (0 is its start, 1 its end), given that a
/// step began `elapsed_s` ago and each step takes `step_s`.
pub(super) fn seconds_until_phase(phase: f64, elapsed_s: f64, step_s: f64) -> f64 {
    (phase * step_s - elapsed_s).rem_euclid(step_s)
}

impl fmt::Display for Figures {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Killed(figures) => figures.fmt(formatter),
            Self::Slowed {
                undisturbed_step_seconds: step,
                seconds,
            } => write!(
                formatter,
                "  throughput returned to {:.0} % of normal after {seconds:.1} s (a normal step \
                 takes {step:.3} s)",
                RECOVERED_SHARE * 100.0
            ),
        }
    }
}

impl fmt::Display for KillFigures {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `sum` gives -0.0 for no values; adding 0.0 avoids printing "-0.00".
        let per_kill = |lost: &[f64]| (lost.iter().sum::<f64>() + 0.0) / self.kills as f64;
        write!(
            formatter,
            "  {:.1} % of the undisturbed rate ({:.3} s a step)\n  \
             lost per kill: {:.2} s in recoveries, {:.2} s in joins, {:.2} s in other steps\n  \
             back at full size after {} of {} kills",
            self.rate_share * 100.0,
            self.undisturbed_step_seconds,
            per_kill(&self.recovery_seconds),
            per_kill(&self.join_seconds),
            per_kill(&[self.other_seconds]),
            self.replacement_seconds.len(),
            self.kills,
        )?;
        match median(&self.replacement_seconds) {
            Some(seconds) => write!(formatter, ", in a median of {seconds:.1} s"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Consecutive steps from time 0, given as the size of each group and the seconds of its steps.
    fn steps(groups: &[(usize, &[f64])]) -> Vec<GroupStep> {
        let (mut steps, mut at) = (Vec::new(), UnixMicros(0));
        for (group, &(members, times)) in (0..).zip(groups) {
            for seconds in times {
                at = at.add_seconds(*seconds);
                let step = steps.len() as u64;
                steps.push(GroupStep {
                    at,
                    group,
                    members,
                    step,
                });
            }
        }
        steps
    }

    /// Four members, and a second for each step.
    fn baseline(has_shrinking_batch: bool) -> Baseline {
        Baseline::from_steps(&steps(&[(4, &[7.0, 0.5, 1.5])]), has_shrinking_batch).unwrap()
    }

    fn check_kill(baseline: Baseline, steps: &[GroupStep], expected: &[&str]) {
        let text = baseline
            .after_kills(steps, &[UnixMicros(1_500_000)])
            .to_string();
        for part in expected {
            assert!(text.contains(part), "{part}:\n{text}");
        }
    }

    fn recovery_seconds(times: &[f64]) -> Option<f64> {
        let figures = baseline(false).after_slowdown(&steps(&[(4, times)]), UnixMicros(0), 50.0);
        serde_json::json!(figures)["slowed"]["seconds"].as_f64()
    }

    #[test]
    fn lost_time_is_split_into_recoveries_joins_and_other_steps() {
        let steps = steps(&[(4, &[0.0, 1.0]), (3, &[2.5, 2.0, 2.0]), (4, &[1.5, 1.0])]);
        let lost = "1.50 s in recoveries, 0.50 s in joins, 2.00 s in other";
        check_kill(
            baseline(false),
            &steps,
            &["60.0 %", lost, "median of 7.5 s"],
        );
    }

    #[test]
    fn missing_member_costs_samples_only_if_the_batch_shrinks() {
        let steps = steps(&[(4, &[0.0, 1.0]), (3, &[1.0; 4])]);
        check_kill(baseline(false), &steps, &["100.0 %", ", 0.00 s in joins"]);
        check_kill(baseline(true), &steps, &["80.0 %", "0 of 1"]);
    }

    #[test]
    fn step_that_is_repeated_after_a_restart_counts_once() {
        let mut steps = steps(&[(4, &[0.0, 1.0]), (4, &[7.0, 1.0, 1.0])]);
        for restarted in &mut steps[2..] {
            restarted.step -= 2;
        }
        check_kill(baseline(false), &steps, &["20.0 %", "8.00 s in recoveries"]);
    }

    #[test]
    fn baseline_needs_a_whole_step_of_an_unchanged_group() {
        for steps in [steps(&[(4, &[1.0])]), steps(&[(4, &[1.0]), (4, &[1.0])])] {
            assert!(Baseline::from_steps(&steps, false).is_err());
        }
    }

    #[test]
    fn rate_has_recovered_after_the_last_slow_step_if_it_then_holds() {
        let slow = [1.0, 3.0, 1.0, 3.0, 3.0].as_slice();
        assert_eq!(recovery_seconds(&[slow, &[1.0; 50]].concat()), Some(11.0));
        assert_eq!(recovery_seconds(&[slow, &[1.0; 49]].concat()), None);
        assert_eq!(recovery_seconds(&[slow, &[1.1; 99]].concat()), None);
        assert_eq!(recovery_seconds(&[]), None);
    }

    #[test]
    fn kill_waits_for_the_next_step_if_its_phase_has_passed() {
        assert!((seconds_until_phase(0.75, 0.5, 2.0) - 1.0).abs() < 1e-9);
        assert!((seconds_until_phase(0.25, 1.0, 2.0) - 1.5).abs() < 1e-9);
    }
}
