//! Builds the commands that fail a job, in the form that the cluster version allows.

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::JobId;

use super::{Command, RunChange};
use crate::version::ClusterVersion;

impl Command {
    #[must_use]
    pub fn fail_job(job: JobId, failure: Diagnostic, version: ClusterVersion) -> Self {
        Self::FailJob {
            job,
            reason: failure.to_string(),
            diagnostic: for_version(failure, version),
        }
    }
}

impl RunChange {
    #[must_use]
    pub fn fail(failure: Diagnostic, exit_code: Option<u8>, version: ClusterVersion) -> Self {
        Self::Fail {
            reason: failure.to_string(),
            exit_code,
            diagnostic: for_version(failure, version),
        }
    }
}

fn for_version(failure: Diagnostic, version: ClusterVersion) -> Option<Box<Diagnostic>> {
    (version >= ClusterVersion::FAILURE_DIAGNOSTICS).then(|| Box::new(failure.truncated()))
}
