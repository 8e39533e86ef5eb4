//! Has agents delete *abandoned* slices: the parts of checkpoints that were never committed. The
//! leader may never have heard of them, so agents search for them whenever a job has a new complete
//! checkpoint. Nothing waits for that, and agents don't report on it.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, NodeId, StepIndex};
use convoy_state_machine::Cluster;
use convoy_state_machine::job::Job;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::time::MonotonicTime;

use super::{CheckpointRef, checkpoint_ref};
use crate::leader::AgentDirective;
use crate::leader::sessions::Sessions;

/// An agent gets at most one order in this time, because its directive queue is short.
const ORDER_INTERVAL_MS: u64 = 100;

/// An order to delete the slices that precede `complete` and belong to no committed checkpoint.
#[derive(Clone, Debug)]
pub(crate) struct DeleteAbandonedSlices {
    pub(crate) complete: CheckpointRef,
    /// The step of each checkpoint in the state, with the file name of one of its slices.
    pub(crate) committed: Vec<(StepIndex, String)>,
}

#[derive(Debug, Default)]
pub(in crate::leader) struct AbandonedSlices {
    /// For the number of each open job, the checkpoint that caused its last orders.
    handled: BTreeMap<u64, (Generation, StepIndex)>,
    /// The numbers of the jobs for which each node is to get an order, once its agent is connected.
    pending: BTreeMap<NodeId, BTreeSet<u64>>,
    next_orders_at: MonotonicTime,
}

impl AbandonedSlices {
    /// Queues orders for the nodes that have run the job, if it has a new complete checkpoint.
    pub(super) fn on_job_changed(&mut self, job: &Job) {
        if job.phase.is_over() {
            self.handled.remove(&job.number);
            return;
        }
        let Some(complete) = newest_complete(job) else {
            return;
        };
        let previous = self.handled.insert(job.number, complete.id());
        if previous == Some(complete.id()) {
            return;
        }
        let generation = complete.key.generation;
        let is_same_group = previous.is_some_and(|(previous, _)| previous == generation);
        let mut nodes = BTreeSet::new();
        for record in &job.generations {
            if !complete.holders.is_empty() || !is_same_group {
                nodes.extend(&record.nodes);
            } else if record.number == generation {
                // The folder is shared, so one node can clean it for all.
                nodes.extend(record.nodes.first());
            }
        }
        for node in nodes {
            let jobs = self.pending.entry(node.clone()).or_default();
            jobs.insert(job.number);
        }
    }

    /// Sends the next order to each connected agent that has one pending.
    pub(in crate::leader) fn send_orders(
        &mut self,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        if now < self.next_orders_at {
            return;
        }
        self.pending
            .retain(|node, jobs| !jobs.is_empty() && cluster.node(node).is_some());
        for (node, jobs) in &mut self.pending {
            let Some(agent) = sessions.agent(node) else {
                continue;
            };
            let job = jobs.pop_first().and_then(|job| cluster.job_by_number(job));
            if let Some(order) = job.and_then(|job| order_for(job, node)) {
                // If the agent misses the order, the job's next checkpoint brings another.
                let directive = AgentDirective::DeleteAbandonedSlices(Box::new(order));
                let _ = agent.outbound.send(directive);
                self.next_orders_at = now.plus_ms(ORDER_INTERVAL_MS);
            }
        }
    }
}

/// The newest checkpoint with a manifest, unless another job or a lost cluster wrote it. The
/// attempt of such a checkpoint says nothing about this job's attempts.
fn newest_complete(job: &Job) -> Option<&Checkpoint> {
    let mut checkpoints = job.checkpoints.iter();
    let newest = checkpoints.rfind(|checkpoint| checkpoint.manifest_written)?;
    let writers = (newest.key.generation, newest.key.attempt);
    let mut generations = job.generations.iter().rev();
    let is_own = generations.any(|record| (record.number, record.attempt) == writers);
    is_own.then_some(newest)
}

fn order_for(job: &Job, node: &NodeId) -> Option<DeleteAbandonedSlices> {
    let complete = checkpoint_ref(job, newest_complete(job)?, node);
    // A released checkpoint may still be read, and a lost one may reappear.
    let lost = job.lost_copies.iter().map(|lost| &lost.checkpoint);
    let mut committed = Vec::new();
    for checkpoint in job.checkpoints.iter().chain(&job.released).chain(lost) {
        let first = checkpoint.slices.first();
        committed.extend(first.map(|slice| (checkpoint.key.step, slice.file.clone())));
    }
    Some(DeleteAbandonedSlices {
        complete,
        committed,
    })
}
