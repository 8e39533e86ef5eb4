//! How the scheduler changes the size of a job that has started.

use convoy_common::ids::{NodeId, SlotIndex, WorkerId};
use serde::{Deserialize, Serialize};

/// See [`super::Command::ResizeJob`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resize {
    /// These workers leave between two steps and are not replaced. If none stays, they save the
    /// state and the job is queued again. A job that has not trained yet is always queued again.
    Shrink {
        workers: Vec<WorkerId>,
        reason: String,
    },
    /// Adds workers. Each gets an id that is unused, or whose previous worker was removed by a
    /// shrink.
    Grow {
        #[serde(rename = "places")]
        placements: Vec<(WorkerId, NodeId, SlotIndex)>,
    },
    /// A queued job that has trained gets up to this many workers back. They are restarted like
    /// lost workers, which ensures that they can reach the saved state.
    Readmit { workers: u32 },
}
