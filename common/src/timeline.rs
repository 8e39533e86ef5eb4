//! Decides after which steps a job evaluates, writes a checkpoint and finishes.

use std::num::{NonZeroU32, NonZeroU64};

use crate::ids::{EpochIndex, Phase, StepIndex};

/// The variable in which `convoy run` passes `--pause-after-epoch` to its workers. It is empty
/// without that flag.
pub const PAUSE_EPOCH_VARIABLE: &str = "CONVOY_RUN_PAUSE_EPOCH";

/// A job's length, checkpoint intervals and early-stopping setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobTimeline {
    pub steps_per_epoch: u64,
    pub epochs: u32,
    /// The total number of steps, for a job that trains by steps. It may end the last epoch early.
    pub max_steps: Option<u64>,
    /// Epochs between two checkpoints.
    pub checkpoint_every_epochs: u32,
    /// Interval of mid-epoch checkpoints, if any, counted from the start of the job.
    pub checkpoint_every_steps: Option<NonZeroU64>,
    /// Early stopping: finish after this many consecutive evaluations without improvement.
    pub patience: Option<NonZeroU32>,
}

/// A job's best evaluation so far. Replicated on all workers, so that they stop early at the same
/// step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BestEvaluation {
    /// The count of correct predictions, or [`crate::best::RankingMetric::score`]. Higher is
    /// better.
    pub score: u64,
    /// Evaluations since the best one.
    pub evaluations_since: u64,
}

impl BestEvaluation {
    /// Records the score of a new evaluation.
    pub fn record(&mut self, score: u64) {
        if score > self.score {
            self.score = score;
            self.evaluations_since = 0;
        } else {
            self.evaluations_since += 1;
        }
    }
}

impl JobTimeline {
    #[must_use]
    pub fn total_steps(&self) -> u64 {
        let whole_epochs = self.steps_per_epoch * u64::from(self.epochs);
        self.max_steps.unwrap_or(whole_epochs)
    }

    /// The timeline of a job whose script has stopped it after `step` steps. That step then ends
    /// its epoch and the job, like the last step of a job that trains by steps.
    #[must_use]
    pub fn stopped_after(self, step: StepIndex) -> Self {
        Self {
            epochs: epoch_index(step.0.div_ceil(self.steps_per_epoch)).0,
            max_steps: Some(step.0),
            ..self
        }
    }

    /// The epoch that ends exactly after `step` steps, if any.
    #[must_use]
    pub fn completed_epoch(&self, step: StepIndex) -> Option<EpochIndex> {
        // The zero-based index of the step that has just completed.
        let last_step = step.0.checked_sub(1)?;
        let is_epoch_end =
            step.0.is_multiple_of(self.steps_per_epoch) || step.0 == self.total_steps();
        is_epoch_end.then(|| epoch_index(last_step / self.steps_per_epoch))
    }

    /// The next phase after `step` steps: evaluation at the end of an epoch, otherwise training.
    #[must_use]
    pub fn phase_after(&self, step: StepIndex) -> Phase {
        match self.completed_epoch(step) {
            Some(_) => Phase::Evaluate,
            None => Phase::Train,
        }
    }

    /// The next phase after an evaluation, which `best` must already include.
    #[must_use]
    pub fn phase_after_evaluation(&self, step: StepIndex, best: BestEvaluation) -> Phase {
        let stops_early = self
            .patience
            .is_some_and(|patience| best.evaluations_since >= u64::from(patience.get()));
        if step.0 >= self.total_steps() || stops_early {
            Phase::Finish
        } else {
            Phase::Train
        }
    }

    /// The next phase after restoring a checkpoint. `epoch_samples` counts the samples trained on
    /// in the epoch. An evaluation resets it, so 0 at an epoch's end means "already evaluated".
    #[must_use]
    pub fn phase_after_restore(
        &self,
        step: StepIndex,
        epoch_samples: u64,
        best: BestEvaluation,
    ) -> Phase {
        match self.phase_after(step) {
            Phase::Evaluate if epoch_samples == 0 => self.phase_after_evaluation(step, best),
            phase @ (Phase::Train | Phase::Evaluate | Phase::Finish) => phase,
        }
    }

    /// The number of full-length epochs completed after `step` steps.
    #[must_use]
    pub fn epochs_after(&self, step: StepIndex) -> EpochIndex {
        epoch_index(step.0 / self.steps_per_epoch)
    }

    /// Whether an epoch is evaluated before its checkpoint is written. With early stopping, the
    /// evaluation decides whether the checkpoint is final.
    #[must_use]
    pub fn evaluates_first(&self) -> bool {
        self.patience.is_some()
    }

    /// Whether a checkpoint is due after `step` steps. At the end of an epoch only the epoch
    /// interval applies, and the last epoch is always saved. Elsewhere the step interval applies.
    #[must_use]
    pub fn is_checkpoint_due(&self, step: StepIndex) -> bool {
        match self.completed_epoch(step) {
            Some(epoch) => {
                let completed = epoch.next().0;
                completed == self.epochs || completed.is_multiple_of(self.checkpoint_every_epochs)
            }
            None => {
                let every = self.checkpoint_every_steps;
                step.0 > 0 && every.is_some_and(|every| step.0.is_multiple_of(every.get()))
            }
        }
    }
}

/// Never saturates in practice, since the number of epochs is a `u32`.
fn epoch_index(epoch: u64) -> EpochIndex {
    EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMELINE: JobTimeline = JobTimeline {
        steps_per_epoch: 10,
        epochs: 3,
        max_steps: None,
        checkpoint_every_epochs: 2,
        checkpoint_every_steps: None,
        patience: None,
    };

    fn checkpoint_steps(timeline: &JobTimeline) -> Vec<u64> {
        let steps = 0..=timeline.total_steps();
        steps
            .filter(|step| timeline.is_checkpoint_due(StepIndex(*step)))
            .collect()
    }

    #[test]
    fn mid_epoch_checkpoints_are_counted_from_the_start_of_the_job() {
        assert_eq!(
            checkpoint_steps(&TIMELINE),
            [20, 30],
            "the last epoch is always saved"
        );
        let every = |steps| JobTimeline {
            checkpoint_every_steps: NonZeroU64::new(steps),
            ..TIMELINE
        };
        assert_eq!(checkpoint_steps(&every(4)), [4, 8, 12, 16, 20, 24, 28, 30]);
        let message = "that of an epoch's end is due as often as its key says";
        assert_eq!(
            checkpoint_steps(&every(5)),
            [5, 15, 20, 25, 30],
            "{message}"
        );
    }

    #[test]
    fn job_by_steps_evaluates_saves_and_ends_within_its_last_epoch() {
        let timeline = JobTimeline {
            max_steps: Some(24),
            ..TIMELINE
        };
        let end = StepIndex(24);
        assert_eq!(checkpoint_steps(&timeline), [20, 24]);
        assert_eq!(timeline.completed_epoch(end), Some(EpochIndex(2)));
        let phase = timeline.phase_after_evaluation(end, BestEvaluation::default());
        assert_eq!(phase, Phase::Finish);
    }

    #[test]
    fn phases_follow_from_the_step() {
        let after = |step| {
            let step = StepIndex(step);
            (
                TIMELINE.phase_after(step),
                TIMELINE.phase_after_evaluation(step, BestEvaluation::default()),
            )
        };
        assert_eq!(after(0).0, Phase::Train);
        assert_eq!(after(19).0, Phase::Train);
        assert_eq!(after(20), (Phase::Evaluate, Phase::Train));
        assert_eq!(after(30), (Phase::Evaluate, Phase::Finish));
    }

    #[test]
    fn job_stops_early_after_evaluations_without_improvement() {
        let timeline = JobTimeline {
            epochs: 9,
            patience: NonZeroU32::new(2),
            ..TIMELINE
        };
        let mut best = BestEvaluation::default();
        let phases = [5, 5, 6, 6, 3].map(|score| {
            best.record(score);
            timeline.phase_after_evaluation(StepIndex(10), best)
        });
        assert_eq!(phases[..4], [Phase::Train; 4]);
        assert_eq!(phases[4], Phase::Finish);
        assert_eq!((best.score, best.evaluations_since), (6, 2));
        let restored = timeline.phase_after_restore(StepIndex(10), 0, best);
        assert_eq!(restored, Phase::Finish, "the state says so too");
    }

    #[test]
    fn state_that_was_saved_after_an_evaluation_is_not_evaluated_again() {
        let best = BestEvaluation::default();
        let restored = |step, samples| TIMELINE.phase_after_restore(StepIndex(step), samples, best);
        assert_eq!(restored(0, 0), Phase::Train);
        assert_eq!(restored(19, 0), Phase::Train);
        assert_eq!(restored(20, 70), Phase::Evaluate);
        assert_eq!(restored(20, 0), Phase::Train);
        assert_eq!(restored(30, 0), Phase::Finish);
    }

    #[test]
    fn job_that_its_script_stops_evaluates_saves_and_ends_at_that_step() {
        let best = BestEvaluation::default();
        for step in [1, 10, 14].map(StepIndex) {
            let timeline = TIMELINE.stopped_after(step);
            assert_eq!(checkpoint_steps(&timeline), [step.0]);
            assert_eq!(timeline.phase_after(step), Phase::Evaluate);
            assert_eq!(timeline.phase_after_evaluation(step, best), Phase::Finish);
            assert_eq!(timeline.phase_after_restore(step, 5, best), Phase::Evaluate);
            assert_eq!(timeline.phase_after_restore(step, 0, best), Phase::Finish);
        }
    }
}
