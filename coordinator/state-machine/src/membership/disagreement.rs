//! Why candidates can't become members of one generation.

use convoy_common::ids::{Attempt, JobId, NodeId, StepIndex, WorkerId};

use super::Basis;
use crate::dispute::Dispute;
use crate::numerics::NumericsClass;
use crate::records::{DatasetFingerprint, Digest};
use crate::time::Seconds;

/// What to do about workers that compute other bits. No setting makes CPUs of two vendors agree.
const SAME_NUMERICS: &str = "the workers of a job need one model of CPU or GPU and the same numerics in `convoy --version`: take the other \
                             nodes out with `convoy drain`, or ask for no more workers than one node has slots";

/// Why candidates can't become members of one generation. Both sides are named with their values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(
    missing_docs,
    reason = "the message of each case says what its fields are"
)]
pub enum Disagreement {
    #[error(
        "{first} and {other} of job {job} train on different data: {first_dataset}, and {other_dataset}; give all nodes the same files"
    )]
    Datasets {
        job: JobId,
        first: Named,
        first_dataset: DatasetFingerprint,
        other: Named,
        other_dataset: DatasetFingerprint,
    },
    #[error(
        "{worker} of job {job} trains on {given}, the job began with {pinned}; restore the files it began with"
    )]
    OtherDataset {
        job: JobId,
        worker: Named,
        given: DatasetFingerprint,
        pinned: DatasetFingerprint,
    },
    #[error(
        "{first} and {other} of job {job} compute other bits: {first_class}, and {other_class}; {SAME_NUMERICS}"
    )]
    Numerics {
        job: JobId,
        first: Named,
        first_class: NumericsClass,
        other: Named,
        other_class: NumericsClass,
    },
    #[error(
        "{worker} of job {job} computes other bits than its members: {given}, they are {pinned}"
    )]
    OtherNumerics {
        job: JobId,
        worker: Named,
        given: NumericsClass,
        pinned: NumericsClass,
    },
    #[error("{0}")]
    States(Dispute),
    #[error("{who} of job {job} did not {what} within {} of attempt {attempt}", Seconds { ms: *.waited_ms })]
    Overdue {
        job: JobId,
        who: String,
        what: &'static str,
        attempt: Attempt,
        waited_ms: u64,
    },
}

/// A candidate in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// Which.
    pub worker: WorkerId,
    /// Where it runs.
    pub node: NodeId,
}

impl std::fmt::Display for Named {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "worker {} on node {}", self.worker, self.node)
    }
}

/// All digests of the state at `step`, each of a candidate, are equal.
pub(super) fn same_states<'a>(
    basis: &Basis,
    step: StepIndex,
    digests: impl Iterator<Item = (WorkerId, &'a Digest)>,
) -> Result<(), Box<Disagreement>> {
    let said = digests.filter_map(|(worker, digest)| Some((basis.named(worker)?, digest)));
    let subject = format!("the digest of their state after step {step}");
    match Dispute::of(&basis.job, subject, said) {
        None => Ok(()),
        Some(dispute) => Err(Box::new(Disagreement::States(dispute))),
    }
}
