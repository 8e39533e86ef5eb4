//! How `convoy run` ended on this node, and whether the rest of its script is due there.

use std::process::ExitCode;

use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;

pub struct RunEnd {
    pub code: ExitCode,
    pub rest_of_script: Option<RestOfScript>,
}

/// A finished job whose script may continue after its Trainer's call.
pub struct RestOfScript {
    pub job: JobId,
    /// False if the run was asked to stop, too late to affect the job, or if other nodes get this
    /// value too.
    pub may_start: bool,
}

impl From<ExitCode> for RunEnd {
    fn from(code: ExitCode) -> Self {
        Self {
            code,
            rest_of_script: None,
        }
    }
}

/// Whether the job's script continues after its Trainer's `fit()` or `train()`, in `convoy finish`.
#[must_use]
pub fn has_rest_of_script(spec: &JobSpec) -> bool {
    spec.python.as_ref().is_some_and(|python| python.main)
}
