//! Commands for planned generations. A generation is a fixed set of workers that train together. A
//! planned one is committed while the current one still trains, and starts when a worker reports
//! the switch.

use convoy_common::ids::StepIndex;

use super::Cluster;
use super::generation_checks::{
    check_attempt, check_current, check_numerics, check_shards, check_start,
};
use super::generations::{add_generation, pin_numerics, record_nodes};
use crate::command::{CommandResult, Fence, Outcome, PlannedFormation};
use crate::planned::PlannedGeneration;
use crate::records::GenerationRecord;
use crate::rejection::Rejection;

impl Cluster {
    pub(super) fn plan_generation(&mut self, formation: PlannedFormation) -> CommandResult {
        let PlannedFormation {
            job: id,
            current,
            attempt,
            members,
            numerics,
        } = formation;
        let job = self.training_job(&id)?;
        check_current(job, current)?;
        if let Some(planned) = &job.planned {
            return Err(Rejection::PlannedAlready {
                job: id,
                planned: planned.number,
            });
        }
        check_attempt(job, attempt)?;
        if !job.newest_generation().is_some_and(is_running) {
            return Err(job.not_started(current));
        }
        check_numerics(job, numerics.as_ref())?;
        // No members means that all workers save the state and leave.
        if !members.is_empty() {
            self.check_members(job, &members)?;
            check_shards(job.spec.bounds().data_shards, &members)?;
        }
        let number = job.next_generation();
        let job = self.job_mut(&id)?;
        pin_numerics(job, numerics);
        job.planned = Some(PlannedGeneration {
            number,
            attempt,
            members: members.into(),
        });
        Ok(Outcome::Planned(number))
    }

    /// Handles a worker's report that its group switched to the planned generation after `start`
    /// steps.
    pub(super) fn on_planned_started(&mut self, fence: &Fence, start: StepIndex) -> CommandResult {
        let job = self.check_reporter(&fence.worker)?;
        let Some((attempt, members)) = job.membership(fence.generation) else {
            return Err(job.stale_generation(fence.generation));
        };
        fence.check_attempt(attempt)?;
        // Another worker has already reported the switch.
        if job.generation(fence.generation).is_some() {
            return Ok(Outcome::Unchanged);
        }
        // Members of both the old and the new generation may report the switch.
        if !members.has(&fence.worker) && !job.is_member(&fence.worker) {
            return Err(fence.not_a_member());
        }
        check_start(
            job,
            start,
            job.newest_generation().map(|parent| parent.start),
        )?;
        let version = self.version;
        let job = self.job_mut(&fence.worker.job)?;
        if let Some(planned) = job.planned.take() {
            let parent = job.current_generation();
            add_generation(job, planned.into_record(parent, start));
            record_nodes(job, version);
        }
        Ok(Outcome::Done)
    }
}

/// Whether the generation has started and has members.
fn is_running(newest: &GenerationRecord) -> bool {
    newest.started && !newest.members.is_empty()
}
