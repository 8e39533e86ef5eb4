//! How far a job's checkpoints have been uploaded, and why they are not.

use std::collections::BTreeMap;
use std::fmt;

use crate::ids::{Generation, StepIndex};

/// The job annotation in which the leader stores an [`UploadNote`].
pub const UPLOADED_ANNOTATION: &str = "uploaded";

const MISSING: &str = ", still without steps ";
const FINAL_MODEL: &str = "the final model, of step ";

/// The record that a job's newest checkpoint is in its bucket.
///
/// **Boundary:** `Display` is the stored form, so it must not change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadNote {
    /// The URL of the job's folder.
    pub address: String,
    pub newest: UploadedCheckpoint,
    /// The earlier checkpoints that the bucket still lacks.
    pub missing_steps: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadedCheckpoint {
    pub step: StepIndex,
    /// `None` for the final model of a finished job.
    generation: Option<Generation>,
}

impl UploadedCheckpoint {
    #[must_use]
    pub fn new(generation: Generation, step: StepIndex, is_finished: bool) -> Self {
        let generation = (!is_finished).then_some(generation);
        Self { step, generation }
    }
}

impl UploadNote {
    #[must_use]
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Option<Self> {
        let (rest, newest) = annotations.get(UPLOADED_ANNOTATION)?.rsplit_once(" has ")?;
        let (step, generation) = match newest.split_once(" of generation ") {
            Some((step, number)) => (step.strip_prefix("step ")?, Some(number.parse().ok()?)),
            None => (newest.strip_prefix(FINAL_MODEL)?, None),
        };
        let step = StepIndex(step.parse().ok()?);
        let generation = generation.map(Generation);
        let (address, missing) = rest.split_once(MISSING).unwrap_or((rest, "[],"));
        Some(Self {
            address: address.to_owned(),
            newest: UploadedCheckpoint { step, generation },
            missing_steps: serde_json::from_str(missing.strip_suffix(',')?).ok()?,
        })
    }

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
            write!(f, "{MISSING}{:?},", self.missing_steps)?;
        }
        let step = self.newest.step;
        match self.newest.generation {
            Some(generation) => write!(f, " has step {step} of generation {generation}"),
            None => write!(f, " has {FINAL_MODEL}{step}"),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<UploadNote> {
        let annotation = (UPLOADED_ANNOTATION.to_owned(), text.to_owned());
        UploadNote::from_annotations(&BTreeMap::from([annotation]))
    }

    #[test]
    fn stored_notes_are_read_and_written_alike() {
        let check = |text: &str, is_finished: bool, missing_steps: Vec<u64>| {
            let note = UploadNote {
                address: "s3://b/job".to_owned(),
                newest: UploadedCheckpoint::new(Generation(3), StepIndex(120), is_finished),
                missing_steps,
            };
            assert_eq!(note.to_string(), text);
            assert_eq!(read(text), Some(note));
        };
        check("s3://b/job has step 120 of generation 3", false, Vec::new());
        let text = "s3://b/job, still without steps [30, 60], has the final model, of step 120";
        check(text, true, vec![30, 60]);
    }

    #[test]
    fn other_annotation_is_no_note() {
        assert_eq!(read("this job has no bucket"), None);
    }
}
