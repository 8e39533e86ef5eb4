//! Chooses the nodes for a job's new workers. The scheduler has already granted the job a number of
//! workers (`limits`) in each *pool* of interchangeable nodes.

use convoy_common::ids::{NodeId, SlotIndex};
use convoy_common::job_kind::JobKind;

use super::super::pools::{PoolCounts, Preference};
use super::CommandBuilder;
use crate::job::Job;
use crate::moved_commands::home_nodes;
use crate::text::saturating_u32;

impl CommandBuilder<'_, '_> {
    /// Picks the slots of a job that is starting. If the job runs an arbitrary command and has run
    /// before, each worker returns to the node that has its files, if that node has room.
    pub(super) fn take_first_slots(
        &mut self,
        job: &Job,
        count: u32,
        mut limits: PoolCounts,
    ) -> Vec<(NodeId, SlotIndex)> {
        let has_home_nodes = match job.kind() {
            JobKind::Training => false,
            JobKind::Command(_) => !job.workers.is_empty(),
        };
        if !has_home_nodes {
            return self.take_slots(job, count, limits);
        }
        let mut previous_slots = Vec::new();
        for node in home_nodes(job) {
            previous_slots.push(
                self.pools
                    .take_on(node, job.spec.slots_per_worker(), &mut limits),
            );
        }
        // `previous_slots` has `None` for each worker whose node has no room. Fill these gaps with
        // slots elsewhere, which keeps the order of the workers.
        let missing = previous_slots.iter().filter(|slot| slot.is_none()).count();
        let mut others = self
            .take_slots(job, saturating_u32(missing), limits)
            .into_iter();
        previous_slots
            .into_iter()
            .filter_map(|slot| slot.or_else(|| others.next()))
            .collect()
    }

    /// Picks free slots for `count` workers, preferring nodes with the job's workers or inputs.
    pub(super) fn take_slots(
        &mut self,
        job: &Job,
        count: u32,
        limits: PoolCounts,
    ) -> Vec<(NodeId, SlotIndex)> {
        let holders = self.context.holders;
        let is_slow = |node: &&NodeId| self.cluster.is_slow_for(node, job);
        let preference = Preference {
            slow: self
                .pools
                .with_slow_jobs
                .iter()
                .copied()
                .filter(is_slow)
                .collect(),
            with_workers: job.live_entries().map(|worker| &worker.node).collect(),
            with_inputs: job
                .pins()
                .values()
                .filter_map(|id| holders.get(id))
                .collect(),
        };
        self.pools
            .take(count, job.spec.slots_per_worker(), limits, &preference)
    }
}
