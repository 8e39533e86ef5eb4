//! Records slow workers, and marks a node as slow if several jobs had a slow worker on it. The
//! scheduler uses slow nodes last.

use convoy_common::ids::NodeId;

use super::Cluster;
use crate::command::{CommandResult, Outcome, SlowWorker};
use crate::job::Job;
use crate::node::{Node, SlowJob};

/// A node is marked once it was slow for this many jobs. If it was slow for only one, that job may
/// be the cause.
const SLOW_NODE_JOBS: usize = 2;

/// How long a report of slowness counts. Reports expire, since a node that is used last gets few
/// chances to show that it has recovered.
const SLOW_NODE_MS: u64 = 24 * 3_600_000;

impl Cluster {
    /// Whether the node was recently slow for several jobs, so that all jobs use it last.
    #[must_use]
    pub fn is_slow_node(&self, node: &Node) -> bool {
        let recent = self.recent_slow_jobs(node);
        recent.filter(|slow| !slow.waits_for_data).count() >= SLOW_NODE_JOBS
    }

    /// Whether `job` should use the node only as a last resort: the node is marked as slow, or was
    /// recently slow for this job.
    #[must_use]
    pub fn is_slow_for(&self, id: &NodeId, job: &Job) -> bool {
        self.node(id).is_some_and(|node| {
            self.is_slow_node(node) || self.recent_slow_jobs(node).any(|slow| slow.job == job.id)
        })
    }

    pub(crate) fn recent_slow_jobs<'a>(&self, node: &'a Node) -> impl Iterator<Item = &'a SlowJob> {
        let now_unix_ms = self.events.latest_unix_ms();
        let all = node.slow_jobs.iter();
        all.filter(move |slow| now_unix_ms.abs_diff(slow.unix_ms) < SLOW_NODE_MS)
    }

    pub(super) fn on_worker_slow(&mut self, slow: &SlowWorker) -> CommandResult {
        let (job, unix_ms) = (slow.worker.job.clone(), self.events.latest_unix_ms());
        let node = self.current_worker(&slow.worker)?.1.node.clone();
        // `is_slow` marks the worker for replacement. A report that asks for one sets it, a mere
        // warning leaves it as it is, and a report without `slowness` (a recovery) clears it.
        if let Some(assigned) = self.job_mut(&job)?.workers.get_mut(&slow.worker.worker) {
            assigned.is_slow = slow
                .slowness
                .is_some_and(|slowness| assigned.is_slow || slowness.is_replaced);
        }
        if let Some(slowness) = slow.slowness
            && let Some(node) = self.nodes.get_mut(&node)
        {
            // Slow computation and waiting for data are limited separately, so that reports of data
            // waits don't push out the reports that mark the node as slow.
            let waits_for_data = slowness.waits_for_data;
            let is_alike = |earlier: &SlowJob| earlier.waits_for_data == waits_for_data;
            let jobs = &mut node.slow_jobs;
            jobs.retain(|earlier| earlier.job != job || !is_alike(earlier));
            if jobs.iter().filter(|earlier| is_alike(earlier)).count() >= SLOW_NODE_JOBS
                && let Some(oldest) = jobs.iter().position(is_alike)
            {
                jobs.remove(oldest);
            }
            jobs.push(SlowJob {
                job,
                unix_ms,
                waits_for_data,
            });
        }
        Ok(Outcome::Done)
    }
}
