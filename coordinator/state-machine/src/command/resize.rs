//! How the scheduler changes the size of a job that has started.

use convoy_common::ids::{NodeId, SlotIndex, WorkerId};
use serde::{Deserialize, Serialize};

/// See [`super::Command::ResizeJob`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each field is what its name says")]
pub enum Resize {
    /// These leave between two steps and are not replaced. If none stays, they save the state, and
    /// the job is queued again. So is a job that has not trained yet, whoever is named.
    Shrink {
        workers: Vec<WorkerId>,
        reason: String,
    },
    /// New workers, with ids that are unused or were released.
    Grow {
        places: Vec<(WorkerId, NodeId, SlotIndex)>,
    },
    /// A queued job that has trained gets up to this many of its workers back. They are then
    /// started as lost ones are, which sees to it that they reach the saved state.
    Readmit { workers: u32 },
}
