//! The error type of this crate.

use convoy_common::diagnostic::Diagnostic;
use convoy_data::DataError;
use convoy_step::reduce::ReduceError;
use convoy_step::runs::StepError;
use convoy_torch::TorchError;
use tch::TchError;

use crate::model::ModelError;
use crate::snapshot::RestoreError;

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
    /// The model does not fit the worker's devices. The hint names the spec keys that help.
    #[error("{0}")]
    Memory(#[source] Diagnostic),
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
    #[error(transparent)]
    Step(#[from] StepError),
}

impl TrainingError {
    pub(crate) fn torch(operation: &'static str, source: TchError) -> Self {
        Self::Torch { operation, source }
    }
}
