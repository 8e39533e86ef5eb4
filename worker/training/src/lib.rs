//! What a worker computes: models, the training step, evaluation, and the state that checkpoints keep.
//!
//! A [`Trainer`] owns one replica. It reduces through the [`Reducer`] it is given and knows no collective;
//! which step comes next is decided by the job's [course](convoy_common::course).
//!
//! **Invariant:** no parameter is written before every reduced value of its step has arrived, and what is then written follows from
//! reduced values alone.

mod accuracy;
mod adversary;
mod average;
mod backup;
mod batch_source;
mod buckets;
mod buffers;
mod counts;
mod error;
mod evaluation;
mod features;
mod fields;
mod forward;
mod gate;
mod gradients;
mod handover;
mod inputs;
mod loss;
mod loss_scale;
mod memory;
mod memory_format;
mod metrics;
mod mixing;
pub mod model;
mod optimizer;
mod predictions;
mod readback;
mod reduce;
mod scales;
mod snapshot;
mod state;
mod step;
#[cfg(test)]
mod tests;
mod times;
mod trainer;
mod trainer_spec;

pub use batch_source::BatchSource;
pub use error::TrainingError;
pub use handover::{StateBackup, StateCounts};
pub use inputs::{layout, pin_batch};
pub use loss::LossFunction;
pub use memory::{MemorySpec, estimate_memory};
pub use metrics::MetricSums;
pub use predictions::PredictionCounts;
pub use reduce::{Operation, ReduceError, ReduceTag, Reducer, Reduction, alone};
pub use snapshot::{HostTensor, RestoreError, SliceContent, SliceCopy, Snapshot};
pub use state::Accounting;
pub use times::StepTimes;
pub use trainer::{EvaluationCounts, StepReport, Trainer};
pub use trainer_spec::TrainerSpec;
