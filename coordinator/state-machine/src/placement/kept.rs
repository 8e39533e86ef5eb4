//! Free slots that are kept for workers that are gone and come back, so that no other job gets them meanwhile.
//!
//! A worker comes back to the slot that it held last; where that is no use any more, to any other. **Invariant:** what is kept can be used. A
//! job that can't go on with what is free keeps nothing, and takes nothing until it can, so that no two jobs wait for each other's slots.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Incarnation, JobId, NodeId, SlotIndex};

use super::{free_slots, homes};
use crate::cluster::Cluster;
use crate::crew::MAX_FAILED_STARTS;
use crate::job::Job;
use crate::node::Node;

type Place<'a> = (&'a NodeId, SlotIndex);

/// What is kept for whom.
#[derive(Clone, Debug, Default)]
pub(super) struct Kept<'a> {
    places: BTreeMap<Place<'a>, Owner<'a>>,
    /// Jobs that lost workers, and can't go on with what is free.
    short: BTreeSet<&'a JobId>,
}

#[derive(Clone, Copy, Debug)]
struct Owner<'a> {
    job: &'a JobId,
    /// Not for a worker that ended again and again before it was a member: a waiting job may have better use for the slot.
    is_firm: bool,
}

impl<'a> Kept<'a> {
    /// In this state.
    pub(super) fn of(cluster: &'a Cluster) -> Self {
        let jobs = cluster.open_jobs();
        let mut jobs: Vec<Returning<'a>> =
            jobs.filter_map(|job| Returning::of(cluster, job)).collect();
        let mut kept = Self::default();
        if jobs.is_empty() {
            return kept;
        }
        let nodes = cluster.nodes().filter(|(_, node)| node.takes_workers());
        let free = nodes.flat_map(|(id, node)| {
            let slots = free_slots(cluster, id, node).into_iter();
            slots.map(move |slot| (id, slot))
        });
        let free: BTreeSet<Place<'a>> = free.collect();
        find_own(&mut jobs, &free);
        // First those that go on where they were, which nobody else may prevent; then the others as they were submitted.
        jobs.sort_by_key(|job| !job.goes_on_where_it_was());
        for job in &jobs {
            let most = job.needed.max(match job.goes_on_where_it_was() {
                true => job.own.len(),
                false => 0,
            });
            if !kept.keep(job, most, &free) {
                kept.short.insert(&job.job.id);
            }
        }
        for job in &jobs {
            if !kept.is_short(job.job) {
                kept.keep(job, job.missing, &free);
            }
        }
        kept
    }

    /// Keeps up to so many places for a job, its own first. Whether it can go on with them; if not, it gets none.
    fn keep(&mut self, job: &Returning<'a>, most: usize, free: &BTreeSet<Place<'a>>) -> bool {
        let id = &job.job.id;
        let has = |kept: &Self| kept.places.values().filter(|owner| owner.job == id).count();
        let already = has(self);
        let is_home =
            |place: &Place<'a>| job.homes.contains(&place.0) && job.job.barred(place.0).is_none();
        let all = || job.own.iter().chain(free);
        let at_home = all().find(|place| is_home(place) && !self.places.contains_key(place));
        let places = at_home.into_iter().chain(all());
        let mut chosen: Vec<Place<'a>> = Vec::new();
        for place in places {
            if already + chosen.len() >= most {
                break;
            }
            let is_barred = job.job.barred(place.0).is_some();
            if !is_barred && !self.places.contains_key(place) && !chosen.contains(place) {
                chosen.push(*place);
            }
        }
        let is_at_home = job.homes.is_empty() || already > 0 || chosen.iter().any(is_home);
        if already + chosen.len() < job.needed || !is_at_home {
            return false;
        }
        for (number, place) in (already..).zip(chosen) {
            let is_firm = number < job.likely;
            self.places.insert(place, Owner { job: id, is_firm });
        }
        true
    }

    /// Whether no waiting job gets this slot.
    pub(super) fn is_firm(&self, place: Place<'_>) -> bool {
        self.places.get(&place).is_some_and(|owner| owner.is_firm)
    }

    /// Whether no worker of this running job may come back to this slot.
    pub(super) fn is_for_another(&self, place: Place<'_>, job: &Job) -> bool {
        let owner = self.places.get(&place);
        owner.is_some_and(|owner| *owner.job != job.id)
    }

    /// Whether this job lost workers, and can't go on with what is free.
    pub(super) fn is_short(&self, job: &Job) -> bool {
        self.short.contains(&job.id)
    }

    /// For whom slots of a node are kept from waiting jobs.
    pub(super) fn on(&self, node: &'a NodeId) -> impl Iterator<Item = &'a JobId> {
        let places = self.places.range((node, SlotIndex(0))..);
        let own = places.take_while(move |((on, _), _)| *on == node);
        own.filter(|(_, owner)| owner.is_firm)
            .map(|(_, owner)| owner.job)
    }

    /// Without what is kept for this job.
    pub(super) fn of_others(mut self, job: &Job) -> Self {
        self.places.retain(|_, owner| *owner.job != job.id);
        self
    }
}

/// A job some of whose workers need another slot than they have, or one again.
struct Returning<'a> {
    job: &'a Job,
    /// So many.
    missing: usize,
    /// Of these, those that may well get as far as to be members.
    likely: usize,
    /// So many of them have to be there before the job can go on.
    needed: usize,
    /// One of them has to be on one of these machines; empty if it does not matter.
    homes: Vec<&'a NodeId>,
    /// What they held last and may have again, with the life that did.
    held: Vec<(Place<'a>, Incarnation)>,
    /// The same as far as it is free, and nobody held it later.
    own: Vec<Place<'a>>,
}

impl<'a> Returning<'a> {
    fn of(cluster: &'a Cluster, job: &'a Job) -> Option<Self> {
        if !cluster.outlives_workers(job) || job.paused.is_some() {
            return None;
        }
        let mut homes = homes(job);
        let (mut missing, mut likely, mut there) = (0, 0, 0);
        let mut held = Vec::new();
        for (id, worker) in &job.workers {
            let node = cluster.node(&worker.node);
            let is_usable =
                node.is_some_and(Node::takes_workers) && job.barred(&worker.node).is_none();
            if worker.is_live() || (worker.holds_slot() && is_usable) {
                there += 1;
                if homes.contains(&&worker.node) {
                    // Its process is about to end, and then there is room.
                    homes.clear();
                }
                // Who works on a machine that drains is about to need another.
                if !worker.is_live() || node.is_none_or(|node| node.drains().is_none()) {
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
            missing,
            likely,
            needed: needed.max(usize::from(!homes.is_empty())),
            homes,
            held,
            own: Vec::new(),
        })
    }

    fn goes_on_where_it_was(&self) -> bool {
        let is_home = |place: &Place<'a>| self.homes.contains(&place.0);
        self.own.len() >= self.needed && (self.homes.is_empty() || self.own.iter().any(is_home))
    }
}

/// A free slot belongs to whoever held it last.
fn find_own<'a>(jobs: &mut [Returning<'a>], free: &BTreeSet<Place<'a>>) {
    let mut last: BTreeMap<Place<'a>, Incarnation> = BTreeMap::new();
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
