//! Chooses the slots in which a job's lost workers are restarted.

use std::collections::BTreeSet;

use convoy_common::ids::{NodeId, SlotIndex, WorkerId};

use super::Plan;
use super::fit::NodeFilter;
use super::reserved::{NodeSlot, Reservations};
use super::restore_nodes::required_nodes;
use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::node::Node;

impl Plan {
    /// Chooses slots for as many as possible of the workers whose restart `is_due`. If the job has
    /// not trained yet, either all of these workers go to nodes that were not tried yet, or none is
    /// placed.
    ///
    /// The plan must have been computed from `cluster`.
    #[must_use]
    pub fn replacements(
        &self,
        cluster: &Cluster,
        job: &Job,
        is_due: impl Fn(WorkerId) -> bool,
        is_tried: impl Fn(&NodeId) -> bool,
    ) -> Vec<(WorkerId, NodeId, SlotIndex)> {
        let due = job
            .current_workers()
            .map(|(id, _)| *id)
            .filter(|id| is_due(*id));
        if job.phase == JobPhase::Forming {
            return self.place_on_untried_nodes(cluster, job, &Vec::from_iter(due), is_tried);
        }
        let is_gone = |id: &WorkerId| {
            let worker = &job.workers[id];
            // Wait for the old process to exit, unless its node is lost.
            let is_node_alive = || cluster.node(&worker.node).is_some_and(Node::is_alive);
            !(worker.is_live() || (worker.holds_slot() && is_node_alive()))
        };
        let due: Vec<WorkerId> = due.filter(is_gone).collect();
        let is_resized = self.has_command_for(job);
        if due.is_empty() || job.paused.is_some() || self.reserved.is_starved(job) || is_resized {
            return Vec::new();
        }
        let mut free = replacement_slots(cluster, job, &self.reserved);
        // Avoid slow nodes, unless the job needs a node with its checkpoint, or a start has failed:
        // a slow node may then be the only one that works.
        let has_failed = due.iter().any(|id| job.failed_starts_after(*id) > 0);
        if !has_failed && required_nodes(job).is_empty() {
            // Drop the slots of slow nodes, but keep enough slots for all workers that are due.
            let mut surplus = free.len().saturating_sub(due.len());
            free.retain(|(node, _)| {
                let is_avoided = surplus > 0 && cluster.is_slow_for(node, job);
                surplus -= usize::from(is_avoided);
                !is_avoided
            });
        }
        place_restarts(job, &due, free, is_tried)
    }

    fn place_on_untried_nodes(
        &self,
        cluster: &Cluster,
        job: &Job,
        workers: &[WorkerId],
        is_tried: impl Fn(&NodeId) -> bool,
    ) -> Vec<(WorkerId, NodeId, SlotIndex)> {
        let is_available =
            |node_slot: NodeSlot<'_>| !is_tried(node_slot.0) && !self.reserved.is_firm(node_slot);
        let placements = workers
            .iter()
            .zip(NodeFilter::new(cluster, job).available_slots(is_available));
        let mut placements =
            Vec::from_iter(placements.map(|(worker, (node, slot))| (*worker, node.clone(), slot)));
        if placements.len() < workers.len() {
            placements.clear();
        }
        placements
    }
}

/// Gives each worker the first of these that is free:
///
/// 1. for the first worker, a slot on a node with the checkpoint, if the job needs one;
/// 2. after a failed start, a different slot, preferably on an untried node;
/// 3. its previous slot;
/// 4. a slot on a node with other workers of the job, or else any slot.
fn place_restarts<'a>(
    job: &'a Job,
    workers: &[WorkerId],
    mut free: BTreeSet<NodeSlot<'a>>,
    is_tried: impl Fn(&NodeId) -> bool,
) -> Vec<(WorkerId, NodeId, SlotIndex)> {
    let restore_nodes = required_nodes(job);
    let mut restore_slot = free
        .iter()
        .find(|(node, _)| restore_nodes.contains(node))
        .copied();
    if restore_slot.is_none() && !restore_nodes.is_empty() {
        return Vec::new();
    }
    let mut in_use: BTreeSet<&NodeId> = job.live_entries().map(|worker| &worker.node).collect();
    let mut untried = free.clone();
    untried.retain(|(node, _)| !is_tried(node));
    let mut placements = Vec::new();
    for id in workers {
        let assigned = &job.workers[id];
        let previous_slot = free.get(&(&assigned.node, assigned.slot)).copied();
        // After a failed start, the slot's device may be faulty.
        let elsewhere = if job.failed_starts_after(*id) > 0 {
            let mut others = untried.iter().chain(&free).copied();
            others.find(|node_slot| Some(*node_slot) != previous_slot)
        } else {
            None
        };
        let near_other_workers = || {
            // Drop full nodes, so that each is searched only once.
            while let Some(node) = in_use.pop_first() {
                let next = free.range((node, SlotIndex(0))..).next();
                if next.is_some_and(|(other, _)| *other == node) {
                    return next.copied();
                }
            }
            free.first().copied()
        };
        let node_slot = restore_slot.take().or(elsewhere);
        let Some(node_slot) = node_slot.or(previous_slot).or_else(near_other_workers) else {
            break;
        };
        free.remove(&node_slot);
        untried.remove(&node_slot);
        in_use.insert(node_slot.0);
        placements.push((*id, node_slot.0.clone(), node_slot.1));
    }
    placements
}

/// The free slots that a running job's lost workers may use, one per worker that fits.
pub(super) fn replacement_slots<'a>(
    cluster: &'a Cluster,
    job: &'a Job,
    reservations: &Reservations,
) -> BTreeSet<NodeSlot<'a>> {
    let slots = NodeFilter::new(cluster, job)
        .available_slots(|node_slot| !reservations.is_for_another(node_slot, job));
    slots.into_iter().collect()
}

/// How many more workers of the job could be given a slot now.
#[must_use]
pub fn replacement_slot_count(cluster: &Cluster, job: &Job) -> usize {
    let reservations = Reservations::new(cluster);
    match reservations.is_starved(job) {
        true => 0,
        false => replacement_slots(cluster, job, &reservations).len(),
    }
}
