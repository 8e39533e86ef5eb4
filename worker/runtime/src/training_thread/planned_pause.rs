//! Keeps the workers of `convoy run --pause-after-epoch` from training beyond that epoch.
//!
//! They wait before the next step, until the command has seen their position and paused the job.
//! That is a planned switch like any other, so it saves the state at exactly this position.
//!
//! **Invariant:** all members of a group wait at the same epoch, and the command of one of them
//! pauses the job there. The nodes of a run may have been given different epochs, or none.

use convoy_common::ids::EpochIndex;
use convoy_common::timeline::PAUSE_EPOCH_VARIABLE;
use convoy_engine::{EngineError, Group};
use convoy_membership::DueCheckpoint;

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

    /// The earliest pause that the command of any member has asked for.
    pub(super) fn agree(group: &Group<'_>) -> Result<Self, EngineError> {
        let text = std::env::var(PAUSE_EPOCH_VARIABLE).unwrap_or_default();
        let own: Option<u32> = text.parse().ok();
        // Each member fills its own entry, with a negative number for no pause.
        let mut entries = vec![0; group.world as usize];
        entries[group.rank.0 as usize] = own.map_or(-1, i64::from);
        let entries = (group.sum)(entries)?;
        let requested = entries.into_iter().map(u32::try_from);
        Ok(Self {
            epochs: requested.filter_map(Result::ok).min(),
        })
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
