//! Errors that prevent candidate workers from forming a generation, the group that trains a job
//! together. All members must have the same data, code and state, and the same *numerics class*
//! (hardware and software that give identical results).

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Attempt, JobId, NodeId, StepIndex, WorkerId};

use super::FormationInput;
use crate::digest_mismatch::DigestMismatch;
use crate::job::Job;
use crate::numerics::NumericsClass;
use crate::records::{DatasetFingerprint, Digest};
use crate::time::Seconds;

/// A mismatch between candidates, with both values, or a timeout.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormationError {
    #[error(
        "{first} and {other} of job {job} train on different data: the first has \
         {first_dataset}, and the second has {other_dataset}"
    )]
    Datasets {
        job: JobId,
        first: WorkerLocation,
        first_dataset: DatasetFingerprint,
        other: WorkerLocation,
        other_dataset: DatasetFingerprint,
    },
    #[error("{worker} of job {job} trains on {given}, but the job began with {pinned}")]
    OtherDataset {
        job: JobId,
        worker: WorkerLocation,
        given: DatasetFingerprint,
        pinned: DatasetFingerprint,
    },
    #[error(
        "{first} and {other} of job {job} give different results: {}",
        first_class.contrast("and", other_class)
    )]
    Numerics {
        job: JobId,
        first: WorkerLocation,
        first_class: NumericsClass,
        other: WorkerLocation,
        other_class: NumericsClass,
    },
    #[error(
        "{worker} of job {job} computes other bits than its members: {}",
        given.contrast("they are", pinned)
    )]
    OtherNumerics {
        job: JobId,
        worker: WorkerLocation,
        given: NumericsClass,
        pinned: NumericsClass,
    },
    #[error("{first} and {other} of job {job} run different code: {files}")]
    Code {
        job: JobId,
        first: WorkerLocation,
        other: WorkerLocation,
        files: String,
    },
    #[error("{0}")]
    States(DigestMismatch),
    #[error("{missing_workers} of job {job} did not {action} within {} (attempt {attempt})", Seconds { ms: *.waited_ms })]
    Overdue {
        job: JobId,
        missing_workers: String,
        action: &'static str,
        attempt: Attempt,
        waited_ms: u64,
    },
}

impl FormationError {
    /// The error with its code, and with advice for `job`.
    #[must_use]
    pub fn diagnostic(&self, job: &Job) -> Diagnostic {
        let error = |code| Diagnostic::error(code, self);
        match self {
            Self::Datasets { .. } => {
                error(Code::DATA_MISMATCH).hint("give all nodes the same files")
            }
            Self::OtherDataset { .. } => error(Code::DATA_MISMATCH)
                .hint("restore the original files")
                .hints(bucket_hints(job)),
            Self::Numerics {
                first_class,
                other_class,
                ..
            } => error(Code::HARDWARE_MISMATCH).hints(numerics_hints(first_class, other_class)),
            Self::OtherNumerics { .. } | Self::States(_) => error(Code::HARDWARE_MISMATCH),
            Self::Code { .. } => error(Code::CHANGED_CODE).hint(
                "give all nodes the same files, or set python.project to a folder that contains \
                 them",
            ),
            Self::Overdue { .. } => error(Code::GROUP_BROKEN),
        }
    }
}

/// Advice on a changed dataset, for a job that may continue another from a bucket.
fn bucket_hints(job: &Job) -> Vec<String> {
    if !job.spec.has_bucket() {
        return Vec::new();
    }
    let rescan = "a job that resumes from a bucket rescans its dataset. If files were added, move \
                  them elsewhere and rerun the command. Re-uploading a file of a streamed dataset \
                  also counts as a change, even if its contents are the same";
    let id = &job.id;
    let fork = format!("to continue with the current data instead, run `convoy fork {id}`");
    vec![rescan.to_owned(), fork]
}

/// Advice for workers whose results are not bit-identical. It suggests no setting, because none
/// makes CPUs of two vendors agree.
fn numerics_hints(first: &NumericsClass, other: &NumericsClass) -> &'static [&'static str] {
    match first.is_script() {
        // Both nodes describe themselves alike. In that case the text from `contrast` already
        // includes a hint.
        true if first.declared == other.declared => &[],
        true => &[
            "the workers of a job need the same versions of Python and its packages, and the same \
             CPU or GPU model",
            "install the same versions on all nodes, or exclude the nodes that differ with \
             `convoy drain`",
        ],
        false => &[
            "the workers of a job need the same CPU or GPU model and the same numerics version, \
             which `convoy --version` shows",
            "exclude the other nodes with `convoy drain`, or request only as many workers as fit \
             on one node",
        ],
    }
}

/// A worker and its node, for error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerLocation {
    pub worker: WorkerId,
    pub node: NodeId,
}

impl std::fmt::Display for WorkerLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "worker {} on node {}", self.worker, self.node)
    }
}

/// Checks that all candidates report the same state digest at `step`.
pub(super) fn check_same_states<'a>(
    input: &FormationInput,
    step: StepIndex,
    digests: impl Iterator<Item = (WorkerId, &'a Digest)>,
) -> Result<(), Box<FormationError>> {
    let reports = digests.filter_map(|(worker, digest)| Some((input.location(worker)?, digest)));
    let subject = format!("the checksum of the training state after step {step}");
    match DigestMismatch::detect(&input.job, subject, reports) {
        None => Ok(()),
        Some(mismatch) => Err(Box::new(FormationError::States(mismatch))),
    }
}
