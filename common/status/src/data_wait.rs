//! The status API type for the time that a job waits for its data.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How much a job waits for its data, and why.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DataWait {
    /// The fraction of recent step time spent waiting for batches, on the worker that waits most.
    pub share: f64,
    /// Advice on reducing the wait; null if `share` is below 0.1.
    pub advice: Option<String>,
    /// Which workers are currently waiting for remote storage, and why; null if none is.
    pub reason: Option<String>,
}

impl From<v1::DataWait> for DataWait {
    fn from(wait: v1::DataWait) -> Self {
        Self {
            share: wait.share,
            advice: wait.advice,
            reason: wait.reason,
        }
    }
}
