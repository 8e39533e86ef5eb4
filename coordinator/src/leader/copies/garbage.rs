//! Finds and deletes checkpoint copies that the replicated state doesn't list: those that arrived
//! after their checkpoint was released (dropped by the job's retention rule), and those on a node
//! that was away when their job ended.

use convoy_common::ids::NodeId;
use convoy_state_machine::Cluster;
use convoy_state_machine::records::Checkpoint;

use super::{CheckpointRef, Copies, CopyOutcome, CopyTask, checkpoint_ref};
use crate::leader::AgentDirective;
use crate::leader::sessions::Sessions;

impl Copies {
    /// Drops the orders of ended sessions, and deletes the copies that the state never recorded
    /// because their checkpoint was no longer retained when they arrived.
    pub(in crate::leader) fn collect_garbage(&mut self, cluster: &Cluster, sessions: &Sessions) {
        self.planner
            .retain(|node, order| sessions.agent_with_session(node, order.session).is_some());
        // The list is moved out and put back, because `send_order` borrows all of `self`. An entry
        // whose deletion is ordered here stays until the agent reports on it.
        let mut untracked = std::mem::take(&mut self.untracked);
        untracked.retain(|(node, target)| !is_recorded(node, target, cluster));
        for (node, target) in &untracked {
            if !must_keep(target, cluster) && self.is_available(node, cluster, sessions) {
                let directive = AgentDirective::DeleteCopy(target.clone());
                self.send_order(node, target.clone(), CopyTask::Delete, directive, sessions);
            }
        }
        self.untracked = untracked;
    }

    /// Marks for deletion the released checkpoints of ended jobs that `node` still holds because it
    /// was away when they ended.
    pub(in crate::leader) fn note_leftovers(&mut self, node: &NodeId, cluster: &Cluster) {
        let ended_jobs = cluster.jobs().filter(|job| job.phase.is_over());
        let released =
            ended_jobs.flat_map(|job| job.released.iter().map(move |record| (job, record)));
        let leftovers = released.filter(|(_, record)| record.holder(node).is_some());
        let leftovers =
            leftovers.map(|(job, record)| (node.clone(), checkpoint_ref(job, record, node)));
        self.untracked.extend(leftovers);
    }

    /// Updates the list of untracked copies from an agent's report. A stored copy is listed until
    /// the state records it. Any other outcome removes the entry.
    pub(super) fn update_untracked(
        &mut self,
        node: &NodeId,
        target: &CheckpointRef,
        outcome: &CopyOutcome,
    ) {
        self.untracked
            .retain(|(holder, record)| holder != node || !record.is_same(target));
        if let CopyOutcome::Stored { .. } = outcome {
            self.untracked.push((node.clone(), target.clone()));
        }
    }
}

impl CheckpointRef {
    fn refers_to(&self, record: &Checkpoint) -> bool {
        (self.key.generation, self.key.step) == (record.key.generation, record.key.step)
    }

    fn is_same(&self, other: &Self) -> bool {
        self.job == other.job
            && (self.key.generation, self.key.step) == (other.key.generation, other.key.step)
    }
}

/// Whether the state lists the node's copy, so that it is deleted the normal way once it is no
/// longer retained.
fn is_recorded(node: &NodeId, target: &CheckpointRef, cluster: &Cluster) -> bool {
    let Some(job) = cluster.job(&target.job) else {
        return false;
    };
    let lists_copy =
        |record: &Checkpoint| target.refers_to(record) && record.holder(node).is_some();
    // Released checkpoints are deleted the normal way only while their job is open.
    job.checkpoints.iter().any(lists_copy)
        || (!job.phase.is_over() && job.released.iter().any(lists_copy))
}

/// Whether the checkpoint must not be deleted. Always true if the job is unknown or belongs to
/// another cluster.
fn must_keep(target: &CheckpointRef, cluster: &Cluster) -> bool {
    let job = cluster.job(&target.job);
    let job = job.filter(|job| job.token() == target.owner.token);
    // After a recovery from a backup, the state doesn't list the checkpoints that the old cluster
    // wrote after the backup was taken. They are unknown, but they are not garbage.
    let first_term = cluster.recovery().map_or(0, |recovery| recovery.first_term);
    job.is_none_or(|job| {
        let is_released = job.released.iter().any(|record| target.refers_to(record));
        let is_unknown = target.key.attempt.term < first_term && !is_released;
        let is_lost = job
            .lost_copies
            .iter()
            .any(|lost| target.refers_to(&lost.checkpoint));
        // A copy that was recorded as lost is kept too, since it may have reappeared.
        is_unknown
            || is_lost
            || job
                .checkpoints
                .iter()
                .any(|record| target.refers_to(record))
    })
}
