//! Collects the evaluations and checkpoints that a job's workers report, and commits them in step
//! order.
//!
//! **Invariant:** a checkpoint is committed only after all evaluations up to its step are recorded,
//! because a job that rolls back to it doesn't repeat them.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Generation, Rank, StepIndex, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::copies::CopyCollector;
use convoy_state_machine::job::Job;
use convoy_state_machine::keyed_queue::{Keyed, KeyedQueue};
use convoy_state_machine::records::{CopyReport, Evaluation, Member};
use convoy_state_machine::slices::SliceCollector;

use super::{JobContext, LiveJob};
use crate::leader::SliceWritten;
use crate::leader::proposals::Waiter;

/// Reported results that haven't been proposed yet.
#[derive(Debug, Default)]
pub(super) struct PendingResults {
    /// The reported evaluations, by step. All members report the same evaluation; the duplicates
    /// are kept as a fallback in case the first report is rejected.
    evaluations: BTreeMap<StepIndex, KeyedQueue<EvaluationReport>>,
    /// The reported slices (one worker's file each) of checkpoints that are not complete yet.
    slices: SliceCollector,
    /// Like `slices`, for jobs whose nodes each write a whole copy.
    copies: CopyCollector,
    /// By step: the worker whose report completed the checkpoint, and the command that commits it.
    complete_checkpoints: BTreeMap<StepIndex, (WorkerRef, Command)>,
}

#[derive(Debug)]
struct EvaluationReport {
    worker: WorkerRef,
    generation: Generation,
    evaluation: Evaluation,
}

impl Keyed for EvaluationReport {
    type Key = WorkerRef;

    fn key(&self) -> WorkerRef {
        self.worker.clone()
    }
}

impl PendingResults {
    pub(super) fn has_pending(&self) -> bool {
        !self.evaluations.is_empty() || !self.complete_checkpoints.is_empty()
    }

    /// The largest number of parts reported for any incomplete checkpoint.
    pub(super) fn max_reported_parts(&self) -> usize {
        let slices = self.slices.incomplete().map(|(_, slices)| slices).max();
        self.copies.max_reported_copies().or(slices).unwrap_or(0)
    }

    /// Queues an evaluation. Only one is proposed at a time: a proposal may be deferred, and a
    /// cluster without `ELASTIC_JOBS` rejects an evaluation that a later one has overtaken.
    pub(super) fn on_evaluated(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        generation: Generation,
        evaluation: Evaluation,
    ) {
        cx.ensure_started(worker, generation);
        if cx.job.evaluations.contains(&evaluation) {
            return;
        }
        if cx.rank_of(worker, generation).is_none() {
            tracing::info!(%worker, %generation, "ignored an evaluation from a worker that is not part of the reported generation");
            return;
        }
        let reports = self.evaluations.entry(evaluation.step).or_default();
        reports.push(EvaluationReport {
            worker: worker.clone(),
            generation,
            evaluation,
        });
        self.propose_evaluation(cx);
    }

    /// Proposes the earliest unrecorded evaluation, unless one is in flight.
    fn propose_evaluation(&mut self, cx: &mut JobContext<'_>) {
        if self.evaluations.is_empty() || cx.proposals.evaluations(&cx.job.id).next().is_some() {
            return;
        }
        self.evaluations
            .retain(|step, reports| !reports.is_empty() && !is_recorded(cx.job, *step));
        let mut queues = self.evaluations.values_mut();
        if let Some(earliest) = queues.find_map(KeyedQueue::pop_front) {
            record_evaluation(cx, earliest);
        }
    }

    /// Proposes a worker's queued evaluations before its exit is proposed. Afterwards they would be
    /// rejected, and no other worker may have them.
    pub(super) fn flush_worker(&mut self, cx: &mut JobContext<'_>, worker: &WorkerRef) {
        for reports in self.evaluations.values_mut() {
            while let Some(report) = reports.remove(worker) {
                record_evaluation(cx, report);
            }
        }
    }

    /// Proposes the results that no earlier evaluation is blocking.
    pub(super) fn propose_ready(&mut self, cx: &mut JobContext<'_>) {
        self.propose_evaluation(cx);
        self.propose_checkpoints(cx);
    }

    /// The steps of the evaluations that were reported but aren't recorded yet.
    pub(super) fn unrecorded_evaluations(
        &self,
        cx: &JobContext<'_>,
    ) -> impl Iterator<Item = StepIndex> {
        let reported = self
            .evaluations
            .iter()
            .filter(|(_, reports)| !reports.is_empty());
        let steps = reported.map(|(step, _)| *step);
        let unrecorded = steps.filter(|step| !is_recorded(cx.job, *step));
        unrecorded.chain(cx.proposals.evaluations(&cx.job.id))
    }

    fn propose_checkpoints(&mut self, cx: &mut JobContext<'_>) {
        if self.complete_checkpoints.is_empty() {
            return;
        }
        let earliest_evaluation = self.unrecorded_evaluations(cx).min();
        // Also wait for an evaluation of the same step: the final checkpoint may be written after
        // it.
        let is_unblocked =
            |step: &StepIndex| earliest_evaluation.is_none_or(|evaluation| *step < evaluation);
        let ready = self
            .complete_checkpoints
            .extract_if(.., |step, _| is_unblocked(step));
        for (_, (worker, command)) in ready {
            cx.proposals.propose(command, Waiter::Report(worker));
        }
    }

    /// Commits the copies of `step` that are written, without waiting for other holders.
    pub(super) fn commit_written_copies(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        step: StepIndex,
    ) {
        if let Some(command) = self.copies.take_written(worker, step) {
            self.on_checkpoint_complete(cx, worker, step, command);
        }
    }

    /// Queues the `command` that commits a fully written checkpoint.
    fn on_checkpoint_complete(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        step: StepIndex,
        command: Command,
    ) {
        self.complete_checkpoints
            .insert(step, (worker.clone(), command));
        self.propose_checkpoints(cx);
    }
}

impl LiveJob {
    /// A member wrote its part of a checkpoint.
    pub(super) fn on_slice_written(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        written: SliceWritten,
    ) {
        let SliceWritten { key, report } = written;
        let step = key.step;
        let Some(rank) = cx.rank_of(worker, key.generation) else {
            tracing::info!(%worker, generation = %key.generation, "ignored a checkpoint file from a worker that is not part of the reported generation");
            return;
        };
        let reported_rank = report.slice.rank;
        if rank != reported_rank {
            let bug = Diagnostic::bug(format!(
                "{worker} reported a checkpoint slice of rank {reported_rank}, but its rank is \
                 {rank}"
            ));
            return self.record_fault(cx, Cause::CoordinatorDecision(bug));
        }
        if let Err(failure) = check_folder(cx.job, worker, &key.folder) {
            return self.record_fault(cx, Cause::CoordinatorDecision(failure));
        }
        cx.ensure_started(worker, key.generation);
        let members = cx.members_of(key.generation).len();
        let slices = &mut self.results.slices;
        // There is a command only once all members have reported their slices.
        let Some(command) = slices.on_written(worker, key, report, members) else {
            return;
        };
        if let Command::CommitCheckpoint { key, slices, .. } = &command {
            // The slices are complete, and ordered by rank.
            let report_of = |member: &Member| slices.get(member.rank.0 as usize);
            let weights = |member: &Member| Some(&report_of(member)?.weights_sha256);
            if self.handle_weights_mismatch(cx, key, weights) {
                return;
            }
        }
        self.results
            .on_checkpoint_complete(cx, worker, step, command);
    }

    /// A member wrote a whole checkpoint alone, into a shared folder.
    pub(super) fn on_whole_written(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        written: SliceWritten,
    ) {
        let SliceWritten { key, report } = written;
        if let Err(failure) = check_folder(cx.job, worker, &key.folder) {
            return self.record_fault(cx, Cause::CoordinatorDecision(failure));
        }
        cx.ensure_started(worker, key.generation);
        let step = key.step;
        let command = Command::CommitCheckpoint {
            worker: worker.clone(),
            key,
            slices: vec![report],
        };
        self.results
            .on_checkpoint_complete(cx, worker, step, command);
    }

    /// Handles a report that one of the ranks in `holders` wrote a whole checkpoint. Workers write
    /// whole copies when the job has no folder shared by all nodes.
    pub(super) fn on_copy_written(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        written: SliceWritten,
        holders: &[Rank],
    ) {
        let SliceWritten { key, report } = written;
        let (job, step) = (cx.job, key.step);
        let assigned = job.workers.get(&worker.worker);
        let assigned = assigned.filter(|assigned| assigned.incarnation == worker.incarnation);
        let rank = cx.rank_of(worker, key.generation);
        let is_holder = rank.is_some_and(|rank| holders.contains(&rank));
        let Some(assigned) = assigned.filter(|_| is_holder) else {
            tracing::info!(%worker, generation = %key.generation, "ignored a checkpoint copy from a worker that was not assigned to store it");
            return;
        };
        if let Err(failure) = check_folder(job, worker, &key.folder) {
            return self.record_fault(cx, Cause::CoordinatorDecision(failure));
        }
        cx.ensure_started(worker, key.generation);
        let copy = CopyReport {
            node: assigned.node.clone(),
            folder: key.folder.clone(),
            report,
        };
        let copies = &mut self.results.copies;
        // There is a command only once all holders have reported their copies.
        let Some(command) = copies.on_written(worker, key, copy, holders.len()) else {
            return;
        };
        if let Command::CommitCopies { key, copies, .. } = &command {
            // The digest of the copy on a member's node, for the members that wrote a copy.
            let weights = |member: &Member| {
                let node = &job.workers.get(&member.worker.worker)?.node;
                let member_copy = copies.iter().find(|copy| copy.node == *node);
                let member_copy = member_copy.filter(|_| holders.contains(&member.rank));
                Some(&member_copy?.report.weights_sha256)
            };
            if self.handle_weights_mismatch(cx, key, weights) {
                return;
            }
        }
        self.results
            .on_checkpoint_complete(cx, worker, step, command);
    }
}

/// Agents will verify, copy and delete the contents of a checkpoint's folder, so a sandboxed job
/// may only report a folder of its own.
fn check_folder(job: &Job, worker: &WorkerRef, folder: &str) -> Result<(), Diagnostic> {
    let folder = Path::new(folder);
    // This is `None` if the path ends in `..`, which has no file name.
    let job_folder = folder.file_name().and(folder.parent());
    let is_own = job_folder.is_some_and(|folder| folder.ends_with(worker.job.as_str()));
    if job.is_confined() && !is_own {
        let text = format!("{worker} reported a checkpoint outside its job's folder");
        return Err(Diagnostic::error(Code::ACCESS_DENIED, text));
    }
    Ok(())
}

fn record_evaluation(cx: &mut JobContext<'_>, report: EvaluationReport) {
    let evaluation = report.evaluation;
    let command = |by| Command::RecordEvaluation { by, evaluation };
    cx.propose_report(&report.worker, report.generation, command);
}

fn is_recorded(job: &Job, step: StepIndex) -> bool {
    let mut recorded = job.evaluations.iter();
    recorded.any(|recorded| recorded.step == step)
}
