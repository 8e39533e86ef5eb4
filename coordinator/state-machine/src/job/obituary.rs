//! An agent's exit report about a worker's process.

use convoy_common::exit::{ExitCause, MemoryLimit};
use serde::{Deserialize, Serialize};

/// How a worker's process ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obituary {
    /// 0 when it could not be started at all.
    pub pid: u32,
    /// In words: "exit code 1", "killed by signal 9 (SIGKILL)", "could not be started: ...".
    pub how: String,
    /// Whether it said itself that it was done.
    pub clean: bool,
    /// The last lines of its log, oldest first.
    pub last_lines: Vec<String>,
    /// Its log on its node.
    pub log_path: String,
    /// None in logs and from agents that are older than cluster version 5: see [`Self::cause`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<ExitCause>,
}

impl Obituary {
    /// Why it ended.
    #[must_use]
    pub fn cause(&self) -> ExitCause {
        self.cause.unwrap_or_else(|| self.cause_from_old_text())
    }

    /// Frozen: these are the words of released agents, and their logs must replay as they did.
    fn cause_from_old_text(&self) -> ExitCause {
        let says = |words: &str| self.how.contains(words);
        if self.clean {
            ExitCause::Completed
        } else if self.pid == 0 {
            ExitCause::NotStarted
        } else if !says("(SIGKILL)") && !says("(SIGTERM)") {
            ExitCause::Failed
        } else if says("(worker_memory_limit_mib)") {
            ExitCause::OutOfMemory(MemoryLimit::Agent)
        } else {
            ExitCause::Killed
        }
    }
}
