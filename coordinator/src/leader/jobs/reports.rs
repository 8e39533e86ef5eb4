//! What workers report, and which part of their job hears it.

use convoy_common::ids::{Generation, WorkerRef};
use convoy_state_machine::cause::Cause;
use convoy_state_machine::membership::FormationError;
use convoy_state_machine::numerics::NumericsClass;
use convoy_state_machine::records::{ClassResult, ClassResults, DatasetFingerprint, Evaluation};
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Command, CommandResult};

use super::{Context, LiveJob};
use crate::leader::WorkerReport;

impl LiveJob {
    pub(in crate::leader) fn reported(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        report: WorkerReport,
    ) {
        match report {
            WorkerReport::Heartbeat { unwritten: None } => {}
            WorkerReport::Heartbeat {
                unwritten: Some(sentences),
            } => {
                self.ending.keep_unwritten(worker, sentences, cx.now);
                cx.mark();
            }
            WorkerReport::Loading => cx.note_loading(worker),
            WorkerReport::Stopped { attempt, state } => self.stopped(cx, worker, attempt, state),
            WorkerReport::Ready {
                attempt,
                state_digest,
            } => self.ready(cx, worker, attempt, state_digest),
            WorkerReport::Switch(report) => self.switch_reported(cx, worker, report),
            WorkerReport::Loaded { dataset, numerics } => loaded(cx, worker, dataset, numerics),
            WorkerReport::StateHeld(held) => self.state_held(cx, worker, held),
            WorkerReport::ShardComputed(computed) => self.shard_computed(cx, worker, computed),
            WorkerReport::Broken {
                attempt,
                generation,
                reason,
                unreachable,
            } => self.broken(cx, worker, (attempt, generation), reason, &unreachable),
            WorkerReport::RestoreFailed {
                attempt,
                step,
                reason,
            } => self.restore_failed(cx, worker, attempt, step, &reason),
            WorkerReport::Progress(progress) => self.progress.reported(cx, worker, progress),
            WorkerReport::Activity(activity) => self.activity_reported(cx, worker, activity),
            WorkerReport::Evaluated {
                generation,
                evaluation,
                classes,
            } => self.evaluated(cx, worker, generation, (evaluation, classes)),
            WorkerReport::SliceWritten(slice) => self.slice_written(cx, worker, slice),
            WorkerReport::CopyWritten { copy, keepers } => {
                self.copy_written(cx, worker, copy, &keepers);
            }
            WorkerReport::ManifestWritten { generation, step } => {
                cx.report(worker, generation, |by| Command::ManifestWritten {
                    by,
                    step,
                });
            }
            WorkerReport::CheckpointDeleted { generation, step } => {
                let worker = worker.clone();
                cx.propose(Command::CheckpointDeleted {
                    worker,
                    generation,
                    step,
                });
            }
            WorkerReport::Trained {
                generation,
                position,
            } => self.trained(cx, worker, generation, position),
            WorkerReport::Failed { reason } => self.worker_failed(cx, worker, reason),
        }
    }

    fn evaluated(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        generation: Generation,
        (evaluation, classes): (Evaluation, Vec<ClassResult>),
    ) {
        let step = evaluation.step;
        self.results.evaluated(cx, worker, generation, evaluation);
        let results = ClassResults { step, classes };
        // One member tells of the classes, and says it again to each new leader.
        let is_known = cx.job.classes.as_deref() == Some(&results);
        let is_new = !results.classes.is_empty() && !is_known;
        if is_new && cx.cluster.version() >= ClusterVersion::RESUMABLE {
            cx.report(worker, generation, |by| Command::RecordClasses {
                by,
                results,
            });
        }
    }

    /// The state took a report, or refused it. The job would wait for ever for what a refused one stood for, unless it came from the past.
    pub(in crate::leader) fn report_answered(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        answer: CommandResult,
    ) {
        match answer {
            Ok(_) => {}
            Err(refusal) if refusal.is_stale() => {
                tracing::info!(%worker, %refusal, "report not used");
            }
            Err(refusal) => {
                let text = format!("a report of {worker} was refused: {refusal}");
                self.note(cx, Cause::CoordinatorDecision(text));
            }
        }
        // This may be the evaluation for which others waited.
        self.results.propose(cx);
    }

    /// Whether [`Self::tick`] has something to do.
    pub(in crate::leader) fn needs_ticks(&self) -> bool {
        self.results.are_waiting()
            || self.progress.newest().is_some() && self.over_since().is_none()
    }

    /// Proposes what waited for an evaluation that was not recorded although a member reported it, as that one may be gone; and how far the job
    /// is.
    pub(in crate::leader) fn tick(&mut self, cx: &mut Context<'_>) {
        self.results.propose(cx);
        self.progress.record(cx);
    }
}

/// A worker has loaded its job. One with other data than the job began with is no use.
fn loaded(
    cx: &mut Context<'_>,
    worker: &WorkerRef,
    dataset: DatasetFingerprint,
    numerics: Option<NumericsClass>,
) {
    let pinned = cx.job.dataset.as_ref();
    if let Some(pinned) = pinned.filter(|pinned| **pinned != dataset)
        && cx.outlives_workers()
        && let Some(named) = cx.named(worker)
    {
        let reason = FormationError::OtherDataset {
            job: worker.job.clone(),
            worker: named,
            given: dataset,
            pinned: pinned.clone(),
        };
        return cx.evict(worker, reason.to_string());
    }
    if let Some(session) = cx.sessions.worker_mut(worker) {
        session.numerics = numerics;
        session.has_loaded = true;
    }
    cx.changed();
}
