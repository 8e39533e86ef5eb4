//! Aggregates the agents' reports about the GPUs of a job's workers, for the job's status.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Incarnation, WorkerId, WorkerRef};
use convoy_common::units::short_list;
use convoy_state_machine::job::Job;
use convoy_state_machine::view::GpuView;

use crate::leader::WorkerGpus;

#[derive(Debug, Default)]
pub(super) struct GpuUsage {
    latest: BTreeMap<WorkerId, (Incarnation, WorkerGpus)>,
    peak_memory_bytes: u64,
}

impl GpuUsage {
    pub(super) fn record(&mut self, worker: &WorkerRef, gpus: WorkerGpus) {
        self.peak_memory_bytes = self.peak_memory_bytes.max(gpus.memory_used_bytes);
        self.latest
            .insert(worker.worker, (worker.incarnation, gpus));
    }

    pub(super) fn view(&self, job: &Job) -> Option<GpuView> {
        if self.latest.is_empty() {
            return None;
        }
        let mut utilizations = Vec::new();
        let mut isolated_nodes = BTreeSet::new();
        let mut nodes_without_nvlink = BTreeSet::new();
        for (id, (incarnation, gpus)) in &self.latest {
            let assigned = job.workers.get(id).filter(|assigned| {
                assigned.incarnation == *incarnation && assigned.is_live() && !job.phase.is_over()
            });
            let Some(assigned) = assigned else {
                continue;
            };
            utilizations.push(gpus.utilization);
            // A worker is isolated if it can't access other GPUs. `insert` returns false for a
            // node's second such worker, and only then is there a warning: a single worker has no
            // use for NVLink.
            if gpus.lacks_peer_access && !isolated_nodes.insert(&assigned.node) {
                nodes_without_nvlink.insert(assigned.node.to_string());
            }
        }
        let mean = || utilizations.iter().sum::<f64>() / utilizations.len() as f64;
        let nodes = Vec::from_iter(nodes_without_nvlink);
        Some(GpuView {
            utilization: (!utilizations.is_empty()).then(mean),
            peak_memory_bytes: self.peak_memory_bytes,
            no_nvlink: (!nodes.is_empty()).then(|| {
                format!(
                    "the workers on {} don't use NVLink, because the sandbox hides each worker's GPU from the \
                     others. To use NVLink, start or resume the job on a whole node, or ask an admin to set \
                     `member_nvlink = true` in the agent's configuration",
                    short_list(&nodes)
                )
            }),
        })
    }
}
