//! Gives the loss files and output files of an ended job a second copy, as its checkpoints have
//! one. The copy is made as in a drain, once the job has left the node and its files no longer
//! change.

use std::collections::BTreeSet;

use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::RepairSubject;
use convoy_state_machine::job::Job;

use super::evacuation::busy_jobs;
use super::{Inputs, Round};

/// A round looks for no further copies once it has found this many, so that a backlog of old jobs
/// doesn't slow it.
const MAX_DUE_COPIES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct SecondCopies {
    /// The jobs that are open, or may still lack a copy. `None` stands for all jobs.
    watched: Option<BTreeSet<JobId>>,
    /// The copies that can be made now.
    due: BTreeSet<RepairSubject>,
}

impl SecondCopies {
    /// Call when a node has changed, since it may have held copies, or may now take some.
    pub(super) fn check_all_jobs(&mut self) {
        self.watched = None;
    }

    pub(super) fn is_due(&self, subject: &RepairSubject) -> bool {
        self.due.contains(subject)
    }
}

impl Inputs {
    pub(super) fn find_second_copies(&mut self, round: Round<'_>) {
        let cluster = round.cluster;
        self.second_copies.due.clear();
        // A receiver makes one copy at a time, and those of a drain are more urgent.
        let is_draining = self.evacuations.keys().any(|node| self.is_evacuating(node));
        if is_draining || self.stores.len() < 2 {
            return self.second_copies.check_all_jobs();
        }
        let all_jobs = || cluster.jobs().map(|job| job.id.clone()).collect();
        let mut watched = self.second_copies.watched.take().unwrap_or_else(all_jobs);
        watched.extend(cluster.open_jobs().map(|job| job.id.clone()));
        let mut due = BTreeSet::new();
        watched.retain(|id| {
            let Some(job) = cluster.job(id) else {
                return false;
            };
            if !job.phase.is_over() || due.len() >= MAX_DUE_COPIES {
                return true;
            }
            let nodes = self.nodes_with_only_copy(job, round);
            for &node in nodes
                .iter()
                .filter(|node| !busy_jobs(node, cluster).contains(id))
            {
                let subject = RepairSubject::JobFiles {
                    job: id.clone(),
                    node: node.clone(),
                };
                let planner = &self.repairs.planner;
                // A copy that keeps failing must not hold up the others.
                if planner.is_running(&subject) || !planner.has_failed(&subject, round.now) {
                    due.insert(subject);
                }
            }
            !nodes.is_empty()
        });
        self.second_copies = SecondCopies {
            watched: Some(watched),
            due,
        };
    }

    /// The nodes that can send files of the job which no other node has.
    fn nodes_with_only_copy<'a>(&self, job: &'a Job, round: Round<'_>) -> BTreeSet<&'a NodeId> {
        // A command has no checkpoints that its files could follow.
        if job.is_command() || job.removed.is_some() || job.has_shared_folder() {
            return BTreeSet::new();
        }
        let mut nodes =
            BTreeSet::from_iter(job.generations.iter().flat_map(|record| &record.nodes));
        // A copy that no node can receive would take the place of one that can be made.
        let has_receiver = |node: &NodeId| {
            let mut others = self.stores.keys().filter(|other| *other != node);
            others.any(|other| !round.cluster.is_ephemeral_node(other))
        };
        nodes.retain(|node| {
            has_receiver(node)
                && self.is_staying(node, round.cluster, round.sessions)
                && !job.has_second_copy(node, round.cluster)
        });
        nodes
    }

    pub(super) fn plan_second_copies(&mut self, round: Round<'_>) {
        // `repairs` is moved out so that it can be changed while `self` is borrowed.
        let mut repairs = std::mem::take(&mut self.repairs);
        for subject in &self.second_copies.due {
            if let RepairSubject::JobFiles { job, node } = subject
                && let Some(job) = round.cluster.job(job)
            {
                // Nobody waits for this copy, so the reason why none can be made is of no use.
                let _ = self.assign_files(&mut repairs, job, node, true, round);
            }
        }
        self.repairs = repairs;
    }
}
