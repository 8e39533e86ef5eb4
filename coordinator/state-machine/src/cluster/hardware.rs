//! Moves a job to different hardware, and lets jobs retry nodes whose hardware may have changed.
//!
//! All workers of a job must compute bit-identical results. Hardware that does so forms one *kind*,
//! identified by a [`NumericsClass`]. A job stores its kind in `numerics`, and excludes the nodes
//! of other kinds.

use convoy_common::ids::{Generation, JobId, NodeId, WorkerId};

use super::Cluster;
use super::generation_checks::check_current;
use crate::command::{CommandResult, Outcome};
use crate::job::Job;
use crate::numerics::{NodeExclusion, NumericsClass};

impl Cluster {
    /// Switches the job to `new_kind`. Rejected unless `current` is its newest generation.
    pub(super) fn move_job(
        &mut self,
        id: &JobId,
        current: Generation,
        new_kind: NumericsClass,
    ) -> CommandResult {
        let job = self.training_job(id)?;
        check_current(job, current)?;
        let is_new_kind = |kind: &NumericsClass| kind.matches(&new_kind);
        if job.numerics.as_ref().is_some_and(is_new_kind) {
            return Ok(Outcome::Unchanged);
        }
        let job = self.job_mut(id)?;
        job.adopt_kind(new_kind, "the job moves to other hardware");
        // Forget the nodes of the old kind, and record from which generation the new one applies.
        job.hardware.nodes.clear();
        let first_generation_after_move = job.next_generation();
        job.hardware.moves.push(first_generation_after_move);
        job.hardware.moves.dedup();
        Ok(Outcome::Done)
    }

    /// Accepts a script's changed code as the job's new kind. Unlike [`Self::move_job`], this
    /// records no move, so the job's results stay comparable.
    pub(super) fn accept_code(
        &mut self,
        id: &JobId,
        current: Generation,
        kind: NumericsClass,
    ) -> CommandResult {
        check_current(self.training_job(id)?, current)?;
        let job = self.job_mut(id)?;
        job.adopt_kind(kind, "the job continues with changed code");
        Ok(Outcome::Done)
    }

    /// Lets all open jobs retry `node` (every node if `None`) if they excluded it for its kind or
    /// after a failed start. Nodes excluded as faulty stay excluded.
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
    fn adopt_kind(&mut self, kind: NumericsClass, eviction_reason: &str) {
        // Evict the workers that trained on the old kind. They are too few to continue, and they
        // can't train together with workers of the new kind.
        let members = self.live_workers().filter(|worker| self.was_member(worker));
        let members: Vec<WorkerId> = members.map(|worker| worker.worker).collect();
        for worker in members {
            self.evict_without_fault(worker, eviction_reason.to_owned());
        }
        // Nodes that were excluded for being of the new kind are usable now.
        let is_new_kind = |other: &NumericsClass| other.matches(&kind);
        self.excluded_nodes
            .retain(|exclusion| !exclusion.numerics.as_ref().is_some_and(is_new_kind));
        self.numerics = Some(kind.truncated());
    }

    /// Evicts a worker without counting a failed start.
    pub(super) fn evict_without_fault(&mut self, worker: WorkerId, reason: String) {
        self.evict(worker, reason);
        if let Some(assigned) = self.workers.get_mut(&worker) {
            // `is_drained` marks the exit as planned.
            assigned.is_drained = true;
            assigned.failed_starts = 0;
        }
    }
}
