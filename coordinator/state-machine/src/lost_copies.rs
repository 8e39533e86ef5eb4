//! Copies of checkpoints that are missing or damaged, or whose node was forgotten.
//!
//! **Invariant:** a checkpoint leaves [`Job::checkpoints`] with its last copy, but its record stays
//! here. The disk may only be unmounted, and the checkpoint is listed again once a copy is found.

use std::collections::BTreeMap;
use std::fmt;

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex};
use serde::{Deserialize, Serialize};

use crate::backups::COPIES;
use crate::job::Job;
use crate::limits::{MAX_CHECKPOINTS, MAX_EVENT_BYTES};
use crate::records::{Checkpoint, Holder};
use crate::text::cut;

/// Jobs that a message names; the others are counted.
const MAX_LISTED_JOBS: usize = 8;

/// Checkpoints that a warning counts, so that a list of nodes does not go through all jobs.
pub const MAX_COUNTED_CHECKPOINTS: usize = 500;

/// A copy that a node no longer has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostCopy {
    /// With that node as its only holder.
    pub checkpoint: Checkpoint,
    /// What was wrong with the copy.
    pub reason: String,
}

impl Job {
    /// The checkpoints of which no copy is left, each with a sentence that names its nodes.
    #[must_use]
    pub fn lost_checkpoints(&self) -> BTreeMap<StepIndex, String> {
        let mut sentences = BTreeMap::new();
        for LostCopy { checkpoint, reason } in &self.lost_copies {
            let step = checkpoint.key.step;
            let is_kept = self.checkpoints.iter().any(|kept| kept.key.step == step);
            let Some(Holder { node, .. }) = checkpoint.holders.first().filter(|_| !is_kept) else {
                continue;
            };
            let cause = format!("with node {node} ({reason})");
            let noun = checkpoint.noun();
            sentences
                .entry(step)
                .and_modify(|sentence| *sentence = format!("{sentence} and {cause}"))
                .or_insert_with(|| format!("the {noun} of step {step} was lost {cause}"));
        }
        sentences
    }

    /// Whether it had checkpoints, and could now only start again from its first step.
    #[must_use]
    pub fn has_lost_state(&self) -> bool {
        let newest_lost = self.lost_copies.last().map(|lost| lost.checkpoint.key.step);
        newest_lost > Some(StepIndex(0))
            && self.checkpoint_by(None).is_none()
            && !self.keepers().any(|member| self.is_live(&member.worker))
    }

    /// Stops counting `node` as a holder of the checkpoint at `index`.
    pub(crate) fn lose_copy(&mut self, index: usize, node: &NodeId, reason: &str) {
        let kept = &mut self.checkpoints[index];
        let holder = kept.holder(node).cloned().unwrap_or_else(|| Holder {
            node: node.clone(),
            folder: kept.key.folder.clone(),
            manifest_written: true,
            is_shared: false,
        });
        kept.holders.retain(|other| other.node != *node);
        if let Some(first) = kept.holders.first_mut() {
            // A folder is listed with the first of the nodes that share it.
            first.is_shared = false;
        }
        let checkpoint = Checkpoint {
            holders: vec![holder],
            ..kept.clone()
        };
        if kept.holders.is_empty() {
            self.checkpoints.remove(index);
        }
        if checkpoint.manifest_written {
            let reason = cut(reason.to_owned(), MAX_EVENT_BYTES);
            self.lost_copies.push(LostCopy { checkpoint, reason });
            self.lost_copies
                .sort_by_key(|lost| lost.checkpoint.key.step);
        }
        if self.lost_copies.len() > COPIES * MAX_CHECKPOINTS {
            self.lost_copies.remove(0);
        }
    }

    /// Records a copy, also of a checkpoint that was lost. Returns whether anything changed.
    pub(crate) fn add_copy(&mut self, id: (Generation, StepIndex), mut holder: Holder) -> bool {
        let (node, (_, step)) = (holder.node.clone(), id);
        // An agent takes any copy that it did not just make for one in a shared folder.
        let lost = self.lost_copies.iter().map(|lost| &lost.checkpoint);
        let mut records = self
            .checkpoints
            .iter()
            .chain(lost)
            .filter(|known| known.id() == id);
        holder.is_shared &= records
            .find_map(|known| known.holder(&node))
            .is_none_or(|before| before.is_shared);
        let mut copies = 1;
        if let Some(kept) = self
            .checkpoints
            .iter_mut()
            .find(|kept| kept.key.step == step)
        {
            let is_recorded = kept
                .holder(&node)
                .is_some_and(|known| known.manifest_written);
            if kept.id() != id || is_recorded {
                return false;
            }
            kept.holders.retain(|known| known.node != node);
            holder.is_shared &= !kept.holders.is_empty();
            kept.holders.push(holder);
            copies = kept.holders.len();
        } else if let Some(lost) = self
            .lost_copies
            .iter()
            .find(|lost| lost.checkpoint.id() == id)
        {
            let holders = vec![holder];
            self.list_checkpoint(
                Checkpoint {
                    holders,
                    ..lost.checkpoint.clone()
                },
                true,
            );
        } else {
            return false;
        }
        self.lost_copies.retain(|LostCopy { checkpoint, .. }| {
            checkpoint.id() != id || (copies < COPIES && checkpoint.holder(&node).is_none())
        });
        true
    }

    /// Ends the search for the copies of these steps. Returns them, as damaged files may be left.
    pub(crate) fn abandon_lost(&mut self, matches: impl Fn(StepIndex) -> bool) -> Vec<Checkpoint> {
        let abandoned = self
            .lost_copies
            .extract_if(.., |lost| matches(lost.checkpoint.key.step));
        abandoned.map(|lost| lost.checkpoint).collect()
    }
}

/// Checkpoints of any number of jobs, for a message of bounded length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointList {
    /// The newest one of each job: its step, and whether it is final.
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

    /// Whether nothing was added.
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
