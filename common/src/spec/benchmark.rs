//! Settings of the job that `convoy bench allreduce --nodes` and `convoy bench nodes` submit, and
//! the results that rank 0 writes to its log.

use garde::Validate;
use serde::{Deserialize, Serialize};

/// The largest buffer to benchmark: more than the gradients of a model with 200 million parameters.
pub const MAX_ALLREDUCE_BYTES: u64 = 1 << 30;

/// Makes the job's first worker group benchmark all-reduce before training.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Validate)]
#[serde(deny_unknown_fields)]
pub struct AllreduceBenchmark {
    /// Sizes of the f32 buffers, in measurement order.
    #[garde(length(min = 1, max = 64), inner(range(min = 4, max = MAX_ALLREDUCE_BYTES)))]
    pub sizes_bytes: Vec<u64>,
    /// Measurements of each size.
    #[garde(range(min = 1, max = 1_000))]
    pub rounds: u32,
    /// Whether each worker also times matrix products, once in each round.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[garde(skip)]
    pub measures_compute: bool,
}

/// One line of JSON in the log of rank 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AllreduceReport {
    /// The result for one buffer size, across all workers.
    Size {
        bytes: u64,
        /// All-reduces in each round.
        iterations: u64,
        /// For each round, the mean time per all-reduce on the slowest worker.
        seconds: Vec<f64>,
        /// Values that differed from the exact sum; the maximum over all workers.
        wrong: u64,
    },
    /// The result for a pair of workers on different hosts, measured while the other pairs also
    /// run.
    Link {
        ranks: [u32; 2],
        bytes: u64,
        /// The mean time of one all-reduce.
        seconds: f64,
    },
    /// The speed of one worker's matrix products in one round.
    Compute { rank: u32, gflops: f64 },
    /// The last report.
    Done {
        /// Whether NCCL added the values on GPUs, instead of the TCP ring on CPUs.
        over_nccl: bool,
    },
}
