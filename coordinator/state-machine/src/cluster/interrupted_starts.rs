//! Marks the workers whose node is lost, so that losing them is not counted as their failure to
//! start. See
//! [`crate::starts`].

use convoy_common::ids::{NodeId, WorkerRef};

use super::Cluster;
use crate::job::AssignedWorker;
use crate::version::ClusterVersion;

impl Cluster {
    /// Call when a node is lost or its agent is replaced. Evicted workers are included, because a
    /// worker's heartbeat timeout may expire just before that of its node.
    pub(super) fn mark_lost_node(&mut self, node: &NodeId) {
        self.update_workers_on(node, |worker| worker.has_lost_node = true);
    }

    /// Call when an agent returns. Its live workers were not affected by its absence.
    pub(super) fn clear_lost_node(&mut self, node: &NodeId) {
        self.update_workers_on(node, |worker| {
            if worker.is_live() {
                worker.has_lost_node = false;
            }
        });
    }

    /// Updates the current incarnations that hold a slot on `node`.
    fn update_workers_on(&mut self, node: &NodeId, update: impl Fn(&mut AssignedWorker)) {
        if self.version < ClusterVersion::INTERRUPTED_STARTS {
            return;
        }
        let holders = self.jobs.holders_on(node);
        let workers: Vec<WorkerRef> = holders.map(|(_, worker)| worker.clone()).collect();
        for worker in workers {
            let job = self.jobs.get_mut(&worker.job);
            let assigned = job.and_then(|job| job.workers.get_mut(&worker.worker));
            if let Some(assigned) = assigned
                && assigned.incarnation == worker.incarnation
            {
                update(assigned);
            }
        }
    }
}
