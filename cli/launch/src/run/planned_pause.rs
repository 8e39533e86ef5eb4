//! `--pause-after-epoch`. The workers are told the epoch and train no further, so it doesn't matter
//! how soon this process notices their position and pauses the job.

use convoy_common::spec::JobSpec;
use convoy_proto::v1;

#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedPause {
    /// Counted from 1.
    pub(super) epoch: u32,
    /// The length of an epoch, if the job trains by steps. Its last epoch may be shorter.
    steps_per_epoch: Option<u32>,
}

impl PlannedPause {
    /// A pause after the last epoch is ignored: the job finishes instead.
    pub(super) fn new(epoch: Option<u32>, spec: &JobSpec) -> Option<Self> {
        Some(Self {
            epoch: epoch.filter(|epoch| *epoch < spec.training.epochs)?,
            steps_per_epoch: spec.training.evaluate_every_steps,
        })
    }

    /// Whether the workers have evaluated the epoch, and wait.
    pub(super) fn is_due(self, view: &v1::JobView) -> bool {
        let Some(progress) = &view.progress else {
            return false;
        };
        let position = progress.position.unwrap_or_default();
        let equal_part = progress.steps / u64::from(progress.epochs.max(1));
        let steps_per_epoch = self.steps_per_epoch.map_or(equal_part, u64::from);
        let is_evaluated = match position.phase() {
            // A job that starts beyond the epoch may have no evaluation to show.
            v1::Phase::Train => true,
            // The leader keeps the furthest position, so it shows this phase until the next step.
            v1::Phase::Evaluate => self.has_evaluation(view),
            v1::Phase::Finish | v1::Phase::Unspecified => false,
        };
        // An earlier generation may have been further than the state from which this one starts.
        view.state() == v1::JobState::Training
            && position.generation == view.generation
            && position.step >= u64::from(self.epoch) * steps_per_epoch.max(1)
            && is_evaluated
    }

    fn has_evaluation(self, view: &v1::JobView) -> bool {
        let newest = view.evaluations.last().and_then(|last| last.epoch);
        // Evaluations count epochs from 0.
        newest.is_some_and(|evaluated| evaluated.epoch + 1 >= self.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A job of 30 steps in three epochs, in its second generation.
    fn view(generation: u64, step: u64, phase: v1::Phase) -> v1::JobView {
        let position = v1::Position {
            generation,
            step,
            phase: phase.into(),
        };
        v1::JobView {
            state: v1::JobState::Training.into(),
            generation: 2,
            progress: Some(v1::Progress {
                position: Some(position),
                steps: 30,
                epochs: 3,
                ..v1::Progress::default()
            }),
            ..v1::JobView::default()
        }
    }

    #[test]
    fn pause_is_due_once_the_current_workers_have_evaluated_the_epoch() {
        let pause = PlannedPause {
            epoch: 2,
            steps_per_epoch: None,
        };
        assert!(pause.is_due(&view(2, 20, v1::Phase::Train)));
        assert!(pause.is_due(&view(2, 23, v1::Phase::Train)));
        assert!(!pause.is_due(&view(2, 19, v1::Phase::Train)));
        assert!(!pause.is_due(&view(2, 20, v1::Phase::Evaluate)));
        assert!(!pause.is_due(&view(2, 20, v1::Phase::Finish)));
        assert!(!pause.is_due(&view(1, 20, v1::Phase::Train)));
    }

    #[test]
    fn pause_is_due_although_the_position_stays_at_the_evaluation() {
        let pause = PlannedPause {
            epoch: 2,
            steps_per_epoch: None,
        };
        let is_due_after = |epoch| {
            let mut evaluation = v1::Evaluation::default();
            evaluation.epoch.get_or_insert_default().epoch = epoch;
            let mut view = view(2, 20, v1::Phase::Evaluate);
            view.evaluations.push(evaluation);
            pause.is_due(&view)
        };
        assert!(!is_due_after(0));
        assert!(is_due_after(1));
    }

    #[test]
    fn job_by_steps_pauses_after_whole_intervals() {
        let pause = PlannedPause {
            epoch: 2,
            steps_per_epoch: Some(12),
        };
        assert!(!pause.is_due(&view(2, 20, v1::Phase::Train)));
        assert!(pause.is_due(&view(2, 24, v1::Phase::Train)));
    }
}
