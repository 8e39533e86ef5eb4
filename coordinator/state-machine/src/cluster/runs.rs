//! Stops, restarts and ends the runs of command jobs, which execute an arbitrary program instead of
//! training steps. A *run* is one start of all of the job's workers.
//!
//! **Invariant:** a run begins only when every process of the previous one has ended.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, StepIndex, WorkerRef};

use super::Cluster;
use crate::command::{CommandResult, Outcome, RunChange};
use crate::job::{ExitReport, JobPhase, WorkerProcess};
use crate::limits::MAX_SUMMARY_REASON_BYTES;
use crate::text::{first_line, truncate_exit_report, truncate_text};
use crate::version::ClusterVersion;

impl Cluster {
    pub(super) fn change_run(&mut self, id: &JobId, run: u64, change: RunChange) -> CommandResult {
        let job = self.open_job(id)?;
        let is_success = self.version >= ClusterVersion::LATE_SUCCESSES && job.has_succeeded();
        let is_possible = match change {
            RunChange::Stop => job.has_failed_run(),
            RunChange::Restart { .. } => {
                !job.has_processes() && job.has_restarts_left() && !is_success
            }
            RunChange::SetMasterPort(_) | RunChange::Fail { .. } => true,
            RunChange::Finish => !job.has_processes() && !job.has_failed_run(),
        };
        // The leader decided on the change from an older state, so it is rejected as stale.
        if !job.has_current_run() || job.runs.number != run || !is_possible {
            return Err(job.stale_resize());
        }
        let job = self.job_mut(id)?;
        match change {
            RunChange::SetMasterPort(port) => {
                job.runs.master_port = Some(port);
                Ok(Outcome::Done)
            }
            RunChange::Stop => self.stop_run(id),
            RunChange::Restart { reason } => self.restart_command(id, &reason),
            RunChange::Fail {
                reason,
                exit_code,
                diagnostic,
            } => {
                job.runs.exit_code = exit_code;
                self.fail_job(id, reason, diagnostic)
            }
            RunChange::Finish => self.finish_command(id),
        }
    }

    fn stop_run(&mut self, id: &JobId) -> CommandResult {
        let marks_workers = self.version >= ClusterVersion::TYPED_FIELDS;
        let job = self.job_mut(id)?;
        for worker in job.workers.values_mut().filter(|worker| worker.is_live()) {
            worker.is_stopped_with_run = marks_workers;
        }
        job.evict_all("stopped, as another worker failed");
        Ok(Outcome::Done)
    }

    fn finish_command(&mut self, id: &JobId) -> CommandResult {
        self.job_mut(id)?.runs.exit_code = Some(0);
        let phase = JobPhase::Finished {
            evaluation: None,
            checkpoint: StepIndex(0),
        };
        self.jobs.set_phase(id, phase);
        Ok(Outcome::Done)
    }

    /// Finishes a command that was paused, preempted or restarted before its success was known.
    pub(super) fn finish_if_succeeded_in_queue(&mut self, id: &JobId) -> CommandResult {
        let job = self.require_job(id)?;
        let is_due = job.phase == JobPhase::Waiting && job.has_succeeded();
        if self.version < ClusterVersion::LATE_SUCCESSES || !is_due {
            return Ok(Outcome::Done);
        }
        self.job_mut(id)?.paused = None;
        self.finish_command(id)
    }

    /// Handles a further report about a worker that has ended. It counts only if the worker of a
    /// command was given up with its node, and turns out to have succeeded. If that loss has failed
    /// the job, it is finished after all, so that nobody resumes it.
    pub(super) fn accept_late_success(
        &mut self,
        worker: &WorkerRef,
        exit_report: ExitReport,
    ) -> CommandResult {
        let (job, assigned) = self.current_worker(worker)?;
        let has_failed = matches!(&assigned.process, WorkerProcess::Ended(exit) if !exit.clean);
        let has_job_failed = matches!(job.phase, JobPhase::Failed { .. }) && job.removed.is_none();
        let may_run_again = job.is_command() && (has_job_failed || !job.phase.is_over());
        let is_correction = may_run_again && has_failed && exit_report.clean;
        if self.version < ClusterVersion::LATE_SUCCESSES || !is_correction {
            return Ok(Outcome::Unchanged);
        }
        if let Some(assigned) = self.job_mut(&worker.job)?.workers.get_mut(&worker.worker) {
            assigned.process = WorkerProcess::Ended(truncate_exit_report(exit_report));
        }
        if has_job_failed && self.require_job(&worker.job)?.has_succeeded() {
            return self.finish_command(&worker.job);
        }
        self.finish_if_succeeded_in_queue(&worker.job)
    }

    /// Restarts the job in the same slots if possible, and otherwise leaves it in the queue.
    fn restart_command(&mut self, id: &JobId, reason: &str) -> CommandResult {
        let job = self.job_mut(id)?;
        job.runs.restarts += 1;
        let reason = first_line(reason).to_owned();
        job.runs.restart_reason = Some(truncate_text(reason, MAX_SUMMARY_REASON_BYTES));
        let workers = job.workers.values();
        let slots = Vec::from_iter(workers.map(|worker| (worker.node.clone(), worker.slot)));
        self.jobs.set_phase(id, JobPhase::Waiting);
        // A node that reports unusable slots may have lost the GPU that caused the failure, so let
        // the scheduler choose new slots.
        let mut nodes = slots.iter().filter_map(|(node, _)| self.nodes.get(node));
        if nodes.any(|node| node.offer.withheld.is_some()) {
            return Ok(Outcome::Done);
        }
        // If a slot is gone, the job stays in the queue.
        self.place_workers(id, &slots).or(Ok(Outcome::Done))
    }

    /// Fails a command job after a recovery from a backup. The command may have run since the
    /// backup was taken, and must not run twice unless a user asks for that.
    pub(super) fn fail_recovered_command(&mut self, id: &JobId) {
        let headline =
            "the cluster was recovered from a backup, so the command's result is unknown";
        let hint = format!("`convoy resume {id}` runs it again");
        let reason = format!("{headline}; {hint}");
        let diagnostic = Some(Box::new(
            Diagnostic::error(Code::NODE_LOST, headline).hint(hint),
        ));
        if self.fail_job(id, reason, diagnostic).is_ok() {
            let unix_ms = self.events.latest_unix_ms();
            self.jobs.update(id, |job| {
                job.times.ended = Some(unix_ms);
                job.measure_running_time(None, unix_ms);
            });
        }
    }
}
