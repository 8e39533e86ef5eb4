//! The limits that an admin sets for one user, or as the default for all users. A *slot* is a
//! node's capacity for one worker, and a *command* is a job that runs an arbitrary program.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::scheduling::Priority;
use crate::units;

/// One set of limits. `None` means that the default applies, and 0 means no limit.
///
/// **Boundary:** stored in the Raft log and snapshots, so the field names must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserLimits {
    /// The slots that all of a user's jobs may hold together.
    pub max_slots: Option<u32>,
    /// The highest priority that a non-admin user may ask for.
    pub max_priority: Option<Priority>,
    /// The time limit of a command that is submitted without one.
    pub command_time_limit_s: Option<u64>,
    /// The user's jobs that have not ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_jobs: Option<u32>,
    /// What the coordinators store of these jobs: specs, annotations and results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_stored_bytes: Option<u64>,
}

impl UserLimits {
    /// These limits, with those of `fallback` where they are unset.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self {
            max_slots: self.max_slots.or(fallback.max_slots),
            max_priority: self.max_priority.or(fallback.max_priority),
            command_time_limit_s: self.command_time_limit_s.or(fallback.command_time_limit_s),
            max_jobs: self.max_jobs.or(fallback.max_jobs),
            max_stored_bytes: self.max_stored_bytes.or(fallback.max_stored_bytes),
        }
    }

    /// The slot limit, or `None` if there is no limit.
    #[must_use]
    pub fn slot_cap(self) -> Option<u32> {
        self.max_slots.filter(|slots| *slots > 0)
    }

    /// The limit on unfinished jobs, or `None` if only the cluster's applies.
    #[must_use]
    pub fn job_cap(self) -> Option<u64> {
        self.max_jobs.filter(|jobs| *jobs > 0).map(u64::from)
    }

    /// The limit on stored bytes, or `None` if only the cluster's applies.
    #[must_use]
    pub fn byte_cap(self) -> Option<u64> {
        self.max_stored_bytes.filter(|bytes| *bytes > 0)
    }

    /// Whether a field is set that coordinators before cluster version 8 don't know.
    #[must_use]
    pub fn limits_storage(self) -> bool {
        self.max_jobs.is_some() || self.max_stored_bytes.is_some()
    }

    #[must_use]
    pub fn highest_priority(self) -> Priority {
        self.max_priority.unwrap_or(Priority::High)
    }

    /// The default time limit for commands, or `None` if there is no limit.
    #[must_use]
    pub fn command_time_limit(self) -> Option<Duration> {
        let seconds = self.command_time_limit_s.filter(|seconds| *seconds > 0);
        seconds.map(Duration::from_secs)
    }
}

impl fmt::Display for UserLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.slot_cap() {
            Some(1) => f.write_str("at most 1 slot")?,
            Some(slots) => write!(f, "at most {slots} slots")?,
            None => f.write_str("any number of slots")?,
        }
        match self.job_cap() {
            Some(1) => f.write_str(", at most 1 unfinished job")?,
            Some(jobs) => write!(f, ", at most {jobs} unfinished jobs")?,
            None => {}
        }
        if let Some(bytes) = self.byte_cap() {
            write!(f, ", at most {} stored", units::size(bytes))?;
        }
        write!(f, ", priority up to {}, ", self.highest_priority())?;
        match self.command_time_limit() {
            Some(limit) => write!(
                f,
                "default time limit of {} for commands",
                units::duration(limit)
            ),
            None => f.write_str("no default time limit"),
        }
    }
}
