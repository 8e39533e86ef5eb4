//! The error type of this crate.

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_data::DataError;
use convoy_torch::TorchError;
use tch::TchError;

use crate::model::ModelError;
use crate::reduce::ReduceError;
use crate::snapshot::RestoreError;
use crate::state::Accounting;

/// An error that stops training.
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
    /// The model does not fit the worker's devices. The message names the spec keys that help.
    #[error("{0}")]
    Memory(String),
    /// A tch operation failed.
    #[error("libtorch could not {operation}: {source}")]
    Torch {
        /// The failed operation, as a verb phrase.
        operation: &'static str,
        source: TchError,
    },
    /// A call through `convoy_torch` failed.
    #[error(transparent)]
    Library(#[from] TorchError),
    /// A snapshot does not match this job.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// An all-reduce failed because the group broke.
    #[error(transparent)]
    Reduce(#[from] ReduceError),
    /// Two members computed different results from the same data.
    #[error(
        "two workers computed different results for a data shard of step {step}: the step was not applied"
    )]
    ResultMismatch { step: StepIndex },
    /// Recomputing the step gives different gradients each time.
    #[error(
        "the gradients of step {step} outgrew the scales that were measured from them, {runs} times in a row: the same \
         batches give other gradients each time, so that this job can't be trained with training.reproducibility = \"bitwise\""
    )]
    NondeterministicGradients {
        step: StepIndex,
        /// How many times the step was computed.
        runs: u32,
    },
    /// A sample was missed or used twice in an epoch.
    #[error(
        "the accounting of epoch {epoch} is off: {} samples with hash sum {:016x} were trained on, the dataset has {} with {:016x}; \
         this is an error in Convoy, please report it with the job spec", found.samples, found.hash_sum, expected.samples, expected.hash_sum
    )]
    Accounting {
        epoch: EpochIndex,
        /// What was trained on.
        found: Accounting,
        /// What the dataset holds.
        expected: Accounting,
    },
}

impl TrainingError {
    pub(crate) fn torch(operation: &'static str, source: TchError) -> Self {
        Self::Torch { operation, source }
    }
}
