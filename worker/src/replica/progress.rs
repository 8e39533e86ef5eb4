//! How far the job is, as this member knows it from reduced numbers. Pure.

use std::sync::Arc;
use std::time::Duration;

use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Position};
use convoy_common::limits::MAX_LISTED_SKIPPED_STEPS;
use convoy_common::metrics::{NO_ACCURACY, NO_LOSS};
use convoy_training::StepReport;

use super::epoch_end::{EpochEnd, EpochSkips};
use super::handover::History;

/// What holds for every member at a position, however long it has been one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Completed {
    pub(crate) position: Position,
    /// Samples of the completed steps.
    pub(crate) samples: u64,
    /// Steps whose gradients were applied.
    pub(crate) updates: u64,
}

/// The newest state of training. Position and counts are those of the job since its start, the rate is that of this worker since
/// it began to train, through all generations.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Progress {
    pub(crate) position: Position,
    pub(crate) epoch: EpochIndex,
    pub(crate) epochs: u32,
    pub(crate) total_steps: u64,
    /// Mean loss and share of right answers of the newest step that was seen, here or by whoever handed the state over.
    pub(crate) loss: f64,
    pub(crate) accuracy: f64,
    /// Of all completed steps of the job, also of those before this worker's time.
    pub(crate) samples: u64,
    /// Steps of the job whose gradients were not finite.
    pub(crate) skipped: u64,
    /// The first of them, as they were handed over and seen. Shared, as the progress is copied at every step and they change at
    /// few.
    pub(crate) first_skipped: Arc<Vec<u64>>,
    /// Where the job's time went, since it went back to a checkpoint if it did; handed over as the samples are.
    pub(crate) time: TimeAccount,
    /// Of the newest epoch that is complete and evaluated, once this worker knows of one.
    pub(crate) epoch_end: Option<EpochEnd>,
    pub(crate) epoch_skips: EpochSkips,
    /// Spent in steps by this worker.
    in_steps: Duration,
    /// Of the steps that took `in_steps`.
    stepped_samples: u64,
    /// How often this worker waited for the coordinators since it started.
    pub(crate) coordinator_waits: u64,
}

impl Progress {
    pub(crate) fn new(epochs: u32, total_steps: u64) -> Self {
        Self {
            epochs,
            total_steps,
            loss: NO_LOSS,
            accuracy: NO_ACCURACY,
            ..Self::default()
        }
    }

    /// The state comes from a checkpoint, which does not say what its last step measured.
    pub(crate) fn restored(&mut self) {
        (self.loss, self.accuracy) = (NO_LOSS, NO_ACCURACY);
        self.epoch_skips = EpochSkips::default();
    }

    /// A generation goes on from here, which may be before what this worker has seen.
    pub(crate) fn begin(&mut self, completed: Completed) {
        self.reached(completed);
        let step = completed.position.step.0;
        // Where nobody saw these steps, as after a checkpoint was read, nothing else says it.
        let steps_per_epoch = self.total_steps / u64::from(self.epochs.max(1));
        let epoch = step.saturating_sub(1) / steps_per_epoch.max(1);
        self.epoch = EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX));
        if self.first_skipped.iter().any(|skipped| *skipped >= step) {
            Arc::make_mut(&mut self.first_skipped).retain(|skipped| *skipped < step);
        }
    }

    /// A step is complete.
    pub(crate) fn step(
        &mut self,
        completed: Completed,
        epoch: EpochIndex,
        report: &StepReport,
        members: u32,
        took: Duration,
    ) {
        self.reached(completed);
        self.epoch = epoch;
        self.loss = report.loss;
        self.accuracy = report.correct.map_or(NO_ACCURACY, |correct| {
            correct as f64 / report.samples.max(1) as f64
        });
        self.stepped_samples += report.samples;
        self.in_steps += took;
        self.time.record_step(members, report.samples, took);
        if report.skipped && self.first_skipped.len() < MAX_LISTED_SKIPPED_STEPS {
            let step = completed.position.step.0.saturating_sub(1);
            Arc::make_mut(&mut self.first_skipped).push(step);
        }
    }

    /// What others can't know from the state.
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

    /// This is what the member whose state this one took over has seen.
    pub(crate) fn remember(&mut self, history: History) {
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

    fn reached(&mut self, completed: Completed) {
        let Completed {
            position,
            samples,
            updates,
        } = completed;
        self.position = position;
        self.samples = samples;
        self.skipped = position.step.0.saturating_sub(updates);
    }

    /// Samples of the steps that this worker took part in, over all members, and the time that these steps took.
    pub(crate) fn stepped(&self) -> (u64, Duration) {
        (self.stepped_samples, self.in_steps)
    }

    /// Over all members, in steps alone; 0 before the first.
    pub(crate) fn images_per_second(&self) -> f64 {
        let seconds = self.in_steps.as_secs_f64();
        if seconds > 0.0 {
            self.stepped_samples as f64 / seconds
        } else {
            0.0
        }
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::{Generation, Phase, StepIndex};

    use super::*;

    const HALF_A_SECOND: Duration = Duration::from_millis(500);

    fn completed(step: u64, updates: u64) -> Completed {
        Completed {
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
            next_generation_sum: 0,
        }
    }

    #[test]
    fn worker_that_goes_on_from_a_checkpoint_knows_its_epoch() {
        let mut progress = Progress::new(60, 3_000);
        for (step, epoch) in [(0, 0), (750, 14), (751, 15), (3_000, 59)] {
            progress.begin(completed(step, step));
            assert_eq!(progress.epoch, EpochIndex(epoch), "after step {step}");
        }
    }

    #[test]
    fn no_loss_is_reported_before_the_first_step_or_after_a_restore() {
        let is_measured = |at: &Progress| at.loss.is_finite() || at.accuracy >= 0.0;
        let mut progress = Progress::new(2, 20);
        assert!(!is_measured(&progress));
        progress.step(
            completed(5, 5),
            EpochIndex(0),
            &report(false),
            2,
            HALF_A_SECOND,
        );
        assert!(is_measured(&progress));
        progress.restored();
        assert!(!is_measured(&progress));
    }

    #[test]
    fn rate_counts_time_in_steps_only_and_skipped_steps_are_listed() {
        let mut progress = Progress::new(2, 20);
        progress.begin(completed(0, 0));
        assert!(
            progress.images_per_second().abs() < f64::EPSILON,
            "no step, no rate"
        );
        let epoch = EpochIndex(0);
        progress.step(completed(1, 1), epoch, &report(false), 2, HALF_A_SECOND);
        progress.step(completed(2, 1), epoch, &report(true), 2, HALF_A_SECOND);
        assert!((progress.images_per_second() - 200.0).abs() < 1e-9);
        assert!((progress.accuracy - 0.4).abs() < 1e-9);
        assert_eq!(
            (progress.skipped, progress.first_skipped.as_slice()),
            (1, [1].as_slice())
        );
        assert_eq!(progress.position, completed(2, 1).position);
    }

    #[test]
    fn newcomer_counts_what_was_before_it_and_rates_what_it_took_part_in() {
        let mut progress = Progress::new(2, 2_000);
        progress.begin(completed(1_000, 998));
        assert_eq!((progress.samples, progress.skipped), (100_000, 2));
        progress.step(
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
    fn what_a_job_forgets_is_listed_no_more() {
        let mut progress = Progress::new(1, 20);
        let epoch = EpochIndex(0);
        for step in 1..=4 {
            progress.step(completed(step, 0), epoch, &report(true), 2, HALF_A_SECOND);
        }
        progress.begin(completed(2, 0));
        assert_eq!(
            (progress.skipped, progress.first_skipped.as_slice()),
            (2, [0, 1].as_slice())
        );
    }

    #[test]
    fn job_that_diverged_counts_every_skipped_step_and_lists_the_first() {
        let mut progress = Progress::new(1, 1_000);
        for step in 1..=1_000 {
            progress.step(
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
