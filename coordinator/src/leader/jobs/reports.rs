//! Dispatches a worker's reports to the components of [`LiveJob`], the leader's in-memory state
//! about the worker's job.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Generation, StepIndex, WorkerRef};
use convoy_common::not_finite::NotFiniteStep;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::membership::FormationError;
use convoy_state_machine::numerics::NumericsClass;
use convoy_state_machine::records::{ClassResult, ClassResults, DatasetFingerprint, Evaluation};
use convoy_state_machine::{Command, CommandResult};

use super::{JobContext, LiveJob};
use crate::leader::WorkerReport;

impl LiveJob {
    pub(in crate::leader) fn on_report(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        report: WorkerReport,
    ) {
        match report {
            WorkerReport::Heartbeat { write_errors } => self.on_heartbeat(cx, worker, write_errors),
            WorkerReport::Loading => cx.record_loading(worker),
            WorkerReport::BatchWait { ms } => self.first_batches.record(cx, worker, ms),
            WorkerReport::DataWait(reason) => self.data_waits.record(cx, worker, reason),
            WorkerReport::StateSaved(step) => self.on_state_saved(cx, worker, step),
            WorkerReport::Stacks(stacks) => self.on_stacks(cx, worker, stacks),
            WorkerReport::Recording(recording) => cx.profiles.record(worker, recording),
            WorkerReport::NotFinite(step) => on_not_finite(cx, worker, step),
            WorkerReport::Stopped { attempt, state } => {
                self.on_attempt_response(cx, worker, attempt, |current| {
                    current.on_stopped(worker, attempt, state)
                })
            }
            WorkerReport::Ready {
                attempt,
                state_digest,
            } => self.on_attempt_response(cx, worker, attempt, |current| {
                current.on_ready(worker, attempt, state_digest)
            }),
            WorkerReport::Switch(report) => self.on_switch_report(cx, worker, report),
            WorkerReport::Loaded { dataset, numerics } => on_loaded(cx, worker, dataset, numerics),
            WorkerReport::StateHeld(held) => self.on_state_digest(cx, worker, held),
            WorkerReport::ShardComputed(computed) => self.on_shard_digest(cx, worker, computed),
            WorkerReport::Broken(report) => self.on_broken(cx, worker, report),
            WorkerReport::RestoreFailed {
                attempt,
                step,
                reason,
            } => self.on_restore_failed(cx, worker, attempt, step, &reason),
            WorkerReport::Progress(progress) => self.progress.on_report(cx, worker, progress),
            WorkerReport::Extremes(extremes) => self.progress.on_extremes(cx, worker, &extremes),
            WorkerReport::Activity(activity) => self.on_activity(cx, worker, activity),
            WorkerReport::Evaluated {
                generation,
                evaluation,
                classes,
            } => self.on_evaluated(cx, worker, generation, (evaluation, classes)),
            WorkerReport::SliceWritten(slice) => self.on_slice_written(cx, worker, slice),
            WorkerReport::WholeWritten(whole) => self.on_whole_written(cx, worker, whole),
            WorkerReport::CopyWritten { copy, holders } => {
                self.on_copy_written(cx, worker, copy, &holders);
            }
            WorkerReport::ManifestWritten { generation, step } => {
                let command = |by| Command::ManifestWritten { by, step };
                cx.propose_report(worker, generation, command);
            }
            WorkerReport::CheckpointDeleted { generation, step } => {
                on_checkpoint_deleted(cx, worker, generation, step);
            }
            WorkerReport::Trained {
                generation,
                position,
            } => self.on_trained(cx, worker, generation, position),
            WorkerReport::Failed(failure) => self.on_worker_failed(cx, worker, failure),
            WorkerReport::ScriptFailed(failure) => self.on_script_failed(cx, worker, failure),
        }
    }

    fn on_heartbeat(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        write_errors: Option<Vec<String>>,
    ) {
        if let Some(messages) = write_errors {
            self.ending.set_write_errors(worker, messages, cx.now);
            cx.invalidate_view();
        }
    }

    fn on_evaluated(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        generation: Generation,
        (evaluation, classes): (Evaluation, Vec<ClassResult>),
    ) {
        let step = evaluation.step;
        self.results
            .on_evaluated(cx, worker, generation, evaluation);
        let results = ClassResults { step, classes };
        // One member reports the per-class results, and resends them to each new leader.
        let is_recorded = cx.job.classes.as_deref() == Some(&results);
        let is_new = !results.classes.is_empty() && !is_recorded;
        if is_new {
            cx.propose_report(worker, generation, |by| Command::RecordClasses {
                by,
                results,
            });
        }
    }

    /// Handles the result of proposing a worker's report to the log. Unless the report was stale, a
    /// rejection is recorded as a fault, because the job would otherwise wait for the report
    /// forever.
    pub(in crate::leader) fn on_report_applied(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        result: CommandResult,
    ) {
        match result {
            Ok(_) => {}
            Err(rejection) if rejection.is_stale() => {
                tracing::info!(%worker, refusal = %rejection, "ignored a stale report from a worker");
            }
            Err(rejection) => {
                let text = format!("the coordinator rejected a report from {worker}: {rejection}");
                let failure = Diagnostic::error(Code::WORKER_FAILED, text);
                self.record_fault(cx, Cause::CoordinatorDecision(failure));
            }
        }
        // Other results may have been waiting for this one.
        self.results.propose_ready(cx);
    }

    /// Whether [`Self::tick`] has something to do.
    pub(in crate::leader) fn needs_ticks(&self) -> bool {
        let has_progress_to_record = self.progress.newest().is_some() && self.ended_at().is_none();
        self.results.has_pending()
            || has_progress_to_record
            || self.progress.has_unrecorded_curves()
    }

    /// Proposes the job's progress and any pending results. Results may be held back by an
    /// evaluation that is still unrecorded because the worker that first reported it is gone.
    pub(in crate::leader) fn tick(&mut self, cx: &mut JobContext<'_>) {
        self.results.propose_ready(cx);
        self.progress.record(cx);
    }
}

/// Marks a worker as loaded, or evicts it if its dataset differs from the job's.
fn on_loaded(
    cx: &mut JobContext<'_>,
    worker: &WorkerRef,
    dataset: DatasetFingerprint,
    numerics: Option<NumericsClass>,
) {
    let pinned = cx.job.dataset.as_ref();
    if let Some(pinned) = pinned.filter(|pinned| **pinned != dataset)
        && cx.survives_worker_loss()
        && let Some(location) = cx.locate(worker)
    {
        let reason = FormationError::OtherDataset {
            job: worker.job.clone(),
            worker: location,
            given: dataset,
            pinned: pinned.clone(),
        };
        return cx.evict(worker, reason.diagnostic(cx.job).to_string());
    }
    if let Some(session) = cx.sessions.worker_mut(worker) {
        session.numerics = numerics;
        session.has_loaded = true;
    }
    cx.request_round();
}

/// Records a step with NaN or infinite values. It is proposed at once, so that it precedes the end
/// of the job in the log.
fn on_not_finite(cx: &mut JobContext<'_>, worker: &WorkerRef, step: Box<NotFiniteStep>) {
    // `not_finite_index` is where the step would be recorded, or `None` if it wouldn't be.
    let is_new = cx.job.not_finite_index(step.step).is_some();
    if is_new {
        let worker = worker.clone();
        cx.propose(Command::RecordNotFinite { worker, step });
    }
}

fn on_checkpoint_deleted(
    cx: &mut JobContext<'_>,
    worker: &WorkerRef,
    generation: Generation,
    step: StepIndex,
) {
    cx.propose(Command::CheckpointDeleted {
        worker: worker.clone(),
        generation,
        step,
    });
}
