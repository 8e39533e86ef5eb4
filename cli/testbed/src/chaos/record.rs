//! The record of a chaos run (faults, steps and process activity), and the recovery times derived
//! from it. Does no I/O.

use convoy_toml_files::scenario::Action;
use serde::Serialize;

use super::spans::Spans;
use super::targeting::Subject;
use crate::statistics::{quantile, sorted};
use crate::timeline::{GroupStep, StepCompletion, UnixMicros, group_steps};

/// How long a confirmed fault may take to have an effect. If a fault would silence an agent or a
/// coordinator, that process responds first and applies it afterwards.
pub(super) const MAX_FAULT_DELAY_S: f64 = 0.3;

#[derive(Clone, Debug, Serialize)]
pub(super) struct InjectedFault {
    /// When the fault was requested.
    pub(super) at: UnixMicros,
    /// When all targets had confirmed the fault.
    #[serde(rename = "there")]
    pub(super) confirmed_at: UnixMicros,
    pub(super) action: Action,
    pub(super) subjects: Vec<Subject>,
    /// Each target's description of the effect.
    pub(super) done: Vec<String>,
}

/// A scheduled fault that was not injected.
#[derive(Clone, Debug, Serialize)]
pub(super) struct MissedFault {
    pub(super) action: Action,
    /// What prevented the injection.
    pub(super) reason: String,
    /// The scheduled step, for a step-triggered fault.
    pub(super) at_step: Option<u64>,
    /// Whether it came from the scenario's `[random]` section.
    pub(super) is_random: bool,
}

/// Everything recorded while the job ran.
#[derive(Clone, Debug, Default)]
pub(super) struct ChaosRecord {
    pub(super) injected: Vec<InjectedFault>,
    pub(super) missed: Vec<MissedFault>,
    pub(super) spans: Spans,
    pub(super) completions: Vec<StepCompletion>,
    /// How far recorded step times may lag behind the real ones.
    pub(super) max_lag_s: f64,
    /// See [`super::urgent::UrgentJobs::starts_s`].
    pub(super) urgent_starts_s: Vec<Option<f64>>,
}

/// The recovery from one fault.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Recovery {
    /// Index into [`ChaosRecord::injected`].
    pub(super) fault: usize,
    /// How long training stalled, including one step; `None` if no step followed.
    pub(super) seconds: Option<f64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Percentiles {
    pub(super) p50: f64,
    pub(super) p90: f64,
    pub(super) max: f64,
}

impl Percentiles {
    /// Ignores faults that no step followed; `None` if that leaves none.
    pub(super) fn from_recoveries(recoveries: &[Recovery]) -> Option<Self> {
        let seconds = sorted(recoveries.iter().filter_map(|entry| entry.seconds));
        (!seconds.is_empty()).then(|| Self {
            p50: quantile(&seconds, 0.5),
            p90: quantile(&seconds, 0.9),
            max: quantile(&seconds, 1.0),
        })
    }
}

impl ChaosRecord {
    /// Drops missed faults that were scheduled at or after step `steps`.
    pub(super) fn drop_missed_from_step(&mut self, steps: u64) {
        let is_reachable = |missed: &MissedFault| missed.at_step.is_none_or(|at| at < steps);
        self.missed.retain(is_reachable);
    }

    /// One entry per injected fault.
    pub(super) fn recoveries(&self) -> Vec<Recovery> {
        let steps = group_steps(&self.completions);
        let injected = self.injected.iter().enumerate();
        let recovery = |(fault, injected): (usize, &InjectedFault)| Recovery {
            fault,
            seconds: recovery_seconds(&steps, injected, self.max_lag_s),
        };
        injected.map(recovery).collect()
    }
}

/// The longest gap between steps that starts shortly after the fault. This need not be the first
/// gap: the step in flight may still complete, and some faults take effect with a delay.
fn recovery_seconds(steps: &[GroupStep], injected: &InjectedFault, max_lag_s: f64) -> Option<f64> {
    // The first gap runs from the fault to the next step. Later gaps count if they begin by
    // `effective_by`, the latest time at which the fault's effect can show.
    let next = steps.partition_point(|step| step.at <= injected.at);
    let mut previous = injected.at;
    let mut effective_by = injected
        .confirmed_at
        .add_seconds(MAX_FAULT_DELAY_S + max_lag_s);
    if matches!(injected.action, Action::Hang | Action::GpuFault) {
        // The worker first completes its current step, however long that takes.
        let current = steps.iter().find(|step| step.at > injected.confirmed_at);
        effective_by = current.map_or(effective_by, |step| effective_by.max(step.at));
    }
    let mut longest = None;
    for step in &steps[next..] {
        if previous > effective_by {
            break;
        }
        let pause = step.at.seconds_after(previous);
        longest = Some(longest.map_or(pause, |longest| pause.max(longest)));
        previous = step.at;
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn injected(at_ms: u64) -> InjectedFault {
        InjectedFault {
            at: UnixMicros(at_ms * 1_000),
            confirmed_at: UnixMicros((at_ms + 1) * 1_000),
            action: Action::Kill,
            subjects: vec![Subject::Worker(1)],
            done: Vec::new(),
        }
    }

    /// A record in which one process completes a step at each of `steps_ms`.
    fn record(steps_ms: &[u64], faults_ms: &[u64]) -> ChaosRecord {
        let steps = steps_ms.iter().enumerate();
        ChaosRecord {
            injected: faults_ms.iter().copied().map(injected).collect(),
            completions: steps
                .map(|(step, ms)| StepCompletion {
                    at: UnixMicros(ms * 1_000),
                    process: 0,
                    group: 1,
                    step: step as u64,
                })
                .collect(),
            ..ChaosRecord::default()
        }
    }

    #[test]
    fn recovery_is_the_longest_pause_that_begins_right_after_the_fault() {
        let steps = [1_000, 1_010, 1_110, 2_110, 2_120, 2_130, 5_000];
        let record = record(&steps, &[1_005, 2_125, 6_000]);
        let seconds: Vec<_> = record
            .recoveries()
            .iter()
            .map(|entry| entry.seconds)
            .collect();
        // Two steps still completed after the first fault was announced.
        assert_eq!(seconds, [Some(1.0), Some(2.87), None]);
        let percentiles = Percentiles::from_recoveries(&record.recoveries()).unwrap();
        assert_eq!((percentiles.p50, percentiles.max), (1.0, 2.87));
        assert_eq!(Percentiles::from_recoveries(&[]), None);
    }

    #[test]
    fn recovery_includes_a_hang_that_begins_after_a_long_step() {
        let mut record = record(&[1_000, 2_000, 13_000, 14_000, 40_000], &[1_100]);
        for action in [Action::Hang, Action::GpuFault] {
            record.injected[0].action = action;
            assert_eq!(record.recoveries()[0].seconds, Some(11.0), "{action:?}");
        }
    }

    #[test]
    fn missed_fault_scheduled_after_the_last_step_is_dropped() {
        let missed = |at_step| MissedFault {
            action: Action::Kill,
            reason: String::new(),
            at_step,
            is_random: false,
        };
        let mut record = ChaosRecord {
            missed: vec![missed(Some(399)), missed(Some(400)), missed(None)],
            ..ChaosRecord::default()
        };
        record.drop_missed_from_step(400);
        let remaining: Vec<_> = record.missed.iter().map(|missed| missed.at_step).collect();
        assert_eq!(remaining, [Some(399), None]);
    }

    #[test]
    fn delayed_step_report_does_not_hide_the_pause() {
        let mut record = record(&[1_000, 1_500, 9_000], &[1_010]);
        record.max_lag_s = 1.0;
        assert_eq!(record.recoveries()[0].seconds, Some(7.5));
    }
}
