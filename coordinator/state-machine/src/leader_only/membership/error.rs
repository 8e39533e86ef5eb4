//! Errors that prevent candidate workers from forming a generation, the group that trains a job
//! together. All members must have the same data, code and state, and the same *numerics class*
//! (hardware and software that give identical results).

use convoy_common::ids::{Attempt, JobId, NodeId, StepIndex, WorkerId};

use super::FormationInput;
use crate::digest_mismatch::DigestMismatch;
use crate::numerics::NumericsClass;
use crate::records::{DatasetFingerprint, Digest};
use crate::time::Seconds;

/// The hint for workers whose results are not bit-identical. It suggests no setting, because none
/// makes CPUs of two vendors agree.
const NUMERICS_HINT: &str = "the workers of a job need the same CPU or GPU model and the \
                             same numerics version, which `convoy --version` shows. Exclude the \
                             other nodes with `convoy drain`, or request only as many workers as \
                             fit on one node";

fn numerics_hint(first: &NumericsClass, other: &NumericsClass) -> String {
    match first.is_script() {
        // Both nodes describe themselves alike. In that case the text from `contrast` already
        // includes a hint.
        true if first.declared == other.declared => String::new(),
        true => "; the workers of a job need the same versions of Python and its packages, and the same \
                 CPU or GPU model. Install the same versions on all nodes, or exclude the nodes that \
                 differ with `convoy drain`".to_owned(),
        false => format!("; {NUMERICS_HINT}"),
    }
}

/// A mismatch between candidates, with both values, or a timeout.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormationError {
    #[error(
        "{first} and {other} of job {job} train on different data: the first has \
         {first_dataset}, and the second has {other_dataset}; give all nodes the same files"
    )]
    Datasets {
        job: JobId,
        first: WorkerLocation,
        first_dataset: DatasetFingerprint,
        other: WorkerLocation,
        other_dataset: DatasetFingerprint,
    },
    #[error(
        "{worker} of job {job} trains on {given}, but the job began with {pinned}; restore the original files"
    )]
    OtherDataset {
        job: JobId,
        worker: WorkerLocation,
        given: DatasetFingerprint,
        pinned: DatasetFingerprint,
    },
    #[error(
        "{first} and {other} of job {job} give different results: {}{}",
        first_class.contrast("and", other_class),
        numerics_hint(first_class, other_class)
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
    #[error(
        "{first} and {other} of job {job} run different code: {files}; give all nodes the same \
         files, or set python.project to a folder that contains them"
    )]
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
