//! The leader's decisions about a job that runs an arbitrary command instead of training steps. A
//! *run* is one start of all of the job's workers.

use convoy_common::diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunChange {
    /// Worker 0 has started and reported its `MASTER_PORT`, so the other workers can start.
    SetMasterPort(u16),
    /// A worker has failed, so the others are stopped.
    Stop,
    /// All workers have ended. The next run gets their slots, or is queued if one is unusable.
    Restart { reason: String },
    Fail {
        reason: String,
        exit_code: Option<u8>,
        /// `reason` in its parts. `None` before cluster version 8.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        diagnostic: Option<Box<Diagnostic>>,
    },
    /// All workers have succeeded.
    Finish,
}
