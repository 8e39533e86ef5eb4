//! An agent's exit report about a worker's process.

use convoy_common::command::RankFailure;
use convoy_common::exit::ExitCause;
use serde::{Deserialize, Serialize};

/// How a worker's process ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitReport {
    /// 0 if the process could not be started.
    pub pid: u32,
    /// E.g. "exit code 1", "killed by signal 9 (SIGKILL)" or "could not be started: ...".
    #[serde(rename = "how")]
    pub description: String,
    /// Whether the worker itself signalled success.
    pub clean: bool,
    /// The last lines of the worker's log, oldest first.
    pub last_lines: Vec<String>,
    /// A path on the worker's node.
    pub log_path: String,
    /// `None` in Raft logs and reports from before cluster version 5; use [`Self::cause`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<ExitCause>,
    /// Present if the job runs an arbitrary command, and one of this worker's local processes
    /// (ranks) failed by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank_failure: Option<RankFailure>,
}

impl ExitReport {
    /// The reported cause or, for old reports, one inferred from the description.
    #[must_use]
    pub fn cause(&self) -> ExitCause {
        self.cause.unwrap_or_else(|| self.inferred_cause())
    }

    /// Do not change: old Raft logs must replay identically.
    fn inferred_cause(&self) -> ExitCause {
        if self.clean {
            ExitCause::Completed
        } else if self.pid == 0 {
            ExitCause::NotStarted
        } else {
            crate::migrations::text::exit_cause(&self.description)
        }
    }
}
