//! Why training can't go on.

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_data::DataError;
use convoy_torch::TorchError;
use tch::TchError;

use crate::model::ModelError;
use crate::reduce::ReduceError;
use crate::snapshot::RestoreError;
use crate::state::Accounting;

/// Training can't go on.
#[derive(Debug, thiserror::Error)]
pub enum TrainingError {
    /// The dataset could not be read.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The batches ended before the job did.
    #[error("the data pipeline ended early")]
    NoMoreBatches,
    /// The model could not be built.
    #[error(transparent)]
    Model(#[from] ModelError),
    /// The model does not fit the worker's devices; with the keys that help.
    #[error("{0}")]
    Memory(String),
    /// libtorch refused an operation.
    #[error("libtorch could not {operation}: {source}")]
    Torch {
        /// What was tried.
        operation: &'static str,
        /// libtorch's words.
        source: TchError,
    },
    /// libtorch refused a call of ours.
    #[error(transparent)]
    Library(TorchError),
    /// A snapshot is not one of this job.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The group broke.
    #[error(transparent)]
    Reduce(#[from] ReduceError),
    /// Two members made different things of the same data.
    #[error(
        "two workers made different things of a data shard of step {step}: nothing of the step was written"
    )]
    Disputed {
        /// The step.
        step: StepIndex,
    },
    /// The same step has other gradients each time.
    #[error(
        "the gradients of step {step} outgrew the scales that were measured from them, {runs} times one after the other: the same \
         batches give other gradients each time, so that this job can't be trained with training.reproducibility = \"bitwise\""
    )]
    Unsettled {
        /// The step.
        step: StepIndex,
        /// How often it was computed.
        runs: u32,
    },
    /// Some sample was missed or taken twice.
    #[error(
        "the accounting of epoch {epoch} is off: {} samples with hash sum {:016x} were trained on, the dataset has {} with {:016x}; \
         this is an error in Convoy, please report it with the job spec", found.samples, found.hash_sum, expected.samples, expected.hash_sum
    )]
    Accounting {
        /// The epoch.
        epoch: EpochIndex,
        /// What was trained on.
        found: Accounting,
        /// What the dataset holds.
        expected: Accounting,
    },
}
