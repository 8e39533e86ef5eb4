//! Orders another node to copy a job's files (its recorded losses and its output files) from a
//! node, and turns the receiver's report into a command that records the copy.

use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::{CopiedJobFiles, JobFilesOrder, Repair, RepairSubject};
use convoy_state_machine::job::{FileCopy, Job};
use convoy_state_machine::node::Node;
use convoy_state_machine::{Cluster, Command};

use super::repair::Repairs;
use super::{Inputs, Round, source};

impl Inputs {
    /// Orders a copy of the job's files on `node`, and returns the reason if none can be made. As
    /// the receiver, prefers a stable (non-ephemeral) node, and then one that already has files or
    /// checkpoints of the job.
    pub(super) fn assign_files(
        &self,
        repairs: &mut Repairs,
        job: &Job,
        node: &NodeId,
        may_begin: bool,
        round: Round<'_>,
    ) -> Option<String> {
        let source = source(node, round.sessions).filter(|_| self.has_store(node));
        let Some(source) = source else {
            return Some(self.why_unavailable(node, round).to_owned());
        };
        let is_staying = |other: &&NodeId| self.is_staying(other, round.cluster, round.sessions);
        // A second copy on an ephemeral node would only add to what must be saved when that leaves.
        let is_drain = round.cluster.node(node).is_some_and(Node::needs_evacuation);
        let may_receive = |other: &&NodeId| {
            *other != node && (is_drain || !round.cluster.is_ephemeral_node(other))
        };
        let others = || self.stores.keys().filter(may_receive);
        let staying = || others().filter(is_staying);
        let has_checkpoint = |other: &NodeId| {
            let mut checkpoints = job.checkpoints.iter();
            checkpoints.any(|checkpoint| checkpoint.holder(other).is_some())
        };
        let rank = |other: &NodeId| {
            let is_stable = !round.cluster.is_ephemeral_node(other);
            (
                is_stable,
                job.holds_file_copies(other),
                has_checkpoint(other),
            )
        };
        let candidates = || staying().map(|other| (other, rank(other)));
        let subject = RepairSubject::JobFiles {
            job: job.id.clone(),
            node: node.clone(),
        };
        let ready = candidates().filter(|(other, _)| self.accepts_repair(other));
        if may_begin && let Some(receiver) = repairs.planner.choose(&subject, ready, round.now) {
            tracing::info!(node = %receiver, ?subject, "asking a node to make a copy of a job's files");
            let order = JobFilesOrder {
                id: repairs.next_order_id(round.now),
                spec_json: Arc::clone(job.spec.json()),
                owner: job.owner_on(receiver),
                is_confined: job.is_confined(),
                allows_omissions: round.cluster.node(node).is_some_and(is_disk_going_away),
            };
            let repair = Repair {
                subject: subject.clone(),
                sources: vec![source],
                job_files: Some(Box::new(order)),
            };
            repairs.planner.start(receiver, subject.clone(), repair);
        }
        repairs.obstacle(&subject, candidates())
    }

    /// Explains to the user why files can't be copied from `node`.
    pub(super) fn why_unavailable(&self, node: &NodeId, round: Round<'_>) -> &'static str {
        match round.sessions.agent(node) {
            None => "its agent is not connected",
            Some(agent) if agent.offer.copies_address.is_empty() => {
                "its agent can't listen on its copy_port"
            }
            Some(_) if self.has_store(node) => {
                "the node stores more uploaded files than its agent can report"
            }
            Some(_) => "its agent has not reported its files yet",
        }
    }

    /// The command that records a copy, if `copied` completes the current order of `receiver`.
    pub(super) fn files_copied_command(
        &self,
        receiver: &NodeId,
        copied: &CopiedJobFiles,
        cluster: &Cluster,
    ) -> Option<Command> {
        let repair = self.repairs.planner.order(receiver)?;
        let RepairSubject::JobFiles { job, node } = &repair.subject else {
            return None;
        };
        let copy = FileCopy {
            source: node.clone(),
            generation: cluster.job(job)?.file_generation(),
            // There is no holder if the drained node turned out to have no files of the job.
            holder: copied.has_files.then(|| receiver.clone()),
            output_folder: copied.output_folder.clone(),
            is_second: !cluster.node(node).is_some_and(Node::needs_evacuation),
        };
        let job = job.clone();
        let is_current = repair.job_files.as_ref()?.id == copied.order_id;
        is_current.then_some(Command::FilesCopied { job, copy })
    }

    /// Forgets an order that is complete. A drain that began now would wait for it for ever.
    pub(super) fn end_files_order(&mut self, job: &JobId, node: &NodeId) {
        let subject = RepairSubject::JobFiles {
            job: job.clone(),
            node: node.clone(),
        };
        let planner = &mut self.repairs.planner;
        planner.retain(|_, repair| repair.subject != subject);
    }
}

pub(super) fn is_disk_going_away(node: &Node) -> bool {
    node.is_ephemeral() && node.leaving.is_some()
}
