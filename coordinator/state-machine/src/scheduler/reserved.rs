//! Free slots that are reserved for workers that are gone and come back, so that no other job gets them meanwhile.
//!
//! A worker comes back to the slot that it held last; where that is no use any more, to any other. **Invariant:** what is reserved can be used. A
//! job that can't go on with what is free keeps nothing, and takes nothing until it can, so that no two jobs wait for each other's slots.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Incarnation, JobId, NodeId, SlotIndex};

use super::fit::{Fit, free_slots};
use super::homes::homes;
use crate::cluster::Cluster;
use crate::crew::MAX_FAILED_STARTS;
use crate::job::Job;

pub(super) type NodeSlot<'a> = (&'a NodeId, SlotIndex);

/// What is reserved for whom.
#[derive(Clone, Debug, Default)]
pub(super) struct Reserved {
    places: BTreeMap<NodeId, BTreeMap<SlotIndex, Owner>>,
    /// Jobs that lost workers, and can't go on with what is free.
    short: BTreeSet<JobId>,
}

#[derive(Clone, Debug)]
struct Owner {
    job: JobId,
    /// Not for a worker that ended again and again before it was a member: a waiting job may have better use for the slot.
    is_firm: bool,
}

impl Reserved {
    /// In this state.
    pub(super) fn new<'a>(cluster: &'a Cluster) -> Self {
        let draining = cluster.nodes().filter(|(_, node)| node.drains().is_some());
        let draining = BTreeSet::from_iter(draining.map(|(id, _)| id));
        let jobs = cluster.started_jobs();
        let mut jobs: Vec<Returning<'a>> = jobs
            .filter_map(|job| Returning::new(cluster, job, &draining))
            .collect();
        let mut reserved = Self::default();
        if jobs.is_empty() {
            return reserved;
        }
        let nodes = cluster.nodes().filter(|(_, node)| node.takes_workers());
        let free = nodes.flat_map(|(id, node)| {
            let slots = free_slots(cluster, id, node).into_iter();
            slots.map(move |slot| (id, slot))
        });
        let free: BTreeSet<NodeSlot<'a>> = free.collect();
        find_own(&mut jobs, &free);
        // First those that go on where they were, which nobody else may prevent; then the others as they were submitted.
        jobs.sort_by_key(|job| !job.goes_on_where_it_was());
        for job in &mut jobs {
            let max = job.needed.max(match job.goes_on_where_it_was() {
                true => job.own.len(),
                false => 0,
            });
            if !reserved.keep(job, max, &free) {
                reserved.short.insert(job.job.id.clone());
            }
        }
        for job in &mut jobs {
            if !reserved.is_short(job.job) {
                reserved.keep(job, job.missing, &free);
            }
        }
        reserved
    }

    /// Keeps up to so many places for a job, its own first. Whether it can go on with them; if not, it gets none.
    fn keep<'a>(
        &mut self,
        job: &mut Returning<'a>,
        max: usize,
        free: &BTreeSet<NodeSlot<'a>>,
    ) -> bool {
        let already = job.reserved;
        let is_home =
            |place: &NodeSlot<'a>| job.homes.contains(&place.0) && job.fit.accepts(place.0);
        let all = || job.own.iter().chain(free);
        let at_home = all().find(|place| is_home(place) && self.owner(**place).is_none());
        let places = at_home.into_iter().chain(all());
        let width = job.job.spec.slots_per_worker() as usize;
        // The slots of each worker follow on each other.
        let mut chosen: Vec<NodeSlot<'a>> = Vec::new();
        for place in places {
            if already + chosen.len() / width >= max {
                break;
            }
            let is_open =
                |place: &&NodeSlot<'a>| self.owner(**place).is_none() && !chosen.contains(*place);
            if !is_open(&place) || !job.fit.accepts(place.0) {
                continue;
            }
            let others = free.range((place.0, SlotIndex(0))..=(place.0, SlotIndex(u32::MAX)));
            let others = others.filter(|other| *other != place).filter(is_open);
            let slots = Vec::from_iter([place].into_iter().chain(others).take(width).copied());
            if slots.len() == width {
                chosen.extend(slots);
            }
        }
        let workers = chosen.len() / width;
        let is_at_home = job.homes.is_empty() || already > 0 || chosen.iter().any(is_home);
        if already + workers < job.needed || !is_at_home {
            return false;
        }
        job.reserved += workers;
        for (index, (node, slot)) in chosen.into_iter().enumerate() {
            let owner = Owner {
                job: job.job.id.clone(),
                is_firm: already + index / width < job.likely,
            };
            self.places
                .entry(node.clone())
                .or_default()
                .insert(slot, owner);
        }
        true
    }

    fn owner(&self, (node, slot): NodeSlot<'_>) -> Option<&Owner> {
        self.places.get(node)?.get(&slot)
    }

    /// Whether no waiting job gets this slot.
    pub(super) fn is_firm(&self, place: NodeSlot<'_>) -> bool {
        self.owner(place).is_some_and(|owner| owner.is_firm)
    }

    /// Whether no worker of this running job may come back to this slot.
    pub(super) fn is_for_another(&self, place: NodeSlot<'_>, job: &Job) -> bool {
        self.owner(place).is_some_and(|owner| owner.job != job.id)
    }

    /// Whether this job lost workers, and can't go on with what is free.
    pub(super) fn is_short(&self, job: &Job) -> bool {
        self.short.contains(&job.id)
    }

    /// For whom slots of a node are reserved from waiting jobs.
    pub(super) fn on(&self, node: &NodeId) -> impl Iterator<Item = &JobId> {
        let owners = self.places.get(node).into_iter().flat_map(BTreeMap::values);
        owners.filter(|owner| owner.is_firm).map(|owner| &owner.job)
    }

    /// The same of all nodes.
    pub(super) fn firm(&self) -> impl Iterator<Item = (&NodeId, &JobId)> {
        self.places
            .keys()
            .flat_map(|node| self.on(node).map(move |job| (node, job)))
    }
}

/// A job some of whose workers need another slot than they have, or one again.
struct Returning<'a> {
    job: &'a Job,
    fit: Fit<'a>,
    /// Workers that need a slot.
    missing: usize,
    /// Workers for which slots are reserved so far.
    reserved: usize,
    /// Of these, those that may well get as far as to be members.
    likely: usize,
    /// So many of them have to be there before the job can go on.
    needed: usize,
    /// One of them has to be on one of these machines; empty if it does not matter.
    homes: Vec<&'a NodeId>,
    /// What they held last and may have again, with the life that did.
    held: Vec<(NodeSlot<'a>, Incarnation)>,
    /// The same as far as it is free, and nobody held it later.
    own: Vec<NodeSlot<'a>>,
}

impl<'a> Returning<'a> {
    fn new(cluster: &'a Cluster, job: &'a Job, draining: &BTreeSet<&NodeId>) -> Option<Self> {
        if !cluster.outlives_workers(job) || job.paused.is_some() {
            return None;
        }
        let drains = |id| draining.contains(id);
        if job
            .current_workers()
            .all(|(_, worker)| worker.is_live() && !drains(&worker.node))
        {
            return None;
        }
        let (mut homes, fit) = (homes(job), Fit::new(cluster, job));
        let (mut missing, mut likely, mut there) = (0, 0, 0);
        let mut held = Vec::new();
        for (id, worker) in job.current_workers() {
            let is_usable = fit.accepts(&worker.node);
            if worker.is_live() || (worker.holds_slot() && is_usable) {
                there += 1;
                if homes.contains(&&worker.node) {
                    // Its process is about to end, and then there is room.
                    homes.clear();
                }
                // Who works on a machine that drains is about to need another.
                if !worker.is_live() || !drains(&worker.node) {
                    continue;
                }
            }
            missing += 1;
            likely += usize::from(job.failed_starts_after(*id) <= MAX_FAILED_STARTS);
            if is_usable {
                held.push(((&worker.node, worker.slot), worker.incarnation));
            }
        }
        let needed = (job.least_members() as usize).saturating_sub(there);
        (missing > 0).then(|| Self {
            job,
            fit,
            missing,
            reserved: 0,
            likely,
            needed: needed.max(usize::from(!homes.is_empty())),
            homes,
            held,
            own: Vec::new(),
        })
    }

    fn goes_on_where_it_was(&self) -> bool {
        let is_home = |place: &NodeSlot<'a>| self.homes.contains(&place.0);
        self.own.len() >= self.needed && (self.homes.is_empty() || self.own.iter().any(is_home))
    }
}

/// A free slot belongs to whoever held it last.
fn find_own<'a>(jobs: &mut [Returning<'a>], free: &BTreeSet<NodeSlot<'a>>) {
    let mut last: BTreeMap<NodeSlot<'a>, Incarnation> = BTreeMap::new();
    for (place, incarnation) in jobs.iter().flat_map(|job| &job.held) {
        let newest = last.entry(*place).or_default();
        *newest = (*newest).max(*incarnation);
    }
    for job in jobs {
        let own = job.held.iter();
        let own = own.filter(|(place, life)| free.contains(place) && last.get(place) == Some(life));
        job.own = own.map(|(place, _)| *place).collect();
    }
}
