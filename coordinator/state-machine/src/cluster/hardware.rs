//! Moves a job to another hardware kind (nodes that compute bit-identical results), and lifts the
//! exclusions of nodes whose kind may have changed.

use convoy_common::ids::{Generation, JobId, NodeId, WorkerId};

use super::Cluster;
use super::generation_checks::check_current;
use crate::command::{CommandResult, Outcome};
use crate::job::Job;
use crate::numerics::{NodeExclusion, NumericsClass};

impl Cluster {
    pub(super) fn move_job(
        &mut self,
        id: &JobId,
        current: Generation,
        numerics: NumericsClass,
    ) -> CommandResult {
        let job = self.training_job(id)?;
        check_current(job, current)?;
        let pinned = job.numerics.as_ref();
        if pinned.is_some_and(|pinned| pinned.matches(&numerics)) {
            return Ok(Outcome::Unchanged);
        }
        let job = self.job_mut(id)?;
        // The remaining members are too few to train, and can't hand over their state because a
        // generation can't mix hardware kinds.
        let members = job.live_workers().filter(|worker| job.was_member(worker));
        let members: Vec<WorkerId> = members.map(|worker| worker.worker).collect();
        for worker in members {
            job.evict_without_fault(worker, "the job moves to other hardware".to_owned());
        }
        let is_of_new_kind = |class: &NumericsClass| class.matches(&numerics);
        job.excluded_nodes
            .retain(|exclusion| !exclusion.numerics.as_ref().is_some_and(is_of_new_kind));
        job.numerics = Some(numerics.truncated());
        let first = job.next_generation();
        job.hardware.nodes.clear();
        job.hardware.moves.push(first);
        job.hardware.moves.dedup();
        Ok(Outcome::Done)
    }

    /// Lifts the temporary and hardware-kind exclusions of all open jobs, for `node` or for all
    /// nodes.
    pub(super) fn lift_hardware_exclusions(&mut self, node: Option<&NodeId>) {
        let is_lifted = |exclusion: &NodeExclusion| {
            (exclusion.is_kind_mismatch() || exclusion.is_temporary)
                && node.is_none_or(|id| exclusion.node == *id)
        };
        let affected = self
            .open_jobs()
            .filter(|job| job.excluded_nodes.iter().any(is_lifted));
        let affected: Vec<JobId> = affected.map(|job| job.id.clone()).collect();
        for id in affected {
            if let Some(job) = self.jobs.get_mut(&id) {
                job.excluded_nodes.retain(|exclusion| !is_lifted(exclusion));
            }
        }
    }
}

impl Job {
    /// Evicts a worker without counting a failed start.
    pub(super) fn evict_without_fault(&mut self, worker: WorkerId, reason: String) {
        self.evict(worker, reason);
        if let Some(assigned) = self.workers.get_mut(&worker) {
            (assigned.is_drained, assigned.failed_starts) = (true, 0);
        }
    }
}
