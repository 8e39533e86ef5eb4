//! The status API type for the encryption of a job's *ring*: the connections between its workers.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The connections over which a job's workers exchange gradients and weights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Ring {
    /// Whether connections between nodes use TLS; false if there are no such connections. NCCL
    /// traffic is never encrypted.
    pub encrypted: bool,
    /// What the encryption covers, or why there is none.
    pub reason: String,
}

impl From<v1::RingView> for Ring {
    fn from(ring: v1::RingView) -> Self {
        Self {
            encrypted: ring.is_encrypted,
            reason: ring.reason,
        }
    }
}
