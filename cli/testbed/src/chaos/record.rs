//! What happened in a scenario: faults, steps, who did what, and what it cost. Pure.

use serde::Serialize;

use convoy_common::scenario::Action;

use super::orders::Subject;
use super::spans::Spans;
use crate::statistics::quantile;
use crate::timeline::{Completion, GroupStep, Timeline, UnixMicros};

/// Agents and coordinators answer before they do what would keep them from it, and do it within this time.
pub(super) const BEGINS_WITHIN_S: f64 = 0.3;

/// A fault that was caused.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Caused {
    /// When it was asked for.
    pub(super) at: UnixMicros,
    /// When everyone had answered that it was there.
    pub(super) there: UnixMicros,
    pub(super) action: Action,
    pub(super) subjects: Vec<Subject>,
    /// What was done, as those who did it say, one sentence each.
    pub(super) done: Vec<String>,
}

/// A fault that never came.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Missed {
    pub(super) action: Action,
    /// What it waited for.
    pub(super) reason: String,
    /// Completed steps at which it was to come, where it is they that count.
    pub(super) at_step: Option<u64>,
    /// Whether chance would have had it.
    pub(super) is_random: bool,
}

/// Everything that was noted while the job ran.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    pub(super) caused: Vec<Caused>,
    pub(super) missed: Vec<Missed>,
    pub(super) spans: Spans,
    pub(super) completions: Vec<Completion>,
    /// Seconds by which the times of steps may be late.
    pub(super) late_s: f64,
    /// See [`super::urgent::UrgentJobs::starts_s`].
    pub(super) urgent_starts_s: Vec<Option<f64>>,
}

/// What a fault cost.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Recovery {
    /// Which, in the order of their times.
    pub(super) fault: usize,
    /// For which training stood still, a step included; none where no step followed.
    pub(super) seconds: Option<f64>,
}

/// The middle, a bad one and the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Percentiles {
    pub(super) p50: f64,
    pub(super) p90: f64,
    pub(super) max: f64,
}

impl Percentiles {
    /// Of all faults that a step followed; none without any.
    pub(super) fn of(recoveries: &[Recovery]) -> Option<Self> {
        let mut seconds: Vec<f64> = recoveries.iter().filter_map(|one| one.seconds).collect();
        seconds.sort_by(f64::total_cmp);
        (!seconds.is_empty()).then(|| Self {
            p50: quantile(&seconds, 0.5),
            p90: quantile(&seconds, 0.9),
            max: quantile(&seconds, 1.0),
        })
    }
}

impl Record {
    /// Leaves out what was to come after so many steps.
    pub(super) fn end_at(&mut self, steps: u64) {
        let comes = |missed: &Missed| missed.at_step.is_none_or(|at| at < steps);
        self.missed.retain(comes);
    }

    /// What each fault cost.
    pub(super) fn recoveries(&self) -> Vec<Recovery> {
        let timeline = Timeline::of(&self.completions);
        let caused = self.caused.iter().enumerate();
        let recovery = |(fault, caused): (usize, &Caused)| Recovery {
            fault,
            seconds: recovery(timeline.steps(), caused, self.late_s),
        };
        caused.map(recovery).collect()
    }
}

/// How long training stood still because of a fault: the longest pause between completed steps that began right after it. The step in
/// flight may still complete, and some faults begin a moment after they were announced.
fn recovery(steps: &[GroupStep], caused: &Caused, late_s: f64) -> Option<f64> {
    let next = steps.partition_point(|step| step.at <= caused.at);
    let mut before = caused.at;
    let begins_by = caused.there.plus(BEGINS_WITHIN_S + late_s);
    let mut longest = None;
    for step in &steps[next..] {
        if before > begins_by {
            break;
        }
        let pause = step.at.seconds_after(before);
        longest = Some(longest.map_or(pause, |longest| pause.max(longest)));
        before = step.at;
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caused(at_ms: u64) -> Caused {
        Caused {
            at: UnixMicros(at_ms * 1_000),
            there: UnixMicros((at_ms + 1) * 1_000),
            action: Action::Kill,
            subjects: vec![Subject::Worker(1)],
            done: Vec::new(),
        }
    }

    /// One process, a step at each of these times.
    fn record(steps_ms: &[u64], faults_ms: &[u64]) -> Record {
        let steps = steps_ms.iter().enumerate();
        Record {
            caused: faults_ms.iter().copied().map(caused).collect(),
            completions: steps
                .map(|(step, ms)| Completion {
                    at: UnixMicros(ms * 1_000),
                    process: 0,
                    group: 1,
                    step: step as u64,
                })
                .collect(),
            ..Record::default()
        }
    }

    #[test]
    fn recovery_is_the_longest_pause_that_begins_right_after_the_fault() {
        let steps = [1_000, 1_010, 1_110, 2_110, 2_120, 2_130, 5_000];
        let record = record(&steps, &[1_005, 2_125, 6_000]);
        let seconds: Vec<_> = record.recoveries().iter().map(|one| one.seconds).collect();
        // Two steps still completed after the first fault was announced.
        assert_eq!(seconds, [Some(1.0), Some(2.87), None]);
        let percentiles = Percentiles::of(&record.recoveries()).unwrap();
        assert_eq!((percentiles.p50, percentiles.max), (1.0, 2.87));
        assert_eq!(Percentiles::of(&[]), None);
    }

    #[test]
    fn fault_that_was_to_come_after_the_last_step_is_left_out() {
        let missed = |at_step| Missed {
            action: Action::Kill,
            reason: String::new(),
            at_step,
            is_random: false,
        };
        let mut record = Record {
            missed: vec![missed(Some(399)), missed(Some(400)), missed(None)],
            ..Record::default()
        };
        record.end_at(400);
        let left: Vec<_> = record.missed.iter().map(|missed| missed.at_step).collect();
        assert_eq!(left, [Some(399), None]);
    }

    #[test]
    fn report_of_a_step_from_before_the_fault_does_not_hide_the_pause() {
        let mut record = record(&[1_000, 1_500, 9_000], &[1_010]);
        record.late_s = 1.0;
        assert_eq!(record.recoveries()[0].seconds, Some(7.5));
    }
}
