//! Keeps the workers of `convoy run --pause-after-epoch` from training beyond that epoch.
//!
//! They wait before the next step, until the command has seen their position and paused the job.
//! That is a planned switch like any other, so it saves the state at exactly this position.
//!
//! **Invariant:** all members of a group wait at the same epoch, and the command of one of them
//! pauses the job there. The nodes of a run may have been given different epochs, or none.

use std::time::Duration;

use convoy_common::goodput::Activity;
use convoy_common::ids::EpochIndex;
use convoy_common::timeline::PAUSE_EPOCH_VARIABLE;
use convoy_engine::EngineError;
use convoy_membership::{DueCheckpoint, all_ready_to_switch};

use super::EventSender;
use super::group::JoinedGroup;
use super::training::Training;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PlannedPause {
    /// The number of completed epochs at the pause; `None` if there is no pause.
    epochs: Option<u32>,
}

impl PlannedPause {
    /// Whether no step may follow this number of `completed` epochs.
    pub(super) fn is_reached(self, completed: EpochIndex) -> bool {
        self.epochs.is_some_and(|epochs| completed.0 >= epochs)
    }

    /// Keeps the checkpoint at the pause from being skipped. A group handles each step's checkpoint
    /// only once, so the switch would not write it either.
    pub(super) fn require(self, due: DueCheckpoint) -> DueCheckpoint {
        match self.is_reached(due.epochs) {
            true => DueCheckpoint { writers: 0, ..due },
            false => due,
        }
    }
}

impl Training {
    /// The earliest pause that the command of any member has asked for.
    pub(super) fn agree_on_pause(
        &mut self,
        group: &JoinedGroup,
    ) -> Result<PlannedPause, EngineError> {
        let text = std::env::var(PAUSE_EPOCH_VARIABLE).unwrap_or_default();
        let own: Option<u32> = text.parse().ok();
        // Each member fills its own entry, with a negative number for no pause.
        let mut entries = vec![0; group.ring.world() as usize];
        entries[group.ring.rank().0 as usize] = own.map_or(-1, i64::from);
        let entries = self.with_group(group, |_, group| (group.sum)(entries))?;
        let requested = entries.into_iter().map(u32::try_from);
        Ok(PlannedPause {
            epochs: requested.filter_map(Result::ok).min(),
        })
    }

    /// Returns once all members are ready to switch. If another group follows, it waits in turn.
    pub(super) fn wait_for_pause(
        &mut self,
        group: &JoinedGroup,
        sender: &EventSender,
    ) -> Result<(), EngineError> {
        // A generation that starts here has not reported its position yet.
        sender.publish(&self.progress);
        loop {
            // Each round counts as progress, so no timeout ends the wait.
            let armed = self.builder.armed_generation();
            let own = vec![armed.0 as i64];
            let sums = self.with_group(group, |_, group| (group.sum)(own))?;
            if all_ready_to_switch(armed, sums[0] as u64, group.ring.world()) {
                self.decide_to_switch();
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
            self.record_time(Activity::Waiting);
        }
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::Position;

    use super::*;

    #[test]
    fn checkpoint_at_the_pause_waits_for_the_previous_one() {
        let pause = PlannedPause { epochs: Some(2) };
        let is_skipped = |epochs| {
            let due = DueCheckpoint {
                position: Position::default(),
                epochs: EpochIndex(epochs),
                is_final: false,
                writers: 1,
            };
            pause.require(due).is_skipped()
        };
        assert!(is_skipped(1));
        assert!(!is_skipped(2));
    }
}
