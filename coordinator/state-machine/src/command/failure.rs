//! Builds the commands that fail a job.

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::JobId;

use super::{Command, RunChange};

impl Command {
    #[must_use]
    pub fn fail_job(job: JobId, failure: Diagnostic) -> Self {
        Self::FailJob {
            job,
            reason: failure.to_string(),
            diagnostic: Some(Box::new(failure.truncated())),
        }
    }
}

impl RunChange {
    #[must_use]
    pub fn fail(failure: Diagnostic, exit_code: Option<u8>) -> Self {
        Self::Fail {
            reason: failure.to_string(),
            exit_code,
            diagnostic: Some(Box::new(failure.truncated())),
        }
    }
}
