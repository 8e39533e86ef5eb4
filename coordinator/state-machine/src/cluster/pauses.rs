//! Commands that pause jobs, and resume paused, failed or cancelled ones.

use convoy_common::exit::ExitCause;
use convoy_common::ids::{Attempt, Generation, JobId, StepIndex, WorkerId};
use convoy_common::job_kind::JobKind;

use super::Cluster;
use super::generation_checks::check_attempt;
use super::generations::roll_back;
use crate::command::{CommandResult, Outcome};
use crate::job::{JobPhase, WorkerProcess};
use crate::rejection::Rejection;
use crate::text::truncate_reason;
use crate::version::ClusterVersion;

/// The eviction reason for the old workers of an ended job that is resumed.
const REOPENED_REASON: &str = "its job had ended, and goes on with new processes";

/// The reason given for releasing a resumed job's workers. That puts the job back into the queue,
/// so that resuming can't bypass quotas and priorities.
const RESUMED_REASON: &str = "it was resumed";

impl Cluster {
    /// Pauses a job: its workers save a checkpoint and leave, and it gets no new ones. A job that
    /// has not trained has nothing to save, so its workers are evicted at once and placed again
    /// later.
    pub(super) fn pause_job(&mut self, id: &JobId, reason: String) -> CommandResult {
        let job = self.open_job(id)?;
        if job.paused.is_some() {
            return Ok(Outcome::Unchanged);
        }
        if job.has_current_run() && !job.is_preemptible() {
            return Err(Rejection::CommandNotResumable { job: id.clone() });
        }
        let evicts_untrained_job = self.version >= ClusterVersion::QUEUE_AFTER_PAUSE;
        let job = self.job_mut(id)?;
        job.paused = Some(truncate_reason(reason));
        if evicts_untrained_job && job.phase == JobPhase::Forming {
            let reason = match job.kind() {
                JobKind::Training => "the job was paused before it began to train",
                JobKind::Command(_) => "the job was paused",
            };
            job.evict_all(reason);
            self.jobs.set_phase(id, JobPhase::Waiting);
        }
        self.finish_if_succeeded_in_queue(id)
    }

    /// Resumes from the newest state, or from step 0 if `from_start` is set. `may_move` also lets a
    /// stalled job move to other hardware.
    pub(super) fn resume_job(
        &mut self,
        id: &JobId,
        from_start: Option<Attempt>,
        may_move: bool,
    ) -> CommandResult {
        let job = self.require_job(id)?;
        let is_over = job.phase.is_over();
        if job.removed.is_some() {
            return Err(Rejection::JobRemoved { job: id.clone() });
        }
        if let JobPhase::Finished { .. } = job.phase {
            return Err(job.already_over());
        }
        if let Some(attempt) = from_start {
            let workers = job.live_workers().count();
            if workers > 0 && !is_over {
                let job = id.clone();
                return Err(Rejection::JobHasWorkers { job, workers });
            }
            check_attempt(job, attempt)?;
        } else if !is_over && job.paused.is_none() && !may_move {
            // Without `from_start`, there is nothing to resume in a job that is simply running.
            return Ok(Outcome::Unchanged);
        }
        if is_over {
            self.check_open_jobs()?;
        }
        let must_requeue =
            self.version >= ClusterVersion::QUEUE_AFTER_PAUSE && (is_over || job.paused.is_some());
        let job = self.job_mut(id)?;
        job.paused = None;
        job.member_losses = None;
        job.hangs = None;
        job.reset_interrupted_starts();
        job.excluded_nodes
            .retain(|exclusion| !exclusion.is_temporary);
        if may_move {
            job.hardware.is_move_requested = true;
            job.excluded_nodes
                .retain(|exclusion| !exclusion.is_kind_mismatch());
        }
        if is_over {
            self.reopen(id)?;
        }
        let job = self.job_mut(id)?;
        // Releasing all workers puts the job back into the queue.
        if must_requeue && job.phase == JobPhase::Training && job.live_workers().next().is_none() {
            job.release(|_| true, RESUMED_REASON);
        }
        if let Some(attempt) = from_start
            && !job.generations.is_empty()
        {
            let reason = "it was asked to begin again from its first step".to_owned();
            roll_back(job, attempt, (Generation(0), StepIndex(0)), reason);
            job.skipped_generations = None;
        }
        Ok(Outcome::Done)
    }

    /// Makes an ended job open again, and clears the failure counts that ended it.
    fn reopen(&mut self, id: &JobId) -> Result<(), Rejection> {
        self.jobs.update(id, |job| job.times.ended = None);
        let job = self.job_mut(id)?;
        job.crashes = None;
        job.suspicion = None;
        // A worker that exceeded its limit would fail the job again at once, so its exit now counts
        // as an ordinary kill.
        for worker in job.workers.values_mut() {
            if let WorkerProcess::Ended(exit_report) = &mut worker.process
                && exit_report.cause == Some(ExitCause::OverLimit)
            {
                exit_report.cause = Some(ExitCause::Killed);
            }
        }
        job.evict_all(REOPENED_REASON);
        job.runs.restarts = 0;
        job.runs.restart_reason = None;
        job.runs.exit_code = None;
        if job.generations.is_empty() || job.has_only_inherited_generations() {
            // The job never trained, and its input files may have been fixed since.
            job.inputs.clear();
        }
        let phase = match job.generations.is_empty() {
            true => JobPhase::Waiting,
            false => JobPhase::Training,
        };
        self.jobs.set_phase(id, phase);
        Ok(())
    }
}

impl crate::job::Job {
    /// Evicts every worker without counting failed starts.
    pub(super) fn evict_all(&mut self, reason: &str) {
        let workers: Vec<WorkerId> = self.workers.keys().copied().collect();
        for worker in workers {
            self.evict(worker, reason.to_owned());
            if let Some(entry) = self.workers.get_mut(&worker) {
                entry.failed_starts = 0;
            }
        }
    }

    /// Removes the worker from the job. It holds its slot until its exit is reported.
    pub(super) fn evict(&mut self, worker: WorkerId, reason: String) {
        let live = self.workers.get_mut(&worker);
        let Some(assigned) = live.filter(|entry| entry.is_live()) else {
            return;
        };
        assigned.process = WorkerProcess::Evicted {
            pid: assigned.pid(),
            log_path: assigned.log_path().to_owned(),
            reason: truncate_reason(reason),
        };
        assigned.is_evicted = true;
    }
}
