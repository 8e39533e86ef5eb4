//! What the bits of a job's results depend on, how far they are known to be right, and the machines that it does without.

use std::fmt;

use convoy_common::ids::{NodeId, StepIndex};
use serde::{Deserialize, Serialize};

use crate::job::Job;
use crate::limits::MAX_CLASS_BYTES;
use crate::records::{Checkpoint, Digest};
use crate::text::cut;
use crate::version::ClusterVersion;

/// What decides about the last bits of a worker's results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumericsClass {
    /// In words, for people: versions, instruction set, threads, formats.
    pub declared: String,
    /// Of what the worker made of fixed input. Workers that agree on it compute the same bits.
    pub canary: Digest,
    /// None from workers and in logs that are older than cluster version 5: see [`Self::is_on_gpu`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_gpu: Option<bool>,
}

impl NumericsClass {
    /// Whether both compute the same bits.
    #[must_use]
    pub fn is_that_of(&self, other: &Self) -> bool {
        self.canary == other.canary
    }

    /// Whether it is that of a GPU. Released workers name an instruction set for CPUs only.
    #[must_use]
    pub fn is_on_gpu(&self) -> bool {
        self.on_gpu
            .unwrap_or_else(|| !self.declared.contains("instruction set"))
    }

    /// As a cluster of this version keeps it.
    #[must_use]
    pub fn for_version(self, version: ClusterVersion) -> Self {
        let on_gpu = self.on_gpu.filter(|_| version >= ClusterVersion::PORTABLE);
        Self { on_gpu, ..self }
    }

    /// With a description that is no longer than it may be.
    pub(crate) fn cut(self) -> Self {
        Self {
            declared: cut(self.declared, MAX_CLASS_BYTES),
            ..self
        }
    }
}

impl fmt::Display for NumericsClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (canary {})", self.declared, self.canary)
    }
}

/// A machine that a job does without.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Barred {
    /// Which.
    pub node: NodeId,
    /// One sentence.
    pub reason: String,
    /// What it computes, if all that is wrong with it is that it is of another kind than the job's.
    /// That holds until its agent restarts, or the job is resumed or moves to this kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numerics: Option<NumericsClass>,
    /// Whether the job only could not start there. That holds until the job trains or is resumed,
    /// or the node's agent restarts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
}

impl Barred {
    /// Whether the node is sound, and only computes other bits than the job.
    #[must_use]
    pub fn is_for_its_kind(&self) -> bool {
        self.numerics.is_some() || is_old_reason_of_other_kind(&self.reason)
    }
}

/// Frozen: before cluster version 5, only these words told a node of another kind from a faulty one.
pub(crate) fn is_old_reason_of_other_kind(reason: &str) -> bool {
    reason.contains(" computes other bits than its members: ")
}

impl Job {
    /// Why no worker of the job is placed on this machine, if that is so.
    #[must_use]
    pub fn barred(&self, node: &NodeId) -> Option<&Barred> {
        self.barred.iter().find(|barred| barred.node == *node)
    }

    /// The newest checkpoint that can be read and is no later than this, if that says anything.
    #[must_use]
    pub fn checkpoint_by(&self, step: Option<StepIndex>) -> Option<&Checkpoint> {
        let mut newest_first = self.checkpoints.iter().rev();
        newest_first
            .find(|known| known.manifest_written && step.is_none_or(|step| known.key.step <= step))
    }
}
