//! Second copies of checkpoints that one node alone keeps: without them a job would wait for that node, or lose its state with it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use convoy_common::ids::{JobId, NodeId};

use crate::cluster::Cluster;
use crate::job::Job;
use crate::node::Node;
use crate::records::{Checkpoint, Holder};
use crate::scheduler::{Fit, free_slots, missing_homes};

/// So many nodes that stay keep the newest checkpoint of a job, where there are so many.
const COPIES: usize = 2;

/// A copy of a checkpoint that another node is to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// Of which job.
    pub job: JobId,
    /// What is copied.
    pub checkpoint: Checkpoint,
    /// Who makes it. That node may have it already, in a folder that it shares with others.
    pub to: NodeId,
    /// Who has it and is there; nobody, where the node can only look for it.
    pub from: Vec<Holder>,
}

/// The copy that a job lacks; `may_ask` says of a node whether it could make one. Members on several nodes write their own copies.
#[must_use]
pub fn missing_backup(
    cluster: &Cluster,
    job: &Job,
    may_ask: impl Fn(&NodeId, &Checkpoint) -> bool,
) -> Option<Backup> {
    let mut newest_first = job.checkpoints.iter().rev();
    let newest = newest_first.find(|known| known.manifest_written)?;
    let holders = &newest.holders;
    let node = |holder: &&Holder| cluster.node(&holder.node);
    let stay = holders
        .iter()
        .filter(|holder| node(holder).is_some_and(Node::stays));
    let at_work = job.workers.values().filter(|worker| worker.is_live());
    let at_work: BTreeSet<&NodeId> = at_work.map(|worker| &worker.node).collect();
    let is_homeless = !job.is_resting() && !missing_homes(cluster, job).is_empty();
    let is_safe = stay.count() >= COPIES || at_work.len() >= COPIES;
    if holders.is_empty() || (is_safe && !is_homeless) {
        return None;
    }
    let others = cluster.nodes().filter(|(id, node)| {
        node.stays()
            && job.barred(id).is_none()
            && holders.iter().all(|holder| holder.node != **id)
            && may_ask(id, newest)
    });
    let fit = Fit::new(cluster, job);
    let room = |(id, node): &(&NodeId, &Node)| {
        let free = fit
            .allows(id, node)
            .then(|| free_slots(cluster, id, node).len() / job.spec.slots_per_worker() as usize);
        (at_work.contains(id), free.unwrap_or(0))
    };
    // Where its workers are, or else there is most room, the job goes on soonest.
    let (to, node_to) = others.min_by_key(|other| Reverse(room(other)))?;
    if is_safe && room(&(to, node_to)) == (false, 0) {
        return None;
    }
    let from = holders
        .iter()
        .filter(|holder| holder.manifest_written && node(holder).is_some_and(Node::is_alive));
    Some(Backup {
        job: job.id.clone(),
        checkpoint: newest.clone(),
        to: to.clone(),
        from: from.cloned().collect(),
    })
}
