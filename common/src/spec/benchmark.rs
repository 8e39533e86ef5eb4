//! The job of `convoy bench allreduce --nodes`, and what its first worker writes into its log.

use garde::Validate;
use serde::{Deserialize, Serialize};

/// More than the gradients of a model with 200 million parameters.
pub const MAX_ALLREDUCE_BYTES: u64 = 1 << 30;

/// Has the first generation time all-reduces before it trains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Validate)]
#[serde(deny_unknown_fields)]
pub struct AllreduceBenchmark {
    /// Of the buffers of f32, in the order in which they are measured.
    #[garde(length(min = 1, max = 64), inner(range(min = 4, max = MAX_ALLREDUCE_BYTES)))]
    pub sizes_bytes: Vec<u64>,
    /// Measurements of each size.
    #[garde(range(min = 1, max = 1_000))]
    pub rounds: u32,
}

/// One line of JSON in the log of rank 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AllreduceReport {
    /// All workers together.
    Size {
        /// Of the buffer.
        bytes: u64,
        /// All-reduces in each round.
        iterations: u64,
        /// For each round, the mean time of one at the slowest worker.
        seconds: Vec<f64>,
        /// The most values that differed from the exact sum at any worker.
        wrong: u64,
    },
    /// Two workers on different hosts, while the other hosts work in pairs too.
    Link {
        /// The two workers.
        ranks: [u32; 2],
        /// Of the buffer.
        bytes: u64,
        /// The mean time of one all-reduce.
        seconds: f64,
    },
    /// Nothing follows.
    Done {
        /// Whether NCCL added the values on GPUs, instead of the TCP ring on CPUs.
        over_nccl: bool,
    },
}
