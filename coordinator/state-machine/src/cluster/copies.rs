//! Commands that track which nodes (*holders*) have a copy of a checkpoint, for nodes without a
//! shared folder.
//!
//! A checkpoint without holders is taken to be in a folder that all nodes share. Rules that depend
//! on the [`ClusterVersion`] keep their old form too, so that old log entries replay unchanged.

use std::collections::BTreeSet;

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex, WorkerRef};

use super::Cluster;
use super::results::check_step_in_generation;
use crate::command::{AgentRef, CommandResult, CopyLoss, Outcome};
use crate::job::Job;
use crate::records::{Checkpoint, CheckpointKey, CopyReport, Holder, Member};
use crate::rejection::Rejection;
use crate::text::truncate_path;
use crate::version::ClusterVersion;

impl Cluster {
    /// Commits a checkpoint that workers on one or more nodes each wrote in full to their disk.
    /// The copies must be identical. Each node becomes a holder, whose manifest is written later.
    pub(super) fn commit_copies(
        &mut self,
        worker: WorkerRef,
        mut key: CheckpointKey,
        copies: Vec<CopyReport>,
    ) -> CommandResult {
        let fence = key.fence(worker);
        let (job, generation) = self.check_fence(&fence)?;
        // A generation may write a checkpoint at its start step. Every cluster version that accepts
        // this command allows that.
        let allow_start_step = true;
        check_step_in_generation(job, generation, key.step, allow_start_step)?;
        let allows_single = self.version >= ClusterVersion::SINGLE_COPIES;
        let min_copies = if allows_single { 1 } else { 2 };
        let report = check_copies(key.step, &copies, min_copies)?.report.clone();
        let holders: Vec<Holder> = copies
            .into_iter()
            .map(|copy| Holder::pending(copy.node, copy.folder))
            .collect();
        // Each copy has its own folder, but the key can store only one, so use the first.
        if let Some(first) = holders.first() {
            key.folder.clone_from(&first.folder);
        }
        self.add_checkpoint(
            &fence.worker.job,
            Checkpoint {
                key,
                slices: vec![report.slice],
                weights_sha256: report.weights_sha256,
                manifest_written: false,
                holders,
            },
        )
    }

    /// Records that a node copied the checkpoint, or found it in a shared folder.
    pub(super) fn on_copy_stored(
        &mut self,
        agent: AgentRef,
        id: &JobId,
        (generation, step): (Generation, StepIndex),
        folder: String,
        is_shared: bool,
    ) -> CommandResult {
        self.current_agent(&agent)?;
        let checkpoint = self
            .require_job(id)?
            .checkpoints
            .iter()
            .find(|checkpoint| checkpoint.id() == (generation, step));
        let is_ignored = |checkpoint: &Checkpoint| {
            let has_no_holders = checkpoint.holders.is_empty();
            if self.version >= ClusterVersion::COPY_VERIFICATION {
                // A checkpoint without holders is in a shared folder, so it gains a first holder
                // only if that node found it there.
                has_no_holders && !is_shared
            } else {
                // Earlier versions ignore the report if the checkpoint has no holders, or if this
                // node already is one.
                has_no_holders || checkpoint.holder(&agent.node).is_some()
            }
        };
        if checkpoint.is_some_and(is_ignored) {
            return Ok(Outcome::Unchanged);
        }
        let holder = Holder {
            is_shared,
            ..Holder::complete(agent.node, truncate_path(folder))
        };
        if self.job_mut(id)?.add_copy((generation, step), holder) {
            Ok(Outcome::Done)
        } else {
            Ok(Outcome::Unchanged)
        }
    }

    /// Records that a node's copy is missing or damaged. Does nothing if no such copy is known.
    pub(super) fn on_copy_lost(&mut self, loss: &CopyLoss) -> CommandResult {
        let is_target = |checkpoint: &Checkpoint| {
            checkpoint.id() == (loss.generation, loss.step) && checkpoint.is_readable_on(&loss.node)
        };
        let Some(index) = self
            .require_job(&loss.job)?
            .checkpoints
            .iter()
            .position(is_target)
        else {
            return Ok(Outcome::Unchanged);
        };
        self.job_mut(&loss.job)?
            .mark_copy_lost(index, &loss.node, &loss.reason);
        Ok(Outcome::Done)
    }

    /// The holder of a checkpoint whose writers all run on one node. `None` if they run on several
    /// nodes (which then share a folder), or if the cluster or the node's agent is too old to copy
    /// checkpoints.
    pub(super) fn sole_holder(
        &self,
        job: &Job,
        members: &[Member],
        folder: &str,
    ) -> Option<Holder> {
        if self.version < ClusterVersion::CHECKPOINT_COPIES {
            return None;
        }
        let nodes = members
            .iter()
            .filter_map(|member| job.node_of(&member.worker));
        let nodes: BTreeSet<&NodeId> = nodes.collect();
        if nodes.len() != 1 {
            return None;
        }
        let node: &NodeId = nodes.first().copied()?;
        let can_copy = !self.nodes.get(node)?.offer.copies_address.is_empty();
        can_copy.then(|| Holder::pending(node.clone(), folder.to_owned()))
    }
}

/// Checks that there are enough copies, identical and on distinct nodes. Returns the first.
fn check_copies(
    step: StepIndex,
    copies: &[CopyReport],
    min_copies: usize,
) -> Result<&CopyReport, Rejection> {
    let nodes: BTreeSet<&NodeId> = copies.iter().map(|copy| &copy.node).collect();
    let are_on_distinct_nodes = nodes.len() >= min_copies && nodes.len() == copies.len();
    let all_match = |first: &CopyReport| copies.iter().all(|copy| copy.report == first.report);
    copies
        .first()
        .filter(|first| are_on_distinct_nodes && all_match(first))
        .ok_or_else(|| Rejection::CopiesDiffer {
            step,
            nodes: copies.iter().map(|copy| copy.node.clone()).collect(),
        })
}
