//! What a job has to show for its steps, evaluations and checkpoints, in the order in which it came to them.
//!
//! **Invariant:** a checkpoint is committed once all that was evaluated up to its step is recorded. A job that goes back to it evaluates only
//! what comes after.

use std::collections::BTreeMap;

use convoy_common::ids::{Generation, Rank, StepIndex, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::copies::CopyCollector;
use convoy_state_machine::job::Job;
use convoy_state_machine::records::{CopyReport, Evaluation, Member};
use convoy_state_machine::slices::SliceCollector;
use convoy_state_machine::version::ClusterVersion;

use super::{Context, LiveJob};
use crate::leader::SliceWritten;
use crate::leader::proposals::Waiting;

/// Results of which the state does not know.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// Evaluations that members reported and that were not proposed yet. All members report the same: should whoever was first be refused,
    /// another's word counts.
    evaluated: Vec<(WorkerRef, Generation, Evaluation)>,
    /// Slices of checkpoints that are not complete.
    slices: SliceCollector,
    /// The same where nodes keep whole copies.
    copies: CopyCollector,
    /// Checkpoints that are complete and were not proposed yet, by their steps: who said so last, and what commits them.
    complete: BTreeMap<StepIndex, (WorkerRef, Command)>,
}

impl Results {
    /// Whether there are some that were not proposed.
    pub(super) fn are_waiting(&self) -> bool {
        !self.evaluated.is_empty() || !self.complete.is_empty()
    }

    /// The most parts that were reported of a checkpoint that is not complete.
    pub(super) fn most_parts(&self) -> usize {
        let slices = self.slices.incomplete().map(|(_, slices)| slices).max();
        self.copies.max_reported_copies().or(slices).unwrap_or(0)
    }

    /// All members say the same: the first is proposed, the others are kept until it is recorded. So is a later evaluation: a proposal may be
    /// put off, and one that overtook another would have it refused by clusters that are not elastic.
    pub(super) fn evaluated(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        generation: Generation,
        mut evaluation: Evaluation,
    ) {
        cx.ensure_started(worker, generation);
        if cx.cluster.version() < ClusterVersion::RESUMABLE {
            evaluation.validation = None;
            evaluation.metrics.clear();
            evaluation.score = None;
            evaluation.without_accuracy = false;
        }
        if cx.cluster.version() < ClusterVersion::PORTABLE {
            evaluation.ranking = None;
            evaluation.skipped_samples = None;
        }
        if cx.job.evaluations.contains(&evaluation) {
            return;
        }
        if rank_of(cx, worker, generation).is_none() {
            tracing::info!(%worker, %generation, "evaluation is not used: no such member of this generation is known");
            return;
        }
        let evaluated = (worker.clone(), generation, evaluation);
        self.evaluated.push(evaluated);
        self.propose_evaluation(cx);
    }

    /// Proposes the first evaluation that is not recorded, unless one is on its way.
    fn propose_evaluation(&mut self, cx: &mut Context<'_>) {
        if self.evaluated.is_empty() || evaluations_under_way(cx).next().is_some() {
            return;
        }
        self.evaluated
            .retain(|(_, _, evaluation)| !is_recorded(cx.job, evaluation));
        let steps = self.evaluated.iter();
        let steps = steps.map(|(_, _, evaluation)| evaluation.step);
        if let Some((first, _)) = steps.enumerate().min_by_key(|(_, step)| *step) {
            let (worker, generation, evaluation) = self.evaluated.remove(first);
            report(cx, &worker, generation, evaluation);
        }
    }

    /// Proposes what this worker evaluated before its end is: its word counts no longer then, and nobody else may know.
    pub(super) fn propose_last(&mut self, cx: &mut Context<'_>, worker: &WorkerRef) {
        let own = self.evaluated.extract_if(.., |(by, _, _)| by == worker);
        for (_, generation, evaluation) in own {
            report(cx, worker, generation, evaluation);
        }
    }

    /// Proposes what waits for no evaluation any more.
    pub(super) fn propose(&mut self, cx: &mut Context<'_>) {
        self.propose_evaluation(cx);
        self.propose_checkpoints(cx);
    }

    /// After which steps evaluations were reported that are not recorded: whoever was first with one may have been refused.
    pub(super) fn unrecorded_evaluations(
        &self,
        cx: &Context<'_>,
    ) -> impl Iterator<Item = StepIndex> {
        let reported = self.evaluated.iter().map(|(_, _, evaluation)| evaluation);
        let unrecorded = reported.filter(|evaluation| !is_recorded(cx.job, evaluation));
        let unrecorded = unrecorded.map(|evaluation| evaluation.step);
        unrecorded.chain(evaluations_under_way(cx))
    }

    fn propose_checkpoints(&mut self, cx: &mut Context<'_>) {
        if self.complete.is_empty() {
            return;
        }
        let first = self.unrecorded_evaluations(cx).min();
        // Also for the evaluation after as many steps: the last checkpoint may be written after that.
        let may_go = |step: &StepIndex| first.is_none_or(|first| *step < first);
        let ready = self.complete.extract_if(.., |step, _| may_go(step));
        for (_, (worker, command)) in ready {
            cx.proposals.propose(command, Waiting::Report(worker));
        }
    }

    /// All of a checkpoint is written; `command` commits it.
    fn checkpoint_complete(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        step: StepIndex,
        command: Command,
    ) {
        self.complete.insert(step, (worker.clone(), command));
        self.propose_checkpoints(cx);
    }
}

impl LiveJob {
    /// A member wrote its part of a checkpoint.
    pub(super) fn slice_written(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        written: SliceWritten,
    ) {
        let SliceWritten { key, report } = written;
        let step = key.step;
        let Some(own) = rank_of(cx, worker, key.generation) else {
            tracing::info!(%worker, generation = %key.generation, "slice is not used: no such member of this generation is known");
            return;
        };
        let given = report.slice.rank;
        if own != given {
            let text = format!("{worker} reported a slice of rank {given}, its rank is {own}");
            return self.note(cx, Cause::CoordinatorDecision(text));
        }
        cx.ensure_started(worker, key.generation);
        let members = cx.members_of(key.generation).len();
        let slices = &mut self.results.slices;
        let Some(command) = slices.on_written(worker, key, report, members) else {
            return;
        };
        if let Command::CommitCheckpoint { key, slices, .. } = &command {
            let own = |member: &Member| slices.iter().find(|own| own.slice.rank == member.rank);
            let weights = |member: &Member| Some(&own(member)?.weights_sha256);
            if self.do_weights_differ(cx, key, weights) {
                return;
            }
        }
        self.results.checkpoint_complete(cx, worker, step, command);
    }

    /// One of the ranks that keep a checkpoint wrote all of it, as its job has no folder that all nodes see.
    pub(super) fn copy_written(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        written: SliceWritten,
        keepers: &[Rank],
    ) {
        let SliceWritten { key, report } = written;
        let (job, step) = (cx.job, key.step);
        let known = job.workers.get(&worker.worker);
        let known = known.filter(|known| known.incarnation == worker.incarnation);
        let rank = rank_of(cx, worker, key.generation);
        let Some(known) = known.filter(|_| rank.is_some_and(|rank| keepers.contains(&rank))) else {
            tracing::info!(%worker, generation = %key.generation, "copy of a checkpoint that this worker does not keep is not used");
            return;
        };
        cx.ensure_started(worker, key.generation);
        let copy = CopyReport {
            node: known.node.clone(),
            folder: key.folder.clone(),
            report,
        };
        let copies = &mut self.results.copies;
        let Some(command) = copies.on_written(worker, key, copy, keepers.len()) else {
            return;
        };
        if let Command::CommitCopies { key, copies, .. } = &command {
            let weights = |member: &Member| {
                let node = &job.workers.get(&member.worker.worker)?.node;
                let own = copies.iter().find(|copy| copy.node == *node);
                let own = own.filter(|_| keepers.contains(&member.rank));
                Some(&own?.report.weights_sha256)
            };
            if self.do_weights_differ(cx, key, weights) {
                return;
            }
        }
        self.results.checkpoint_complete(cx, worker, step, command);
    }
}

fn report(
    cx: &mut Context<'_>,
    worker: &WorkerRef,
    generation: Generation,
    evaluation: Evaluation,
) {
    cx.report(worker, generation, |by| Command::RecordEvaluation {
        by,
        evaluation,
    });
}

fn is_recorded(job: &Job, evaluation: &Evaluation) -> bool {
    let mut recorded = job.evaluations.iter();
    recorded.any(|recorded| recorded.step == evaluation.step)
}

/// After which steps evaluations are on their way to the state. They may be refused for now, as while leadership is handed over, and
/// come after whatever is proposed next.
fn evaluations_under_way(cx: &Context<'_>) -> impl Iterator<Item = StepIndex> {
    cx.proposals.under_way().filter_map(|command| {
        let Command::RecordEvaluation { by, evaluation } = command else {
            return None;
        };
        (by.worker.job == cx.job.id).then_some(evaluation.step)
    })
}

/// The worker's rank in a generation. None also where that is forgotten: a worker tells a new leader again what it reported long ago.
fn rank_of(cx: &Context<'_>, worker: &WorkerRef, generation: Generation) -> Option<Rank> {
    let mut members = cx.members_of(generation).iter();
    let own = members.find(|member| member.worker == *worker)?;
    Some(own.rank)
}
