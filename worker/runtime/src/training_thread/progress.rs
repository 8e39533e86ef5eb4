//! A worker's view of the job's progress, derived from the values that are all-reduced in each
//! step. Does no I/O.
//!
//! A *generation* is a fixed set of workers that train together. A *handover* copies the training
//! state, with this progress, to a worker that joins.

use std::sync::Arc;
use std::time::Duration;

use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Position};
use convoy_common::limits::MAX_LISTED_SKIPPED_STEPS;
use convoy_common::logged_values::{LEARNING_RATE, LoggedValue, MAX_REPORTED_VALUES};
use convoy_common::metrics::{NO_ACCURACY, NO_LOSS};
use convoy_common::timeline::JobTimeline;
use convoy_step::report::StepReport;

use super::epoch_end::{EpochEnd, EpochSkips};
use super::extremes::UnreportedExtremes;
use super::handover::History;
use super::throughput::Throughput;

/// The totals at a position. They are the same on every member, whenever it joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompletedWork {
    pub(crate) position: Position,
    /// Samples of the completed steps.
    pub(crate) samples: u64,
    /// Steps whose gradients were applied.
    pub(crate) updates: u64,
}

/// The latest training progress. The position and counts cover the whole job; the rate covers the
/// last few seconds of steps.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) position: Position,
    pub(crate) epoch: EpochIndex,
    pub(crate) epochs: u32,
    pub(crate) total_steps: u64,
    steps_per_epoch: u64,
    /// Mean loss and accuracy of the latest step, measured here or received in a handover.
    pub(crate) loss: f64,
    pub(crate) accuracy: f64,
    /// Only for a script: its learning rate, and the latest finite value of each name that it logs.
    pub(crate) values: Vec<LoggedValue>,
    pub(crate) extremes: UnreportedExtremes,
    throughput: Throughput,
    /// Samples in all completed steps, including those before this worker joined.
    pub(crate) samples: u64,
    /// Steps of the job whose gradients were not finite.
    pub(crate) skipped: u64,
    /// The first skipped steps. In an `Arc`, because `Progress` is cloned at every step and this
    /// rarely changes.
    pub(crate) first_skipped: Arc<Vec<u64>>,
    /// The job's time by activity, since its start or last restore. Included in handovers.
    pub(crate) time: TimeAccount,
    /// The latest evaluated epoch that this worker knows of.
    pub(crate) epoch_end: Option<EpochEnd>,
    pub(crate) epoch_skips: EpochSkips,
    /// The time that this worker has spent in steps.
    step_time: Duration,
    /// The samples of the steps in `step_time`.
    stepped_samples: u64,
    /// How often this worker waited for the coordinators since it started.
    pub(crate) coordinator_waits: u64,
}

impl Progress {
    pub(crate) fn from_timeline(timeline: JobTimeline) -> Self {
        Self {
            steps_per_epoch: timeline.steps_per_epoch,
            ..Self::new(timeline.epochs, timeline.total_steps())
        }
    }

    /// Creates the progress of a job whose epochs have equal length.
    pub(crate) fn new(epochs: u32, total_steps: u64) -> Self {
        Self {
            epochs,
            total_steps,
            steps_per_epoch: total_steps / u64::from(epochs.max(1)),
            loss: NO_LOSS,
            accuracy: NO_ACCURACY,
            ..Self::default()
        }
    }

    /// Clears the measurements that a checkpoint does not store.
    pub(crate) fn on_restored(&mut self) {
        (self.loss, self.accuracy) = (NO_LOSS, NO_ACCURACY);
        self.epoch_skips = EpochSkips::default();
    }

    /// Starts a generation at `completed`, which may be earlier than the current position.
    pub(crate) fn start_generation(&mut self, completed: CompletedWork) {
        self.set_completed(completed);
        let step = completed.position.step.0;
        // Derive the epoch from the step, since after a restore there is no other source.
        let epoch = step.saturating_sub(1) / self.steps_per_epoch.max(1);
        self.epoch = EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX));
        self.values.retain(|logged| logged.step.0 <= step);
        self.extremes.forget_after(completed.position.step);
        self.throughput.start_generation();
        // Forget the skipped steps that a rollback has undone.
        if self.first_skipped.iter().any(|skipped| *skipped >= step) {
            Arc::make_mut(&mut self.first_skipped).retain(|skipped| *skipped < step);
        }
    }

    pub(crate) fn record_step(
        &mut self,
        completed: CompletedWork,
        epoch: EpochIndex,
        report: &StepReport,
        shard_owners: u32,
        elapsed: Duration,
    ) {
        self.set_completed(completed);
        self.epoch = epoch;
        self.loss = report.loss;
        self.accuracy = report.correct.map_or(NO_ACCURACY, |correct| {
            correct as f64 / report.samples.max(1) as f64
        });
        self.extremes
            .record_loss(self.position.step, self.loss, self.accuracy);
        self.throughput.record_step(report.samples, elapsed);
        self.stepped_samples += report.samples;
        self.step_time += elapsed;
        self.time.record_step(shard_owners, report.samples, elapsed);
        if report.skipped && self.first_skipped.len() < MAX_LISTED_SKIPPED_STEPS {
            let step = completed.position.step.0.saturating_sub(1);
            Arc::make_mut(&mut self.first_skipped).push(step);
        }
    }

    /// Records the values that a script logged. Call after [`Self::record_step`].
    pub(crate) fn record_values(&mut self, learning_rate: f64, values: &[(String, f64)]) {
        self.record_value(LEARNING_RATE, learning_rate);
        for (name, value) in values {
            self.record_value(name, *value);
        }
    }

    fn record_value(&mut self, name: &str, value: f64) {
        if !value.is_finite() {
            return;
        }
        let step = self.position.step;
        if let Some(known) = self.values.iter_mut().find(|known| known.name == name) {
            known.step = step;
            known.value = value;
        } else if self.values.len() < MAX_REPORTED_VALUES {
            let name = name.to_owned();
            self.values.push(LoggedValue { name, step, value });
        } else {
            return;
        }
        self.extremes.record_value(step, name, value);
    }

    /// The data for a handover that receivers can't derive from the state.
    pub(crate) fn history(&self) -> History {
        History {
            epoch: self.epoch,
            loss: self.loss,
            accuracy: self.accuracy,
            time: self.time,
            epoch_end: self.epoch_end.clone(),
            skipped_steps: self.first_skipped.to_vec(),
            epoch_skips: self.epoch_skips,
        }
    }

    /// Adopts the history of a handover's source.
    pub(crate) fn set_history(&mut self, history: History) {
        let History {
            epoch,
            loss,
            accuracy,
            time,
            epoch_end,
            skipped_steps,
            epoch_skips,
        } = history;
        self.epoch_skips = epoch_skips;
        self.epoch = epoch;
        self.loss = loss;
        self.accuracy = accuracy;
        self.time = time;
        self.epoch_end = epoch_end;
        self.first_skipped = Arc::new(skipped_steps);
    }

    fn set_completed(&mut self, completed: CompletedWork) {
        let CompletedWork {
            position,
            samples,
            updates,
        } = completed;
        self.position = position;
        self.samples = samples;
        self.skipped = position.step.0.saturating_sub(updates);
    }

    /// Samples of the steps that this worker took part in, over all members, and the time that
    /// these steps took.
    pub(crate) fn step_totals(&self) -> (u64, Duration) {
        (self.stepped_samples, self.step_time)
    }

    /// The whole group's recent throughput, counting only time in steps. 0 before the first step.
    pub(crate) fn images_per_second(&self) -> f64 {
        self.throughput.samples_per_second()
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::{Generation, Phase, StepIndex};

    use super::*;

    const HALF_A_SECOND: Duration = Duration::from_millis(500);

    fn completed(step: u64, updates: u64) -> CompletedWork {
        CompletedWork {
            position: Position {
                generation: Generation(1),
                step: StepIndex(step),
                phase: Phase::Train,
            },
            samples: 100 * step,
            updates,
        }
    }

    fn report(skipped: bool) -> StepReport {
        StepReport {
            samples: 100,
            correct: Some(40),
            loss: 1.5,
            skipped,
            runs: 1,
            writers: 0,
            recent_checkpoints: 0,
            next_generation_sum: 0,
        }
    }

    #[test]
    fn restored_worker_derives_its_epoch_from_the_step() {
        let mut progress = Progress::new(60, 3_000);
        for (step, epoch) in [(0, 0), (750, 14), (751, 15), (3_000, 59)] {
            progress.start_generation(completed(step, step));
            assert_eq!(progress.epoch, EpochIndex(epoch), "after step {step}");
        }
    }

    #[test]
    fn no_loss_is_reported_before_the_first_step_or_after_a_restore() {
        let is_measured = |current: &Progress| current.loss.is_finite() || current.accuracy >= 0.0;
        let mut progress = Progress::new(2, 20);
        assert!(!is_measured(&progress));
        progress.record_step(
            completed(5, 5),
            EpochIndex(0),
            &report(false),
            2,
            HALF_A_SECOND,
        );
        assert!(is_measured(&progress));
        progress.on_restored();
        assert!(!is_measured(&progress));
    }

    #[test]
    fn rate_counts_time_in_steps_only_and_skipped_steps_are_listed() {
        let mut progress = Progress::new(2, 20);
        progress.start_generation(completed(0, 0));
        assert!(
            progress.images_per_second().abs() < f64::EPSILON,
            "no step, no rate"
        );
        let epoch = EpochIndex(0);
        progress.record_step(completed(1, 1), epoch, &report(false), 2, HALF_A_SECOND);
        progress.record_step(completed(2, 1), epoch, &report(true), 2, HALF_A_SECOND);
        assert!((progress.images_per_second() - 200.0).abs() < 1e-9);
        assert!((progress.accuracy - 0.4).abs() < 1e-9);
        assert_eq!(
            (progress.skipped, progress.first_skipped.as_slice()),
            (1, [1].as_slice())
        );
        assert_eq!(progress.position, completed(2, 1).position);
    }

    #[test]
    fn joiner_counts_all_samples_but_its_rate_covers_only_its_own_steps() {
        let mut progress = Progress::new(2, 2_000);
        progress.start_generation(completed(1_000, 998));
        assert_eq!((progress.samples, progress.skipped), (100_000, 2));
        progress.record_step(
            completed(1_001, 999),
            EpochIndex(1),
            &report(false),
            2,
            HALF_A_SECOND,
        );
        assert_eq!((progress.samples, progress.skipped), (100_100, 2));
        assert!((progress.images_per_second() - 200.0).abs() < 1e-9);
    }

    #[test]
    fn rolled_back_steps_are_no_longer_listed_as_skipped() {
        let mut progress = Progress::new(1, 20);
        let epoch = EpochIndex(0);
        for step in 1..=4 {
            progress.record_step(completed(step, 0), epoch, &report(true), 2, HALF_A_SECOND);
        }
        progress.start_generation(completed(2, 0));
        assert_eq!(
            (progress.skipped, progress.first_skipped.as_slice()),
            (2, [0, 1].as_slice())
        );
    }

    #[test]
    fn job_that_diverged_counts_every_skipped_step_and_lists_the_first() {
        let mut progress = Progress::new(1, 1_000);
        for step in 1..=1_000 {
            progress.record_step(
                completed(step, 0),
                EpochIndex(0),
                &report(true),
                2,
                Duration::ZERO,
            );
        }
        assert_eq!(progress.skipped, 1_000);
        let first: Vec<u64> = (0..100).collect();
        assert_eq!(*progress.first_skipped, first);
    }
}
