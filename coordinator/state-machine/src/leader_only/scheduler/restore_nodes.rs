//! Placement rules for jobs that must restore from a checkpoint on node-local disks. At least one
//! worker has to run on a node with a copy (a *restore node*).

use convoy_common::ids::{NodeId, WorkerRef};
use convoy_common::job_kind::JobKind;

use super::replacements::replacement_slots;
use super::reserved::Reservations;
use crate::cluster::Cluster;
use crate::job::Job;
use crate::moved_commands::awaited_node;
use crate::node::Node;

/// The restore nodes, one of which must get the job's next worker. Empty if every node can read the
/// state, or a worker is already on one of them.
pub(super) fn required_nodes(job: &Job) -> Vec<&NodeId> {
    let mut restore_nodes = job.restore_nodes();
    // Copies on faulty nodes are not used. A node of another hardware kind stays in the list,
    // because its checkpoint can be copied from there.
    restore_nodes.retain(|id| !job.is_faulty_node(id));
    if job
        .live_entries()
        .any(|worker| restore_nodes.contains(&&worker.node))
    {
        return Vec::new();
    }
    restore_nodes
}

/// Whether the job's training state is lost, or exists only on nodes that run none of its workers.
/// Workers on other nodes could only restart from step 0, so they wait until a worker starts on a
/// restore node or the checkpoint is copied.
#[must_use]
pub fn is_state_unreachable(job: &Job) -> bool {
    job.has_lost_state() || !required_nodes(job).is_empty()
}

/// Whether the state or all restore nodes are lost, or a command's files are out of reach, so that
/// slots elsewhere would be useless.
pub(super) fn is_stranded(cluster: &Cluster, job: &Job) -> bool {
    match job.kind() {
        JobKind::Training => {
            let restore_nodes = required_nodes(job);
            let is_alive = |id: &&NodeId| cluster.node(id).is_some_and(Node::is_alive);
            job.has_lost_state()
                || (!restore_nodes.is_empty() && !restore_nodes.iter().any(is_alive))
        }
        JobKind::Command(_) => awaited_node(cluster, job).is_some(),
    }
}

/// The required restore nodes, if no worker can be started on them now: none has a free slot, or
/// the job has no lost worker to restart. Otherwise the list is empty. Without these nodes, the job
/// would roll back to an older state.
#[must_use]
pub fn blocked_restore_nodes<'j>(cluster: &Cluster, job: &'j Job) -> Vec<&'j NodeId> {
    let restore_nodes = required_nodes(job);
    if restore_nodes.is_empty() {
        return restore_nodes;
    }
    let free = replacement_slots(cluster, job, &Reservations::new(cluster));
    let all_live = job.current_workers().all(|(_, worker)| worker.is_live());
    let has_free_slot = free.iter().any(|(node, _)| restore_nodes.contains(node));
    let can_start_there = !all_live && has_free_slot;
    if can_start_there {
        Vec::new()
    } else {
        restore_nodes
    }
}

/// A live worker to restart on a restore node. `None` if the state is reachable, no slot is free
/// there, or a lost worker can be started there instead.
#[must_use]
pub fn worker_to_relocate(cluster: &Cluster, job: &Job) -> Option<WorkerRef> {
    let restore_nodes = required_nodes(job);
    let all_live = job.current_workers().all(|(_, worker)| worker.is_live());
    let free = replacement_slots(cluster, job, &Reservations::new(cluster));
    let has_free_slot = free.iter().any(|(node, _)| restore_nodes.contains(node));
    if all_live && has_free_slot {
        job.live_workers().next()
    } else {
        None
    }
}
