//! The status API type for a job that makes no progress.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A job that makes no progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Stall {
    /// One sentence that says how long the job has been stalled, and at which line of code.
    pub reason: String,
    /// The stack traces of its workers and data loaders when the stall was noticed, as text.
    pub stacks: String,
}

impl From<v1::Stall> for Stall {
    fn from(stall: v1::Stall) -> Self {
        Self {
            reason: stall.reason,
            stacks: stall.stacks,
        }
    }
}
