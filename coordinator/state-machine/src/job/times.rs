//! When a job was submitted, started, paused and ended.

use serde::{Deserialize, Serialize};

use super::is_zero;

/// Milliseconds of Unix time by the clock of whoever led; none where it did not happen, or nobody wrote it down yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTimes {
    /// It was submitted.
    pub submitted: Option<u64>,
    /// Its first generation was formed.
    pub started: Option<u64>,
    /// It was over.
    pub ended: Option<u64>,
    /// Its current pause began. None for a job that had no generation yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<u64>,
    /// Total of its earlier pauses, and of the times between an end and a resume.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub idle_ms: u64,
}

impl JobTimes {
    pub(super) fn is_unknown(&self) -> bool {
        *self == Self::default()
    }
}
