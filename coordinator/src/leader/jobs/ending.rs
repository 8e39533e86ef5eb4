//! Decides when a job is finished: all members (the workers of its current generation) are done,
//! and its final results are committed. Also handles workers and checkpoints that are late at the
//! end.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Generation, Position, WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::actions::describe_outcome;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::time::{MonotonicTime, Seconds};

use super::{JobContext, LiveJob};
use crate::config::ms;

/// The progress of a job's workers towards its end.
#[derive(Debug, Default)]
pub(super) struct Ending {
    /// Workers that are done with every step, evaluation and checkpoint.
    trained: BTreeSet<WorkerId>,
    /// When the latest worker was added to `trained`.
    trained_at: Option<MonotonicTime>,
    /// Each worker's currently failing writes.
    write_errors: BTreeMap<WorkerRef, Vec<String>>,
    /// When this leader saw that the job had ended.
    ended_at: Option<MonotonicTime>,
}

impl Ending {
    pub(super) fn trained(&self) -> &BTreeSet<WorkerId> {
        &self.trained
    }

    /// Call when the job continues in a new generation.
    pub(super) fn on_formed(&mut self) {
        self.trained.clear();
        self.trained_at = None;
    }

    /// Replaces the worker's write errors. Also restarts the final checkpoint's timeout, so that it
    /// doesn't expire as soon as a disk recovers.
    pub(super) fn set_write_errors(
        &mut self,
        worker: &WorkerRef,
        messages: Vec<String>,
        now: MonotonicTime,
    ) {
        if messages.is_empty() {
            self.write_errors.remove(worker);
        } else {
            self.write_errors.insert(worker.clone(), messages);
        }
        if self.trained_at.is_some() {
            self.trained_at = Some(now);
        }
    }

    /// Call when a worker opens a session. The worker then sends its current errors again.
    pub(super) fn clear_write_errors(&mut self, worker: &WorkerRef) {
        self.write_errors.remove(worker);
    }

    /// The failing writes of the job's live workers.
    pub(super) fn write_errors(&self, job: &Job) -> BTreeMap<WorkerId, Vec<String>> {
        let reported = self.write_errors.iter();
        reported
            .filter(|(worker, _)| job.is_live(worker))
            .map(|(worker, messages)| (worker.worker, messages.clone()))
            .collect()
    }

    /// The time since the latest worker finished, if that exceeds the final checkpoint's timeout.
    fn overdue(&self, cx: &JobContext<'_>) -> Option<Seconds> {
        let waited_ms = cx.now.ms_since(self.trained_at?);
        (waited_ms >= ms(cx.timings.final_checkpoint_timeout)).then_some(Seconds { ms: waited_ms })
    }

    /// Evicts a member that isn't done long after the others, probably because its storage hangs.
    /// Keeps waiting while any worker reports a write error.
    pub(super) fn evict_unfinished(&self, cx: &JobContext<'_>) -> Option<Command> {
        let job = cx.job;
        let mut members = job.members();
        let late = members.find(|member| {
            job.is_live(&member.worker) && !self.trained.contains(&member.worker.worker)
        })?;
        let waited = self.overdue(cx)?;
        if !self.write_errors(job).is_empty() {
            return None;
        }
        Some(Command::EvictWorker {
            worker: late.worker.clone(),
            reason: format!("it was still running {waited} after the other workers finished"),
        })
    }

    fn are_all_trained(&self, job: &Job) -> bool {
        let mut members = job.members();
        members.all(|member| self.trained.contains(&member.worker.worker))
    }
}

impl LiveJob {
    /// A worker is done with every step, evaluation and checkpoint.
    pub(super) fn on_trained(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        generation: Generation,
        position: Position,
    ) {
        if !cx.is_member_of(worker, generation) {
            tracing::info!(%worker, %generation, step = %position.step, "ignored a stale completion report");
            return;
        }
        cx.ensure_started(worker, generation);
        if self.ending.trained.insert(worker.worker) {
            self.ending.trained_at = Some(cx.now);
        }
        // Record the final progress now: it can't be recorded after the job has ended.
        self.progress.record_now(cx);
        cx.request_round();
    }

    /// The reason to fail the job, if all members are done and the final checkpoint is overdue
    /// although no write is failing.
    pub(super) fn final_checkpoint_timeout(&self, cx: &JobContext<'_>) -> Option<Diagnostic> {
        let job = cx.job;
        let waited = self.ending.overdue(cx)?;
        let last = job.final_checkpoint();
        if last.is_some_and(|last| last.manifest_written)
            || !self.ending.write_errors(job).is_empty()
            || !self.ending.are_all_trained(job)
        {
            return None;
        }
        // If no member is left, replacements will start over.
        if !job.members().any(|member| job.is_live(&member.worker)) {
            return None;
        }
        let detail = match last {
            None => format!(
                "the workers had reported writing only {} of the checkpoint's parts",
                self.results.max_reported_parts()
            ),
            Some(last) => format!(
                "no worker reported writing the checkpoint's manifest in {}",
                last.key.folder
            ),
        };
        let headline =
            format!("the final checkpoint was not complete within {waited} of the last step");
        Some(Diagnostic::error(Code::CHECKPOINT_WRITE, headline).cause(detail))
    }

    /// The command that finishes the job, once all members are done and the final checkpoint's
    /// manifest is written.
    pub(super) fn finish(&self, cx: &JobContext<'_>) -> Option<Command> {
        let job = cx.job;
        let generation = job.newest_generation()?;
        // A resize or a replacement plans the next generation while this one trains. Once any
        // worker has switched to the next generation, the job must finish in that one.
        let successor = job.planned.as_ref();
        if successor.is_some_and(|successor| self.switch.has_started(successor.number)) {
            return None;
        }
        // If all members were lost before the generation's start was recorded, replacements finish
        // the job.
        if !generation.started || generation.members.is_empty() {
            return None;
        }
        if !self.ending.are_all_trained(job) {
            return None;
        }
        // This check comes after the cheap ones, because it scans all proposals in flight.
        if self.results.unrecorded_evaluations(cx).next().is_some() {
            return None;
        }
        // Wait for manifests and deletions, because the workers that do them exit with the job.
        // Also wait for a copy in progress: a user who sees the job end may power off a node.
        let is_busy =
            || cx.copies.is_busy(&job.id) || cx.copies.is_deleting(job, cx.cluster, cx.sessions);
        let is_cleaned_up =
            self.ending.overdue(cx).is_some() || (job.has_no_file_actions() && !is_busy());
        let last = job.final_checkpoint()?;
        if !last.manifest_written || !is_cleaned_up {
            return None;
        }
        let evaluation = job.evaluations.last().map(|last| last.step);
        Some(Command::FinishJob {
            job: job.id.clone(),
            generation: generation.number,
            evaluation,
            checkpoint: last.key.step,
        })
    }

    /// Records and logs the job's end, the first time it is seen.
    pub(in crate::leader) fn record_end(&mut self, cx: &JobContext<'_>) {
        let job = cx.job;
        if !job.phase.is_over() || self.ending.ended_at.is_some() {
            return;
        }
        self.ending.ended_at = Some(cx.now);
        self.attempts.drop_current();
        self.stack_request = None;
        let reason = describe_outcome(job);
        match job.phase {
            JobPhase::Failed { .. } => tracing::error!(job = %job.id, %reason, "job failed"),
            JobPhase::Finished { .. } | JobPhase::Cancelled { .. } => {
                tracing::info!(job = %job.id, phase = %job.phase, %reason, "job is over");
            }
            JobPhase::Waiting | JobPhase::Forming | JobPhase::Training => {}
        }
    }

    /// Sets the end time of a job that ended under an earlier leader. This restarts the time that
    /// its workers have to exit.
    pub(in crate::leader) fn set_ended_at(&mut self, now: MonotonicTime) {
        self.ending.ended_at = Some(now);
    }

    /// When this leader saw that the job had ended.
    pub(in crate::leader) fn ended_at(&self) -> Option<MonotonicTime> {
        self.ending.ended_at
    }
}
