//! Reserves free slots for the replacements of lost workers, so that no other job takes them
//! meanwhile. A worker gets its previous slot if that is usable, otherwise any other. If the job's
//! checkpoint is only on certain nodes (its *restore nodes*), one worker must be placed on one of
//! them.
//!
//! **Invariant:** every reservation is usable. A job that can't continue with the free slots
//! reserves and takes none, so that two jobs never deadlock on each other's slots.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Incarnation, JobId, NodeId, SlotIndex};

use super::fit::{NodeFilter, free_slots};
use super::restore_nodes::required_nodes;
use crate::cluster::Cluster;
use crate::job::Job;
use crate::starts::MAX_FAILED_STARTS;

pub(super) type NodeSlot<'a> = (&'a NodeId, SlotIndex);

#[derive(Clone, Debug, Default)]
pub(super) struct Reservations {
    slots: BTreeMap<NodeId, BTreeMap<SlotIndex, Owner>>,
    /// Jobs that lost workers and can't continue with the free slots.
    starved: BTreeSet<JobId>,
}

/// The job for which a slot is reserved.
#[derive(Clone, Debug)]
struct Owner {
    job: JobId,
    /// Whether waiting jobs must leave the slot alone. False for a worker that keeps failing to
    /// start.
    is_firm: bool,
}

impl Reservations {
    pub(super) fn new<'a>(cluster: &'a Cluster) -> Self {
        let draining = cluster
            .nodes()
            .filter(|(_, node)| node.drain_reason().is_some());
        let draining = BTreeSet::from_iter(draining.map(|(id, _)| id));
        let jobs = cluster.started_jobs();
        let mut jobs: Vec<RecoveringJob<'a>> = jobs
            .filter_map(|job| RecoveringJob::new(cluster, job, &draining))
            .collect();
        let mut reservations = Self::default();
        if jobs.is_empty() {
            return reservations;
        }
        let nodes = cluster.nodes().filter(|(_, node)| node.accepts_workers());
        let free = nodes.flat_map(|(id, node)| {
            let slots = free_slots(cluster, id, node).into_iter();
            slots.map(move |slot| (id, slot))
        });
        let free: BTreeSet<NodeSlot<'a>> = free.collect();
        find_reclaimable_slots(&mut jobs, &free);
        // Jobs that can resume in their previous slots go first, then the others in submission
        // order.
        jobs.sort_by_key(|job| !job.can_resume_in_place());
        // First each job gets what it needs to continue, then slots for all its missing workers.
        for job in &mut jobs {
            let max = if job.can_resume_in_place() {
                job.needed.max(job.reclaimable.len())
            } else {
                job.needed
            };
            if !reservations.reserve(job, max, &free) {
                reservations.starved.insert(job.job.id.clone());
            }
        }
        for job in &mut jobs {
            if !reservations.is_starved(job.job) {
                // The result is ignored, since the job already has what it needs to continue.
                reservations.reserve(job, job.missing, &free);
            }
        }
        reservations
    }

    /// Reserves slots for up to `max` workers, previous slots first. Returns false and reserves
    /// nothing if the job could not continue with them.
    fn reserve<'a>(
        &mut self,
        job: &mut RecoveringJob<'a>,
        max: usize,
        free: &BTreeSet<NodeSlot<'a>>,
    ) -> bool {
        let already_reserved = job.reserved;
        let is_on_restore_node = |node_slot: &NodeSlot<'a>| {
            job.restore_nodes.contains(&node_slot.0) && job.filter.accepts(node_slot.0)
        };
        let all = || job.reclaimable.iter().chain(free);
        let restore_slot = all()
            .find(|node_slot| is_on_restore_node(node_slot) && self.owner(**node_slot).is_none());
        // Try a node with the job's checkpoint first, then previous slots, then any free slot.
        let candidates = restore_slot.into_iter().chain(all());
        let slots_per_worker = job.job.spec.slots_per_worker() as usize;
        // Each worker's slots are consecutive in this list.
        let mut chosen: Vec<NodeSlot<'a>> = Vec::new();
        let mut taken: BTreeSet<NodeSlot<'a>> = BTreeSet::new();
        for node_slot in candidates {
            if already_reserved + chosen.len() / slots_per_worker >= max {
                break;
            }
            let is_available = |node_slot: &&NodeSlot<'a>| {
                self.owner(**node_slot).is_none() && !taken.contains(*node_slot)
            };
            if !is_available(&node_slot) || !job.filter.accepts(node_slot.0) {
                continue;
            }
            let others =
                free.range((node_slot.0, SlotIndex(0))..=(node_slot.0, SlotIndex(u32::MAX)));
            let others = others
                .filter(|other| *other != node_slot)
                .filter(is_available);
            // A multi-slot worker takes its other slots from the same node.
            let slots = Vec::from_iter(
                [node_slot]
                    .into_iter()
                    .chain(others)
                    .take(slots_per_worker)
                    .copied(),
            );
            if slots.len() == slots_per_worker {
                taken.extend(slots.iter().copied());
                chosen.extend(slots);
            }
        }
        let workers = chosen.len() / slots_per_worker;
        // An earlier successful call has already reserved a slot on a restore node.
        let can_restore = job.restore_nodes.is_empty()
            || already_reserved > 0
            || chosen.iter().any(is_on_restore_node);
        if already_reserved + workers < job.needed || !can_restore {
            return false;
        }
        job.reserved += workers;
        for (index, (node, slot)) in chosen.into_iter().enumerate() {
            let owner = Owner {
                job: job.job.id.clone(),
                // Only as many workers as are likely to start get firm reservations.
                is_firm: already_reserved + index / slots_per_worker < job.likely_to_start,
            };
            self.slots
                .entry(node.clone())
                .or_default()
                .insert(slot, owner);
        }
        true
    }

    fn owner(&self, (node, slot): NodeSlot<'_>) -> Option<&Owner> {
        self.slots.get(node)?.get(&slot)
    }

    /// Whether this slot is closed to waiting jobs.
    pub(super) fn is_firm(&self, node_slot: NodeSlot<'_>) -> bool {
        self.owner(node_slot).is_some_and(|owner| owner.is_firm)
    }

    /// Whether this slot is reserved for a job other than `job`.
    pub(super) fn is_for_another(&self, node_slot: NodeSlot<'_>, job: &Job) -> bool {
        self.owner(node_slot)
            .is_some_and(|owner| owner.job != job.id)
    }

    /// Whether the job lost workers and can't continue with the free slots.
    pub(super) fn is_starved(&self, job: &Job) -> bool {
        self.starved.contains(&job.id)
    }

    /// The job of each firm reservation on this node.
    pub(super) fn firm_on(&self, node: &NodeId) -> impl Iterator<Item = &JobId> {
        let owners = self.slots.get(node).into_iter().flat_map(BTreeMap::values);
        owners.filter(|owner| owner.is_firm).map(|owner| &owner.job)
    }

    /// The node and job of each firm reservation.
    pub(super) fn firm(&self) -> impl Iterator<Item = (&NodeId, &JobId)> {
        self.slots
            .keys()
            .flat_map(|node| self.firm_on(node).map(move |job| (node, job)))
    }
}

/// A job with workers that need a new slot, because they were lost or their node is draining.
struct RecoveringJob<'a> {
    job: &'a Job,
    filter: NodeFilter<'a>,
    /// Workers that need a slot.
    missing: usize,
    /// Workers for which slots are reserved so far.
    reserved: usize,
    /// The missing workers that have not exceeded [`MAX_FAILED_STARTS`].
    likely_to_start: usize,
    /// How many of the missing workers the job needs to continue.
    needed: usize,
    /// If not empty, one worker must be placed on one of these nodes.
    restore_nodes: Vec<&'a NodeId>,
    /// The missing workers' last slots on usable nodes, with the incarnation that held each.
    previous_slots: Vec<(NodeSlot<'a>, Incarnation)>,
    /// The `previous_slots` that are free and that no other worker has held since.
    reclaimable: Vec<NodeSlot<'a>>,
}

impl<'a> RecoveringJob<'a> {
    /// `None` if the job needs no new slot, or its lost workers are not replaced.
    fn new(cluster: &'a Cluster, job: &'a Job, draining: &BTreeSet<&NodeId>) -> Option<Self> {
        let restarts = job.has_restarts_left() && job.has_failed_run();
        if !(restarts || cluster.survives_worker_loss(job)) || job.paused.is_some() {
            return None;
        }
        let is_draining = |id| draining.contains(id);
        if job
            .current_workers()
            .all(|(_, worker)| worker.is_live() && !is_draining(&worker.node))
        {
            return None;
        }
        let (mut restore_nodes, filter) = (required_nodes(job), NodeFilter::new(cluster, job));
        let (mut missing, mut likely_to_start, mut present) = (0, 0, 0);
        let mut previous_slots = Vec::new();
        for (id, worker) in job.current_workers() {
            let is_usable = filter.accepts(&worker.node);
            // A worker is present if it is live, or if its exit will free a usable slot.
            if worker.is_live() || (worker.holds_slot() && is_usable) {
                present += 1;
                if restore_nodes.contains(&&worker.node) {
                    // This process is about to exit, which frees a slot on the restore node.
                    restore_nodes.clear();
                }
                // A live worker on a draining node will soon need another slot.
                if !worker.is_live() || !is_draining(&worker.node) {
                    continue;
                }
            }
            missing += 1;
            likely_to_start += usize::from(job.failed_starts_after(*id) <= MAX_FAILED_STARTS);
            if is_usable {
                previous_slots.push(((&worker.node, worker.slot), worker.incarnation));
            }
        }
        let needed = (job.min_members() as usize).saturating_sub(present);
        (missing > 0).then(|| Self {
            job,
            filter,
            missing,
            reserved: 0,
            likely_to_start,
            // Even a job with enough workers needs one more if none is on a restore node.
            needed: needed.max(usize::from(!restore_nodes.is_empty())),
            restore_nodes,
            previous_slots,
            reclaimable: Vec::new(),
        })
    }

    /// Whether the job's reclaimable slots alone are enough for it to continue.
    fn can_resume_in_place(&self) -> bool {
        let is_on_restore_node =
            |node_slot: &NodeSlot<'a>| self.restore_nodes.contains(&node_slot.0);
        self.reclaimable.len() >= self.needed
            && (self.restore_nodes.is_empty() || self.reclaimable.iter().any(is_on_restore_node))
    }
}

/// Assigns each free slot to the job whose worker held it last.
fn find_reclaimable_slots<'a>(jobs: &mut [RecoveringJob<'a>], free: &BTreeSet<NodeSlot<'a>>) {
    let mut last: BTreeMap<NodeSlot<'a>, Incarnation> = BTreeMap::new();
    for (node_slot, incarnation) in jobs.iter().flat_map(|job| &job.previous_slots) {
        // Incarnations increase over time, so the highest one held the slot last.
        let newest = last.entry(*node_slot).or_default();
        *newest = (*newest).max(*incarnation);
    }
    for job in jobs {
        let reclaimable = job.previous_slots.iter();
        let reclaimable = reclaimable.filter(|(node_slot, holder)| {
            free.contains(node_slot) && last.get(node_slot) == Some(holder)
        });
        job.reclaimable = reclaimable.map(|(node_slot, _)| *node_slot).collect();
    }
}
