//! How far a job's checkpoints have been uploaded, and why they are not.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{Generation, StepIndex};

/// The key under which a job's view shows its [`UploadNote`] among the annotations.
pub const UPLOADED_ANNOTATION: &str = "uploaded";

/// The record that a job's newest checkpoint is in its bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadNote {
    /// The URL of the job's folder.
    pub address: String,
    pub newest: UploadedCheckpoint,
    /// The earlier checkpoints that the bucket still lacks.
    pub missing_steps: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadedCheckpoint {
    pub step: StepIndex,
    /// `None` for the final model of a finished job.
    pub generation: Option<Generation>,
}

impl UploadedCheckpoint {
    #[must_use]
    pub fn new(generation: Generation, step: StepIndex, is_finished: bool) -> Self {
        let generation = (!is_finished).then_some(generation);
        Self { step, generation }
    }
}

impl UploadNote {
    /// Whether the bucket has `newest` and all checkpoints before it.
    #[must_use]
    pub fn is_complete(&self, newest: UploadedCheckpoint) -> bool {
        self.newest == newest && self.missing_steps.is_empty()
    }
}

impl fmt::Display for UploadNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)?;
        if !self.missing_steps.is_empty() {
            write!(f, ", still without steps {:?},", self.missing_steps)?;
        }
        let step = self.newest.step;
        match self.newest.generation {
            Some(generation) => write!(f, " has step {step} of generation {generation}"),
            None => write!(f, " has the final model, of step {step}"),
        }
    }
}

/// Why a job's checkpoints don't reach its bucket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UploadProblem {
    #[error("checkpoints can't be uploaded: {0}")]
    Failed(String),
    /// The upload waits out an outage, and has not failed yet.
    #[error("an upload is waiting for the bucket: {0}")]
    Delayed(String),
}
