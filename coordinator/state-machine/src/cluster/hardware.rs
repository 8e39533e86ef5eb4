//! Jobs move to other hardware, and try nodes again whose kind may have changed.

use convoy_common::ids::{Generation, JobId, NodeId, WorkerId};

use super::Cluster;
use super::generations::check_current;
use crate::command::{Answer, Outcome};
use crate::job::Job;
use crate::numerics::{Barred, NumericsClass};

impl Cluster {
    pub(super) fn move_job(
        &mut self,
        id: &JobId,
        current: Generation,
        numerics: NumericsClass,
    ) -> Answer {
        let job = self.training_job(id)?;
        check_current(job, current)?;
        let pinned = job.numerics.as_ref();
        if pinned.is_some_and(|pinned| pinned.is_that_of(&numerics)) {
            return Ok(Outcome::Unchanged);
        }
        let job = self.changed_job(id)?;
        // Too few to train, and they can't hand their state to another kind in one generation.
        let members = job.live_workers().filter(|worker| job.was_member(worker));
        let members: Vec<WorkerId> = members.map(|worker| worker.worker).collect();
        for worker in members {
            job.dismiss(worker, "the job moves to other hardware".to_owned());
        }
        let is_of_new_kind = |class: &NumericsClass| class.is_that_of(&numerics);
        job.barred
            .retain(|barred| !barred.numerics.as_ref().is_some_and(is_of_new_kind));
        job.numerics = Some(numerics.cut());
        let first = job.next_generation();
        job.hardware.nodes.clear();
        job.hardware.moves.push(first);
        job.hardware.moves.dedup();
        Ok(Outcome::Done)
    }

    /// Open jobs try nodes again that they barred for their kind: this one, or all.
    pub(super) fn retry_other_kinds(&mut self, node: Option<&NodeId>) {
        let lapses = |barred: &Barred| {
            (barred.is_for_its_kind() || barred.is_temporary)
                && node.is_none_or(|id| barred.node == *id)
        };
        let concerned = self.open_jobs().filter(|job| job.barred.iter().any(lapses));
        let concerned: Vec<JobId> = concerned.map(|job| job.id.clone()).collect();
        for id in concerned {
            if let Some(job) = self.jobs.get_mut(&id) {
                job.barred.retain(|barred| !lapses(barred));
            }
        }
    }
}

impl Job {
    /// Gives up on a worker for no fault of its own or of the job: it is no failed start.
    pub(super) fn dismiss(&mut self, worker: WorkerId, reason: String) {
        self.give_up(worker, reason);
        if let Some(assigned) = self.workers.get_mut(&worker) {
            (assigned.is_drained, assigned.failed_starts) = (true, 0);
        }
    }
}
