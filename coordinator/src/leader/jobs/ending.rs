//! The end of a job: its members are done, and what it leaves behind is complete.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, Position, WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::actions::describe_outcome;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::time::{MonotonicTime, Seconds};

use super::{Context, LiveJob};
use crate::config::ms;

/// How far a job's workers are with its end.
#[derive(Debug, Default)]
pub(super) struct Ending {
    /// Workers that are done with every step, evaluation and checkpoint.
    trained: BTreeSet<WorkerId>,
    /// When the newest of them was.
    trained_at: Option<MonotonicTime>,
    /// What workers can't write at the moment.
    unwritten: BTreeMap<WorkerRef, Vec<String>>,
    /// When this leader saw that the job is over.
    over_since: Option<MonotonicTime>,
}

impl Ending {
    pub(super) fn trained(&self) -> &BTreeSet<WorkerId> {
        &self.trained
    }

    /// The job goes on in another generation.
    pub(super) fn formed(&mut self) {
        self.trained.clear();
        self.trained_at = None;
    }

    /// Nobody is late with the final checkpoint while a disk does not take it, nor at once when it does again.
    pub(super) fn keep_unwritten(
        &mut self,
        worker: &WorkerRef,
        sentences: Vec<String>,
        now: MonotonicTime,
    ) {
        if sentences.is_empty() {
            self.unwritten.remove(worker);
        } else {
            self.unwritten.insert(worker.clone(), sentences);
        }
        if self.trained_at.is_some() {
            self.trained_at = Some(now);
        }
    }

    /// A worker that attached says again what it can't write.
    pub(super) fn forget_unwritten(&mut self, worker: &WorkerRef) {
        self.unwritten.remove(worker);
    }

    /// What the job's workers can't write at the moment.
    pub(super) fn unwritten(&self, job: &Job) -> BTreeMap<WorkerId, Vec<String>> {
        let told = self.unwritten.iter();
        told.filter(|(worker, _)| job.is_live(worker))
            .map(|(worker, sentences)| (worker.worker, sentences.clone()))
            .collect()
    }

    /// For how long nobody else was done, if that is longer than a checkpoint may take.
    fn overdue(&self, cx: &Context<'_>) -> Option<Seconds> {
        let waited_ms = cx.now.ms_since(self.trained_at?);
        (waited_ms >= ms(cx.timings.last_checkpoint)).then_some(Seconds { ms: waited_ms })
    }

    /// A member that is not done long after others were: whatever it writes its last slice to does not answer. One that says what it
    /// waits for is waited for.
    pub(super) fn unfinished(&self, cx: &Context<'_>) -> Option<Command> {
        let job = cx.job;
        let mut members = job.members();
        let late = members.find(|member| {
            job.is_live(&member.worker) && !self.trained.contains(&member.worker.worker)
        })?;
        let waited = self.overdue(cx)?;
        self.unwritten(job)
            .is_empty()
            .then(|| Command::EvictWorker {
                worker: late.worker.clone(),
                reason: format!("it was not done {waited} after the others"),
            })
    }

    fn are_all_trained(&self, job: &Job) -> bool {
        let mut members = job.members();
        members.all(|member| self.trained.contains(&member.worker.worker))
    }
}

impl LiveJob {
    /// A worker is done with every step, evaluation and checkpoint.
    pub(super) fn trained(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        generation: Generation,
        position: Position,
    ) {
        if !cx.is_member_of(worker, generation) {
            tracing::info!(%worker, %generation, step = %position.step, "end of another generation is not used");
            return;
        }
        cx.ensure_started(worker, generation);
        if self.ending.trained.insert(worker.worker) {
            self.ending.trained_at = Some(cx.now);
        }
        // The last of it is not left to the next time: after the job's end there is none.
        self.progress.record_now(cx);
        cx.changed();
    }

    pub(super) fn late_last_checkpoint(&self, cx: &Context<'_>) -> Option<String> {
        let job = cx.job;
        let waited = self.ending.overdue(cx)?;
        let last = job.final_checkpoint();
        if last.is_some_and(|last| last.manifest_written)
            || !self.ending.unwritten(job).is_empty()
            || !self.ending.are_all_trained(job)
        {
            return None;
        }
        // Where nobody is left, others begin anew.
        job.members().find(|member| job.is_live(&member.worker))?;
        let what = match last {
            None => format!("{} of its slices were reported", self.results.most_parts()),
            Some(last) => format!("its manifest in {} was not reported", last.key.folder),
        };
        Some(format!(
            "the final checkpoint was not complete within {waited} of the last step: {what}"
        ))
    }

    /// The job is done when all members are and the final checkpoint's manifest is written.
    pub(super) fn finish(&self, cx: &Context<'_>) -> Option<Command> {
        let job = cx.job;
        let generation = job.newest_generation()?;
        let planned = job.planned.as_ref();
        let has_switched = planned.is_some_and(|planned| self.switch.has_begun(planned.number));
        // The only members may be gone before it was recorded that they began: then others finish the job.
        if !generation.started || generation.members.is_empty() || has_switched {
            return None;
        }
        if !self.ending.are_all_trained(job) {
            return None;
        }
        // Last, as it looks through all that waits for the log.
        if self.results.unrecorded_evaluations(cx).next().is_some() {
            return None;
        }
        // Whoever writes manifests and deletes checkpoints ends with the job. A user who sees the
        // end may switch a node off, so it also waits for a copy that is being made.
        let is_busy =
            || cx.copies.is_busy(&job.id) || cx.copies.is_deleting(job, cx.cluster, cx.sessions);
        let is_tidy =
            self.ending.overdue(cx).is_some() || (job.has_no_file_actions() && !is_busy());
        let last = job.final_checkpoint();
        let last = last.filter(|last| last.manifest_written && is_tidy)?;
        let evaluation = job.evaluations.last().map(|last| last.step);
        Some(Command::FinishJob {
            job: job.id.clone(),
            generation: generation.number,
            evaluation,
            checkpoint: last.key.step,
        })
    }

    /// Remembers when the job's end was seen, once.
    pub(in crate::leader) fn note_end(&mut self, cx: &Context<'_>) {
        let job = cx.job;
        if !job.phase.is_over() || self.ending.over_since.is_some() {
            return;
        }
        self.ending.over_since = Some(cx.now);
        self.attempts.drop_current();
        let reason = describe_outcome(job);
        match job.phase {
            JobPhase::Failed { .. } => tracing::error!(job = %job.id, %reason, "job failed"),
            JobPhase::Finished { .. } | JobPhase::Cancelled { .. } => {
                tracing::info!(job = %job.id, phase = %job.phase, %reason, "job is over");
            }
            JobPhase::Waiting | JobPhase::Forming | JobPhase::Training => {}
        }
    }

    /// The job was over before this leader began to lead: its workers get the time to end by themselves anew.
    pub(in crate::leader) fn is_over_since(&mut self, now: MonotonicTime) {
        self.ending.over_since = Some(now);
    }

    /// When this leader saw that the job is over.
    pub(in crate::leader) fn over_since(&self) -> Option<MonotonicTime> {
        self.ending.over_since
    }
}
