//! Machines that alone keep the state that a job goes on from.

use convoy_common::ids::{NodeId, WorkerRef};

use super::replacements::free_for;
use super::reserved::Reserved;
use crate::cluster::Cluster;
use crate::job::Job;
use crate::node::Node;

/// The machines of which one has to take a worker before any other does, as the state lies there alone that the job goes on from; empty
/// where it lies everywhere, or a worker is there already.
pub(super) fn homes(job: &Job) -> Vec<&NodeId> {
    let mut homes = job.homes();
    // The job does without faulty machines, and so without what lies there. From one that is only
    // of another kind the state is copied.
    homes.retain(|id| job.barred(id).is_none_or(|bar| bar.numerics.is_some()));
    let mut live = job.workers.values().filter(|worker| worker.is_live());
    if live.any(|worker| homes.contains(&&worker.node)) {
        return Vec::new();
    }
    homes
}

/// Whether the state that the job goes on from lies only on machines where none of its workers is. Those that are elsewhere could but begin
/// anew: they wait for a worker there, or for a copy.
#[must_use]
pub fn is_out_of_reach(job: &Job) -> bool {
    job.has_lost_state() || !homes(job).is_empty()
}

/// Whether all those machines are lost, or the state is, so that slots elsewhere would be of no use.
pub(super) fn is_stranded(cluster: &Cluster, job: &Job) -> bool {
    let homes = homes(job);
    let is_alive = |id: &&NodeId| cluster.node(id).is_some_and(Node::is_alive);
    job.has_lost_state() || (!homes.is_empty() && !homes.iter().any(is_alive))
}

/// The machines of which one has to take a worker, since only they keep the state that the job goes on from, and none can, or nobody is left to
/// be started there; empty where nothing is in the way. Without them the job would go back to an older state.
#[must_use]
pub fn missing_homes<'j>(cluster: &Cluster, job: &'j Job) -> Vec<&'j NodeId> {
    let homes = homes(job);
    if homes.is_empty() {
        return homes;
    }
    let free = free_for(cluster, job, &Reserved::new(cluster));
    let is_complete = job.current_workers().all(|(_, worker)| worker.is_live());
    match !is_complete && free.iter().any(|(node, _)| homes.contains(node)) {
        true => Vec::new(),
        false => homes,
    }
}

/// A worker that gives up its place, so that its next life begins where the state lies that the job goes on from. None where that is in reach, no
/// slot is free there, or somebody who is lost can be started there.
#[must_use]
pub fn homecomer(cluster: &Cluster, job: &Job) -> Option<WorkerRef> {
    let homes = homes(job);
    let is_complete = job.current_workers().all(|(_, worker)| worker.is_live());
    let free = free_for(cluster, job, &Reserved::new(cluster));
    let has_room = free.iter().any(|(node, _)| homes.contains(node));
    job.live_workers()
        .next()
        .filter(|_| is_complete && has_room)
}
