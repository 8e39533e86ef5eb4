//! Saves the last complete step of a worker that has stopped training after an error, or because
//! its job ends. The worker writes the whole checkpoint alone: its group may be gone.

use convoy_collective::AbortHandle;
use convoy_common::ids::{Attempt, Generation, Rank, StepIndex};
use convoy_membership::DueCheckpoint;

use super::checkpoint_writer::SaveError;
use super::training::Training;
use super::{Event, EventSender};

/// The group in which a worker has trained last.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastGroup {
    pub(super) generation: Generation,
    pub(super) attempt: Attempt,
    pub(super) rank: Rank,
}

impl Training {
    /// `checkpoint` is the step of the job's newest complete checkpoint.
    pub(super) fn save_last_step(
        &mut self,
        checkpoint: StepIndex,
        abort: &AbortHandle,
        sender: &EventSender,
    ) -> Event {
        sender.send(Event::SaveStarted);
        sender.publish(&self.progress);
        self.leave();
        let step = self.agenda.position().step;
        let start = self.loaded.agenda().position().step;
        if step <= checkpoint.max(start) {
            return Event::StateSaved(Some(checkpoint));
        }
        if let Err(error) = self.write_last_step(abort, sender) {
            tracing::warn!(%error, %step, "cannot save the last complete step");
            return Event::StateSaved(None);
        }
        // Even if the current state is unusable, an earlier checkpoint may have been completed.
        let written = self.checkpoints.latest_slice().map(|slice| slice.step);
        Event::StateSaved(written.filter(|written| *written > checkpoint))
    }

    fn write_last_step(
        &mut self,
        abort: &AbortHandle,
        sender: &EventSender,
    ) -> Result<(), SaveError> {
        if let Some((group, due)) = self.last_checkpoint() {
            self.checkpoints.write_alone(group.attempt, group.rank);
            let engine = &mut self.loaded.engine;
            let step = due.position.step;
            engine.prepare_last_checkpoint(step, self.has_failed)?;
            let fill = |rank, world, copy: &mut _| engine.copy_slice(step, rank, world, copy);
            self.checkpoints.save(due, fill, sender.events(), abort)?;
        }
        self.checkpoints.finish(abort)
    }

    /// `None` if this worker can't write its current step, or has done so already.
    fn last_checkpoint(&self) -> Option<(LastGroup, DueCheckpoint)> {
        let group = self.last_group.filter(|_| self.is_state_complete)?;
        let best = self.loaded.engine.state_counts().best;
        let due = self.agenda.last_checkpoint(best)?;
        let latest = self.checkpoints.latest_slice();
        let is_written = latest.is_some_and(|slice| {
            (slice.step, slice.attempt, slice.world) == (due.position.step, group.attempt, 1)
        });
        // A state from another generation was restored or received, so others have it too.
        let is_own = due.position.generation == group.generation;
        (is_own && !is_written).then_some((group, due))
    }
}
