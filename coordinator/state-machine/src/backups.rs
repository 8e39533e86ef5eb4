//! Which checkpoints lack a copy, and which nodes could make one.

use std::collections::BTreeSet;

use convoy_common::ids::NodeId;

use crate::cluster::Cluster;
use crate::job::Job;
use crate::node::Node;
use crate::records::{Checkpoint, Holder};
use crate::retention::{Retention, superfluous};
use crate::scheduler::{Fit, free_slots, missing_homes};

/// Every kept checkpoint is on this many nodes that are neither lost nor draining.
pub const COPIES: usize = 2;

/// Nodes that look for an idle job's checkpoint in a shared folder while all its holders are lost.
const MAX_SEARCHING_NODES: usize = 8;

/// A checkpoint that another node should have too.
#[derive(Clone, Copy, Debug)]
pub struct Shortfall<'a> {
    cluster: &'a Cluster,
    job: &'a Job,
    /// One with a manifest and holders.
    pub checkpoint: &'a Checkpoint,
    /// See [`staying_holders`].
    pub copies: usize,
    /// Whether the job is to continue from it, and no holder can take a worker.
    blocks_job: bool,
}

/// The holders that are neither lost nor draining, and have the manifest. One whose worker is about
/// to write that counts too, unless another holder is lost or draining.
pub fn staying_holders<'a>(
    cluster: &'a Cluster,
    job: &'a Job,
    checkpoint: &'a Checkpoint,
) -> impl Iterator<Item = &'a Holder> {
    let stays = |holder: &Holder| cluster.node(&holder.node).is_some_and(Node::stays);
    let is_being_written = move |holder: &Holder| {
        job.has_writer_on(&holder.node) && checkpoint.holders.iter().all(stays)
    };
    checkpoint.holders.iter().filter(move |holder| {
        stays(holder) && (holder.manifest_written || is_being_written(holder))
    })
}

/// The checkpoints of a job that need another copy.
#[must_use]
pub fn shortfalls<'a>(cluster: &'a Cluster, job: &'a Job) -> Vec<Shortfall<'a>> {
    let is_blocked = !is_idle(job) && !missing_homes(cluster, job).is_empty();
    let awaited = job
        .checkpoint_by(None)
        .filter(|_| is_blocked)
        .map(Checkpoint::id);
    let tracked = job
        .checkpoints
        .iter()
        .filter(|kept| kept.manifest_written && !kept.holders.is_empty());
    let all = tracked.map(|checkpoint| Shortfall {
        cluster,
        job,
        checkpoint,
        copies: staying_holders(cluster, job, checkpoint).count(),
        blocks_job: awaited == Some(checkpoint.id()),
    });
    all.filter(Shortfall::needs_copy).collect()
}

/// Puts the most urgent of a job's shortfalls first.
pub fn sort_by_urgency(job: &Job, found: &mut [Shortfall<'_>]) {
    if let Some(rule) = job.spec.retention().filter(|_| found.len() > 1) {
        // Where checkpoints come faster than copies, those that will soon be deleted go without.
        let rule = Retention { last: 1, ..rule };
        let expiring = superfluous(&job.checkpoints, &job.evaluations, rule, []);
        found.sort_by_key(|one| {
            (
                !one.blocks_job,
                one.copies,
                expiring.contains(&&one.checkpoint.key),
            )
        });
    }
}

impl<'a> Shortfall<'a> {
    fn needs_copy(&self) -> bool {
        // Two nodes with one folder have one copy, so a third is asked. If that shares the folder
        // too, it is on a file server, which has to keep it safe.
        let may_be_single = self.copies == COPIES && self.holders().any(|holder| holder.is_shared);
        self.copies < COPIES
            || self.blocks_job
            || (may_be_single && self.candidates().next().is_some())
    }

    /// See [`staying_holders`].
    pub fn holders(&self) -> impl Iterator<Item = &'a Holder> + use<'a> {
        staying_holders(self.cluster, self.job, self.checkpoint)
    }

    /// The holders from which it can be read now.
    pub fn sources(&self) -> impl Iterator<Item = &'a Holder> {
        self.checkpoint.holders.iter().filter(|holder| {
            holder.manifest_written && self.cluster.node(&holder.node).is_some_and(Node::is_alive)
        })
    }

    /// The nodes that could make the copy, each with a rank. The highest is where the job would
    /// continue soonest: where its workers are, or else where most of them fit.
    pub fn candidates(&self) -> impl Iterator<Item = (&'a NodeId, (bool, usize, bool))> {
        let Self { cluster, job, .. } = *self;
        let (fit, busy) = (Fit::new(cluster, job), job.busy_nodes());
        let others = cluster.nodes().filter(move |(id, node)| {
            node.stays()
                && !node.offer.copies_address.is_empty()
                && job.barred(id).is_none_or(|bar| bar.numerics.is_some())
                && self.holders().all(|holder| holder.node != **id)
        });
        let ranked = others.map(move |(id, node)| {
            let free = fit
                .allows(id, node)
                .then(|| free_slots(cluster, id, node).len());
            let workers = free.unwrap_or(0) / job.spec.slots_per_worker() as usize;
            (id, (busy.contains(id), workers, node.takes_workers()))
        });
        let is_only_for_workers = self.blocks_job && self.copies >= COPIES;
        let is_search = is_idle(job) && self.sources().next().is_none();
        ranked
            .filter(move |(_, (is_busy, workers, _))| {
                !is_only_for_workers || *is_busy || *workers > 0
            })
            .take(if is_search {
                MAX_SEARCHING_NODES
            } else {
                usize::MAX
            })
    }
}

fn is_idle(job: &Job) -> bool {
    job.phase.is_over() || job.is_resting()
}

impl Job {
    /// The nodes of its live workers; none once it is over.
    #[must_use]
    pub fn busy_nodes(&self) -> BTreeSet<&NodeId> {
        let live = self
            .workers
            .values()
            .filter(|worker| worker.is_live() && !self.phase.is_over());
        live.map(|worker| &worker.node).collect()
    }
}
