//! The status API type for a job's use of its GPUs.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a job uses its GPUs, as their driver reports every two seconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobGpus {
    /// The recent mean utilization of the workers' GPUs, from 0 to 1; null without workers.
    pub utilization: Option<f64>,
    /// The peak memory use of any one GPU. It is reset when the job is resumed or the leader
    /// changes.
    pub peak_memory_bytes: u64,
    /// Why workers on one node can't use NVLink; null if nothing in Convoy prevents that.
    pub no_nvlink: Option<String>,
}

impl From<v1::JobGpus> for JobGpus {
    fn from(gpus: v1::JobGpus) -> Self {
        Self {
            utilization: gpus.utilization,
            peak_memory_bytes: gpus.peak_memory_bytes,
            no_nvlink: gpus.no_nvlink,
        }
    }
}
