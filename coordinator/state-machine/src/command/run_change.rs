//! The leader's decisions about a job that runs an arbitrary command instead of training steps. A
//! *run* is one start of all of the job's workers.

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
    },
    /// All workers have succeeded.
    Finish,
}

impl RunChange {
    /// The prefix of the exit description of each worker that [`Self::Stop`] ends.
    pub(crate) const STOP_REASON: &str = "stopped, as another worker failed";
}
