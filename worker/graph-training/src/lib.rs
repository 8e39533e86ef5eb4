//! A worker's computation: models, the training step, evaluation, and the state saved in
//! checkpoints.
//!
//! A [`Trainer`] owns one copy of the model. It all-reduces through the [`Reducer`] it is given
//! and depends on no particular collective. [`convoy_common::course`] decides which step comes
//! next.
//!
//! **Invariant:** no parameter is written before every reduced value of its step has arrived, and
//! the update depends only on reduced values.

mod accuracy;
mod adversary;
mod average;
mod backup;
mod batch_source;
mod buffers;
mod error;
mod evaluation;
mod features;
mod fields;
mod forward;
mod gate;
mod gradients;
mod handover;
mod inputs;
mod inspection;
mod loss;
mod memory;
mod memory_format;
mod metrics;
mod mixing;
pub mod model;
mod optimizer;
mod predictions;
mod readback;
mod reduction;
mod sample_outputs;
mod shard_clock;
mod snapshot;
mod state;
mod step;
#[cfg(test)]
mod tests;
mod trainer;
mod trainer_spec;

pub use batch_source::BatchSource;
pub use error::TrainingError;
pub use handover::StateBackup;
pub use inputs::{layout, pin_batch};
pub use loss::LossFunction;
pub use memory::{MemorySpec, estimate_memory};
pub use metrics::MetricSums;
pub use predictions::PredictionCounts;
pub use reduction::{ReduceOperation, Reduction};
pub use snapshot::{HostTensor, RestoreError, Snapshot};
pub use trainer::Trainer;
pub use trainer_spec::TrainerSpec;
