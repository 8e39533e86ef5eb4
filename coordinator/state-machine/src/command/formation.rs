//! Proposals for a new generation, the fixed set of workers that train a job together.

use convoy_common::ids::{Attempt, Generation, JobId, StepIndex};
use serde::{Deserialize, Serialize};

use crate::numerics::NumericsClass;
use crate::records::{DatasetFingerprint, Member};

/// A proposed generation whose members are all ready.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Formation {
    pub job: JobId,
    /// The generation whose state it continues.
    pub parent: Generation,
    /// The parent's start step, if the parent is a planned generation whose start was never
    /// reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_start: Option<StepIndex>,
    /// The proposal is rejected unless this is the current generation. `None` means `parent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<Generation>,
    pub attempt: Attempt,
    /// Ordered by rank. Each data shard has exactly one owner.
    pub members: Vec<Member>,
    /// Completed steps when the generation starts.
    pub start: StepIndex,
    /// The dataset of all members.
    pub dataset: DatasetFingerprint,
    /// The software build that all members run; `None` from older leaders. It never affects the
    /// result of `apply`, so it needs no cluster version.
    #[serde(default)]
    pub build: Option<String>,
    /// The members' common numerics class (what determines their exact results), if reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numerics: Option<NumericsClass>,
}

impl Formation {
    /// The generation that must be current for the proposal to be accepted.
    #[must_use]
    pub fn current(&self) -> Generation {
        self.current.unwrap_or(self.parent)
    }
}

/// A proposed successor of the running generation. Its members have already connected to each other
/// in the background, so training need not pause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedFormation {
    pub job: JobId,
    /// The proposal is rejected unless this generation is running.
    pub current: Generation,
    pub attempt: Attempt,
    /// Ordered by rank. Each data shard has exactly one owner. If empty, all workers save the state
    /// and leave.
    pub members: Vec<Member>,
    /// As in [`Formation`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numerics: Option<NumericsClass>,
}
