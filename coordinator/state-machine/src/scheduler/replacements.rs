//! Where the workers that a job has lost are started again.

use std::collections::BTreeSet;

use convoy_common::ids::{NodeId, SlotIndex, WorkerId};

use super::Plan;
use super::fit::Fit;
use super::homes::homes;
use super::reserved::{NodeSlot, Reserved};
use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::node::Node;

impl Plan {
    /// Slots for these workers of a job, as far as there are any: where they were, if that is free.
    /// One that did not get going there goes elsewhere, first of all to a node that was not tried.
    /// Before the job's first generation it is such nodes for all of them, or nothing.
    ///
    /// The plan must be that of `cluster`.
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
            return self.untried(cluster, job, &Vec::from_iter(due), is_tried);
        }
        let is_gone = |id: &WorkerId| {
            let worker = &job.workers[id];
            // A process that may still be there is waited for, unless its node is lost.
            let is_there = || cluster.node(&worker.node).is_some_and(Node::is_alive);
            !(worker.is_live() || (worker.holds_slot() && is_there()))
        };
        let due: Vec<WorkerId> = due.filter(is_gone).collect();
        let is_resized = self
            .commands
            .iter()
            .any(|command| command.job() == Some(&job.id));
        if due.is_empty() || job.paused.is_some() || self.reserved.is_short(job) || is_resized {
            return Vec::new();
        }
        restarts(job, &due, free_for(cluster, job, &self.reserved), is_tried)
    }

    fn untried(
        &self,
        cluster: &Cluster,
        job: &Job,
        workers: &[WorkerId],
        is_tried: impl Fn(&NodeId) -> bool,
    ) -> Vec<(WorkerId, NodeId, SlotIndex)> {
        let is_open = |place: NodeSlot<'_>| !is_tried(place.0) && !self.reserved.is_firm(place);
        let places = workers.iter().zip(Fit::new(cluster, job).openings(is_open));
        let mut places =
            Vec::from_iter(places.map(|(worker, (node, slot))| (*worker, node.clone(), slot)));
        if places.len() < workers.len() {
            places.clear();
        }
        places
    }
}

fn restarts<'a>(
    job: &'a Job,
    workers: &[WorkerId],
    mut free: BTreeSet<NodeSlot<'a>>,
    is_tried: impl Fn(&NodeId) -> bool,
) -> Vec<(WorkerId, NodeId, SlotIndex)> {
    let homes = homes(job);
    let mut at_home = free.iter().find(|(node, _)| homes.contains(node)).copied();
    if at_home.is_none() && !homes.is_empty() {
        return Vec::new();
    }
    let live = job.workers.values().filter(|worker| worker.is_live());
    let mut in_use: BTreeSet<&NodeId> = live.map(|worker| &worker.node).collect();
    let mut places = Vec::new();
    for id in workers {
        let assigned = &job.workers[id];
        let before = free.get(&(&assigned.node, assigned.slot)).copied();
        // Where it did not get going, its device may be what is wrong.
        let elsewhere = (job.failed_starts_after(*id) > 0).then(|| {
            let mut others = free.iter().filter(|place| Some(**place) != before);
            let untried = others.clone().find(|(node, _)| !is_tried(node));
            untried.or_else(|| others.next())
        });
        let near = || {
            free.iter()
                .find(|(node, _)| in_use.contains(node))
                .or(free.first())
                .copied()
        };
        let place = at_home.take().or_else(|| elsewhere.flatten().copied());
        let Some(place) = place.or(before).or_else(near) else {
            break;
        };
        free.remove(&place);
        in_use.insert(place.0);
        places.push((*id, place.0.clone(), place.1));
    }
    places
}

/// Free slots that workers of a running job may come back to, one for each worker.
pub(super) fn free_for<'a>(
    cluster: &'a Cluster,
    job: &'a Job,
    reserved: &Reserved,
) -> BTreeSet<NodeSlot<'a>> {
    let openings = Fit::new(cluster, job).openings(|place| !reserved.is_for_another(place, job));
    openings.into_iter().collect()
}

/// Whether a lost worker of the job has a slot to go to.
pub(crate) fn has_room(cluster: &Cluster, job: &Job) -> bool {
    let reserved = Reserved::new(cluster);
    !reserved.is_short(job) && !free_for(cluster, job, &reserved).is_empty()
}
