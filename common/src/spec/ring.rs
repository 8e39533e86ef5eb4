//! The job spec's `[ring]` table: the connections over which workers add up their gradients.

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The connections between a job's workers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct RingSpec {
    /// Whether workers on different nodes use TLS, if the cluster has it. Without TLS, gradients
    /// and weights can be read and changed in transit. NCCL traffic is never encrypted.
    #[garde(skip)]
    pub encrypt: bool,
}

impl Default for RingSpec {
    fn default() -> Self {
        Self { encrypt: true }
    }
}
