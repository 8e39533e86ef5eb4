//! When a job was submitted, started, paused and ended.

use serde::{Deserialize, Serialize};

use crate::codec::is_default;

/// Unix milliseconds by the leader's clock; `None` if the event has not happened or was not
/// recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTimes {
    pub submitted: Option<u64>,
    /// When the job's workers first formed a group and could train.
    pub started: Option<u64>,
    pub ended: Option<u64>,
    /// When the current pause started. `None` for a job whose workers have never formed a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<u64>,
    /// The total length of earlier pauses, and of the times between an end and a resume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub idle_ms: u64,
}
