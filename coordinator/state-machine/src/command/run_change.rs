//! The leader's decisions about the current run of a job without steps.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunChange {
    /// Worker 0 has started, so the others can.
    SetMasterPort(u16),
    /// A worker has failed, so the others are stopped.
    Stop,
    /// All workers have ended. The next run gets their slots, or is queued if one is unusable.
    Restart { reason: String },
    Fail {
        reason: String,
        exit_code: Option<u8>,
    },
    /// All workers have succeeded.
    Finish,
}

impl RunChange {
    /// Begins the exit description of the workers that [`Self::Stop`] ends.
    pub(crate) const STOP_REASON: &str = "stopped, as another worker failed";
}
