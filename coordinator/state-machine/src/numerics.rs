//! Numerics classes, which identify workers that compute bit-identical results, and the nodes that
//! a job excludes.

use std::fmt;

use convoy_common::ids::{NodeId, StepIndex};
use convoy_common::script::ScriptFingerprint;
use serde::{Deserialize, Serialize};

use crate::job::Job;
use crate::limits::MAX_CLASS_BYTES;
use crate::records::{Checkpoint, Digest};
use crate::text::{ELLIPSIS, truncate_text};

/// The hint for workers of a script whose results differ although their descriptions are equal.
pub const SCRIPT_HINT: &str = "the script may be nondeterministic, for example if it depends on the time, its own random generator or the order of files; run `convoy validate` to check";

/// Identifies the hardware and software that determine the exact bits of a worker's results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumericsClass {
    /// A description for users: versions, instruction set, threads and formats.
    pub declared: String,
    /// The digest of a fixed computation. Workers with equal canaries compute bit-identical
    /// results.
    pub canary: Digest,
    /// Whether the worker computes on a GPU. It is `None` from workers and in logs that are older
    /// than cluster version 5; use [`Self::is_on_gpu`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_gpu: Option<bool>,
    /// The files and packages of the user's Python script. It is `None` for jobs without a script,
    /// from older workers, and before cluster version 7. A job keeps the file list with which it
    /// began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<ScriptFingerprint>,
}

impl NumericsClass {
    /// Whether both classes compute bit-identical results.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        self.canary == other.canary
    }

    /// Whether the worker computes on a GPU. Older workers show this only in their description.
    #[must_use]
    pub fn is_on_gpu(&self) -> bool {
        self.on_gpu
            .unwrap_or_else(|| crate::migrations::text::is_gpu_class(&self.declared))
    }

    /// Whether the worker runs a Python script.
    #[must_use]
    pub fn is_script(&self) -> bool {
        self.script.is_some() || crate::migrations::text::is_script_class(&self.declared)
    }

    /// Describes this class and `other`, joined by `conjunction`. Of a script's many packages, only
    /// those that differ are named.
    pub(crate) fn contrast(&self, conjunction: &str, other: &Self) -> String {
        if !self.is_script() {
            return format!("{self}, {conjunction} {other}");
        }
        // A description is a list of items, separated by commas. The state holds only the start of
        // a long one. If one was truncated, `whole_items` is the number of items that it still has
        // in full, and only so many are compared.
        let cut = [self, other].map(|class| class.declared.strip_suffix(ELLIPSIS));
        let whole_items = cut
            .iter()
            .flatten()
            .map(|text| text.matches(", ").count())
            .min();
        let only_in = |class: &Self, other: &Self| {
            let items = class.items().take(whole_items.unwrap_or(usize::MAX));
            let own = items.filter(|item| !other.items().any(|known| known == *item));
            Vec::from_iter(own).join(", ")
        };
        match (&*only_in(self, other), &*only_in(other, self)) {
            // Any difference lies in the truncated part, so show both classes whole.
            ("", "") if whole_items.is_some() => format!("{self}, {conjunction} {other}"),
            ("", "") => format!("{}, {conjunction} the same; {SCRIPT_HINT}", self.declared),
            ("", theirs) => format!("no {theirs}, {conjunction} {theirs}"),
            (ours, "") => format!("{ours}, {conjunction} no {ours}"),
            (ours, theirs) => format!("{ours}, {conjunction} {theirs}"),
        }
    }

    fn items(&self) -> impl Iterator<Item = &str> {
        self.declared.split(", ")
    }

    /// Truncates the description to its limit.
    pub(crate) fn truncated(self) -> Self {
        Self {
            declared: truncate_text(self.declared, MAX_CLASS_BYTES),
            ..self
        }
    }
}

impl fmt::Display for NumericsClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (canary {})", self.declared, self.canary)
    }
}

/// A node on which a job places no workers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeExclusion {
    pub node: NodeId,
    pub reason: String,
    /// The node's class, if it is excluded only because its hardware gives different results. Such
    /// an exclusion lasts until the node's agent restarts, or the job is resumed or moves to this
    /// hardware.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numerics: Option<NumericsClass>,
    /// Whether the job merely failed to start on the node. Such an exclusion lasts until the job
    /// trains or is resumed, or the node's agent restarts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
    /// Whether the node's code differs from that of the job or of its other workers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_changed_code: bool,
}

impl NodeExclusion {
    /// Whether the node is healthy, but of another hardware kind than the job.
    #[must_use]
    pub fn is_kind_mismatch(&self) -> bool {
        self.numerics.is_some() || crate::migrations::text::is_kind_mismatch(&self.reason)
    }
}

impl Job {
    /// Whether the job has trained with a Python script.
    #[must_use]
    pub fn runs_script(&self) -> bool {
        self.numerics.as_ref().is_some_and(NumericsClass::is_script)
    }

    /// The fewest workers that have enough memory for all ranks of the job's script, as measured by
    /// its first workers. The measurement is an estimate, so the result is capped at the job's
    /// maximum size.
    #[must_use]
    pub fn min_workers_for_memory(&self) -> u32 {
        let script = self.numerics.iter().flat_map(|class| &class.script).next();
        let Some(max_shards) = script.and_then(|script| script.max_shards) else {
            return 1;
        };
        let workers = self.spec.bounds().data_shards.div_ceil(max_shards.get());
        workers.min(self.max_workers).max(1)
    }

    /// The job's exclusion of this node, if any.
    #[must_use]
    pub fn exclusion(&self, node: &NodeId) -> Option<&NodeExclusion> {
        self.excluded_nodes
            .iter()
            .find(|exclusion| exclusion.node == *node)
    }

    /// Whether the job excludes this node for another reason than its hardware kind.
    pub(crate) fn is_faulty_node(&self, node: &NodeId) -> bool {
        self.exclusion(node)
            .is_some_and(|exclusion| exclusion.numerics.is_none())
    }

    /// The newest checkpoint with a manifest, at or before `max_step` if that is set.
    #[must_use]
    pub fn restorable_checkpoint(&self, max_step: Option<StepIndex>) -> Option<&Checkpoint> {
        let mut newest_first = self.checkpoints.iter().rev();
        newest_first.find(|checkpoint| {
            checkpoint.manifest_written
                && max_step.is_none_or(|max_step| checkpoint.key.step <= max_step)
        })
    }
}
