//! Tracks checkpoint copies that are missing or damaged, or whose node was removed. A *holder* is a
//! node with a copy.
//!
//! **Invariant:** a checkpoint leaves [`Job::checkpoints`] when its last copy is lost, but stays in
//! [`Job::lost_copies`]. The disk may merely be unmounted, and the checkpoint is listed again once
//! a copy is found.

use std::collections::BTreeMap;
use std::fmt;

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex};
use serde::{Deserialize, Serialize};

use crate::job::Job;
use crate::limits::{COPIES, MAX_CHECKPOINTS, MAX_EVENT_BYTES};
use crate::records::{Checkpoint, Holder};
use crate::text::truncate_text;

/// A message names at most this many jobs, and only counts the other checkpoints.
const MAX_LISTED_JOBS: usize = 8;

/// A warning counts at most this many checkpoints, so that listing nodes does not scan all jobs.
pub const MAX_COUNTED_CHECKPOINTS: usize = 500;

/// A copy that a node no longer has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostCopy {
    /// The checkpoint, with that node as its only holder.
    pub checkpoint: Checkpoint,
    /// What was wrong with the copy.
    pub reason: String,
}

impl Job {
    /// The checkpoints with no copy left, each with a message that names its nodes.
    #[must_use]
    pub fn lost_checkpoints(&self) -> BTreeMap<StepIndex, String> {
        let mut messages = BTreeMap::new();
        for LostCopy { checkpoint, reason } in &self.lost_copies {
            let step = checkpoint.key.step;
            let is_retained = self
                .checkpoints
                .iter()
                .any(|retained| retained.key.step == step);
            if is_retained {
                continue;
            }
            let Some(Holder { node, .. }) = checkpoint.holders.first() else {
                continue;
            };
            let cause = format!("with node {node} ({reason})");
            let noun = checkpoint.noun();
            messages
                .entry(step)
                .and_modify(|message| *message = format!("{message} and {cause}"))
                .or_insert_with(|| format!("the {noun} of step {step} was lost {cause}"));
        }
        messages
    }

    /// Whether the job lost all its checkpoints and members, so that it could only restart from
    /// step 0.
    #[must_use]
    pub fn has_lost_state(&self) -> bool {
        let newest_lost = self.lost_copies.last().map(|lost| lost.checkpoint.key.step);
        newest_lost > Some(StepIndex(0))
            && self.restorable_checkpoint(None).is_none()
            && self.live_last_members().next().is_none()
    }

    /// Stops counting `node` as a holder of the checkpoint at `index`.
    pub(crate) fn mark_copy_lost(&mut self, index: usize, node: &NodeId, reason: &str) {
        let retained = &mut self.checkpoints[index];
        // A checkpoint in a shared folder lists no holders, so make an entry for the node.
        let holder = retained
            .holder(node)
            .cloned()
            .unwrap_or_else(|| Holder::complete(node.clone(), retained.key.folder.clone()));
        retained.holders.retain(|other| other.node != *node);
        if let Some(first) = retained.holders.first_mut() {
            // Nodes that share a folder count as one copy, which is attributed to the first of
            // them. So the first holder is never marked as shared.
            first.is_shared = false;
        }
        let checkpoint = Checkpoint {
            holders: vec![holder],
            ..retained.clone()
        };
        if retained.holders.is_empty() {
            self.checkpoints.remove(index);
        }
        // A checkpoint without a manifest was never complete, so its loss is not recorded.
        if checkpoint.manifest_written {
            let reason = truncate_text(reason.to_owned(), MAX_EVENT_BYTES);
            self.lost_copies.push(LostCopy { checkpoint, reason });
            self.lost_copies
                .sort_by_key(|lost| lost.checkpoint.key.step);
        }
        if self.lost_copies.len() > COPIES * MAX_CHECKPOINTS {
            self.lost_copies.remove(0);
        }
    }

    /// Records a copy, restoring the checkpoint if it was lost. Returns whether anything changed.
    pub(crate) fn add_copy(&mut self, id: (Generation, StepIndex), mut holder: Holder) -> bool {
        let (node, (_, step)) = (holder.node.clone(), id);
        // An agent reports every copy that it finds, rather than makes, as shared. If an earlier
        // record says that this node's copy is its own, that record wins.
        let lost = self.lost_copies.iter().map(|lost| &lost.checkpoint);
        let mut records = self
            .checkpoints
            .iter()
            .chain(lost)
            .filter(|entry| entry.id() == id);
        holder.is_shared &= records
            .find_map(|entry| entry.holder(&node))
            .is_none_or(|before| before.is_shared);
        // The checkpoint is retained, lost or unknown. A lost one comes back with this single copy.
        let mut copy_count = 1;
        if let Some(retained) = self
            .checkpoints
            .iter_mut()
            .find(|retained| retained.key.step == step)
        {
            let is_recorded = retained
                .holder(&node)
                .is_some_and(|entry| entry.manifest_written);
            // Ignore a copy from another generation with the same step, and one that is known.
            if retained.id() != id || is_recorded {
                return false;
            }
            // The first real copy replaces the placeholder that stands for the bucket.
            if retained.awaits_download() {
                retained.holders.clear();
                retained.key.folder.clone_from(&holder.folder);
            }
            retained.holders.retain(|entry| entry.node != node);
            // A sole holder has nobody to share with.
            holder.is_shared &= !retained.holders.is_empty();
            retained.holders.push(holder);
            copy_count = retained.holders.len();
        } else if let Some(lost) = self
            .lost_copies
            .iter()
            .find(|lost| lost.checkpoint.id() == id)
        {
            let restored = Checkpoint {
                holders: vec![holder],
                ..lost.checkpoint.clone()
            };
            let keeps_best = true;
            self.insert_checkpoint(restored, keeps_best);
        } else {
            return false;
        }
        // Forget this node's loss. Forget the other nodes' losses too once there are enough copies.
        self.lost_copies.retain(|LostCopy { checkpoint, .. }| {
            checkpoint.id() != id || (copy_count < COPIES && checkpoint.holder(&node).is_none())
        });
        true
    }

    /// Stops tracking the lost copies of matching steps. Returns them, since damaged files may need
    /// deleting.
    pub(crate) fn abandon_lost(&mut self, matches: impl Fn(StepIndex) -> bool) -> Vec<Checkpoint> {
        let abandoned = self
            .lost_copies
            .extract_if(.., |lost| matches(lost.checkpoint.key.step));
        abandoned.map(|lost| lost.checkpoint).collect()
    }
}

/// Summarizes checkpoints of any number of jobs in a message of bounded length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointList {
    /// (step, is final) of each job's newest checkpoint.
    newest: BTreeMap<JobId, (StepIndex, bool)>,
    total: usize,
}

impl CheckpointList {
    /// Adds a checkpoint that is not in the list yet.
    pub fn push(&mut self, job: &JobId, checkpoint: &Checkpoint) {
        self.total += 1;
        if self.newest.len() < MAX_LISTED_JOBS || self.newest.contains_key(job) {
            let newest = self.newest.entry(job.clone()).or_default();
            *newest = (checkpoint.key.step, checkpoint.key.last).max(*newest);
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.total == 0
    }
}

impl fmt::Display for CheckpointList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self
            .newest
            .iter()
            .map(|(job, (step, is_final))| match is_final {
                true => format!("the final model of job {job}"),
                false => format!("the checkpoint of step {step} of job {job}"),
            });
        f.write_str(&Vec::from_iter(names).join(", "))?;
        match self.total.saturating_sub(self.newest.len()) {
            0 => Ok(()),
            1 => write!(f, " and 1 other checkpoint"),
            others if self.total == MAX_COUNTED_CHECKPOINTS => {
                write!(f, " and at least {others} other checkpoints")
            }
            others => write!(f, " and {others} other checkpoints"),
        }
    }
}
