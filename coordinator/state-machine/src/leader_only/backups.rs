//! Finds under-replicated checkpoints and the nodes that could copy them. A *holder* is a node that
//! has a whole copy of a checkpoint.

use std::collections::BTreeSet;

use convoy_common::ids::NodeId;

use crate::cluster::Cluster;
use crate::job::Job;
use crate::node::Node;
use crate::records::{Checkpoint, Holder};
use crate::retention::{Retention, expired_checkpoints};
use crate::scheduler::{NodeFilter, blocked_restore_nodes, free_slots};

pub use crate::limits::COPIES;

/// If all holders of an idle job's checkpoint are lost, at most this many nodes search for it in a
/// shared folder.
const MAX_SEARCHING_NODES: usize = 8;

/// A checkpoint that needs another copy.
#[derive(Clone, Copy, Debug)]
pub struct Shortfall<'a> {
    cluster: &'a Cluster,
    job: &'a Job,
    /// Always has a manifest and at least one holder.
    pub checkpoint: &'a Checkpoint,
    /// The number of [`healthy_holders`].
    pub copies: usize,
    /// Whether the job must restore from this checkpoint and no holder can take a worker.
    blocks_job: bool,
    /// No node has the checkpoint any more, but the job's bucket may.
    pub is_lost: bool,
}

/// Orders the candidate nodes for a copy; the greatest is the best. The first field prefers a
/// *stable* (not ephemeral) node if no such node has a copy yet. The other fields say how soon the
/// job could resume on the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyRank {
    is_first_stable_holder: bool,
    runs_job: bool,
    fitting_workers: usize,
    accepts_workers: bool,
}

/// The holders whose copy can be relied on: their node is neither lost nor draining, and the copy
/// has its manifest. A copy whose manifest a worker is about to write counts too, but only while
/// all holders are in service.
pub fn healthy_holders<'a>(
    cluster: &'a Cluster,
    job: &'a Job,
    checkpoint: &'a Checkpoint,
) -> impl Iterator<Item = &'a Holder> {
    let is_in_service =
        |holder: &Holder| cluster.node(&holder.node).is_some_and(Node::is_in_service);
    let is_being_written = move |holder: &Holder| {
        job.has_writer_on(&holder.node) && checkpoint.holders.iter().all(is_in_service)
    };
    checkpoint.holders.iter().filter(move |holder| {
        is_in_service(holder) && (holder.manifest_written || is_being_written(holder))
    })
}

/// The checkpoints of a job that need another copy.
#[must_use]
pub fn shortfalls<'a>(cluster: &'a Cluster, job: &'a Job) -> Vec<Shortfall<'a>> {
    // The job is blocked if it must restore a checkpoint, and no holder can take a worker.
    let is_blocked = !is_idle(job) && !blocked_restore_nodes(cluster, job).is_empty();
    let blocking_checkpoint = job
        .restorable_checkpoint(None)
        .filter(|_| is_blocked)
        .map(Checkpoint::id);
    // A checkpoint without holders is in a folder that all nodes share, and needs no copies.
    let tracked = job
        .checkpoints
        .iter()
        .filter(|retained| retained.manifest_written && !retained.holders.is_empty());
    let all = tracked.map(|checkpoint| Shortfall {
        cluster,
        job,
        checkpoint,
        copies: healthy_holders(cluster, job, checkpoint).count(),
        blocks_job: blocking_checkpoint == Some(checkpoint.id()),
        is_lost: false,
    });
    let mut all = Vec::from_iter(all.filter(Shortfall::needs_copy));
    if job.spec.has_bucket() && !job.lost_copies.is_empty() {
        // List the newest first, since the job restores the first checkpoint that becomes available
        // again.
        let lost = job.bucket_checkpoints().into_iter().rev();
        // Of the bucket's checkpoints, keep those that the job knows only as lost.
        let lost = lost.filter(|checkpoint| !job.checkpoints.contains(checkpoint));
        all.extend(lost.map(|checkpoint| Shortfall {
            cluster,
            job,
            checkpoint,
            copies: 0,
            blocks_job: false,
            is_lost: true,
        }));
    }
    all
}

/// Sorts a job's shortfalls, most urgent first:
///
/// 1. the checkpoint that the job is waiting to restore;
/// 2. those with fewer copies;
/// 3. those that will outlive the next checkpoint, in case copying can't keep up.
pub fn sort_by_urgency(job: &Job, shortfalls: &mut [Shortfall<'_>]) {
    if shortfalls.len() > 1
        && let Some(rule) = job.spec.retention()
    {
        // Retaining only the newest checkpoint reveals which ones will soon be deleted.
        let rule = Retention { last: 1, ..rule };
        let expiring = expired_checkpoints(&job.checkpoints, &job.evaluations, rule, []);
        shortfalls.sort_by_key(|shortfall| {
            (
                !shortfall.blocks_job,
                shortfall.copies,
                expiring.contains(&&shortfall.checkpoint.key),
            )
        });
    }
}

impl<'a> Shortfall<'a> {
    fn needs_copy(&self) -> bool {
        // If the two holders share a folder, there is really only one copy, so try a third node. If
        // that shares the folder too, assume that it is on a durable file server and stop.
        let may_be_one_copy =
            self.copies == COPIES && self.holders().any(|holder| holder.is_shared);
        self.copies < COPIES
            || self.blocks_job
            || ((may_be_one_copy || self.is_only_on_ephemeral_nodes())
                && self.candidates().next().is_some())
    }

    /// Whether all healthy copies are on ephemeral nodes. Spot machines are often reclaimed
    /// together, so such copies count for little.
    fn is_only_on_ephemeral_nodes(&self) -> bool {
        self.holders()
            .all(|holder| self.cluster.is_ephemeral_node(&holder.node))
    }

    /// See [`healthy_holders`].
    pub fn holders(&self) -> impl Iterator<Item = &'a Holder> + use<'a> {
        let is_lost = self.is_lost;
        healthy_holders(self.cluster, self.job, self.checkpoint).filter(move |_| !is_lost)
    }

    /// The holders from which the checkpoint can be read now.
    pub fn sources(&self) -> impl Iterator<Item = &'a Holder> {
        self.checkpoint.holders.iter().filter(|holder| {
            !self.is_lost
                && holder.manifest_written
                && self.cluster.node(&holder.node).is_some_and(Node::is_alive)
        })
    }

    /// The nodes that could make the copy.
    pub fn candidates(&self) -> impl Iterator<Item = (&'a NodeId, CopyRank)> {
        let Self { cluster, job, .. } = *self;
        // Prefer a stable node, unless the job waits for the copy: it then needs the copy on a node
        // where it can run.
        let prefers_stable = !self.blocks_job && !self.is_lost && self.is_only_on_ephemeral_nodes();
        // If there are enough copies and only a stable one is missing, ephemeral nodes don't help.
        let may_be_ephemeral = !prefers_stable || self.copies < COPIES;
        let (node_filter, busy) = (NodeFilter::new(cluster, job), job.busy_nodes());
        let others = cluster.nodes().filter(move |(id, node)| {
            node.is_in_service()
                && !node.offer.copies_address.is_empty()
                && !job.is_faulty_node(id)
                && (may_be_ephemeral || !node.is_ephemeral())
                && self.holders().all(|holder| holder.node != **id)
        });
        let ranked = others.map(move |(id, node)| {
            let free = node_filter
                .allows(id, node)
                .then(|| free_slots(cluster, id, node).len());
            let workers = free.unwrap_or(0) / job.spec.slots_per_worker() as usize;
            let rank = CopyRank {
                is_first_stable_holder: prefers_stable && !node.is_ephemeral(),
                runs_job: busy.contains(id),
                fitting_workers: workers,
                accepts_workers: node.accepts_workers(),
            };
            (id, rank)
        });
        // If there are enough copies and the job only needs one that it can restore from, the node
        // must be able to run a worker.
        let must_fit_worker = self.blocks_job && self.copies >= COPIES;
        // If no holder can be read, the nodes can only look for the checkpoint in a shared folder,
        // so a few of them are enough.
        let is_search = is_idle(job) && self.sources().next().is_none();
        ranked
            .filter(move |(_, rank)| !must_fit_worker || rank.runs_job || rank.fitting_workers > 0)
            .take(if is_search {
                MAX_SEARCHING_NODES
            } else {
                usize::MAX
            })
    }
}

fn is_idle(job: &Job) -> bool {
    job.phase.is_over() || job.is_suspended()
}

impl Job {
    /// The nodes of the job's live workers; empty once the job has ended.
    #[must_use]
    pub fn busy_nodes(&self) -> BTreeSet<&NodeId> {
        let live = self.live_entries().filter(|_| !self.phase.is_over());
        live.map(|worker| &worker.node).collect()
    }
}
