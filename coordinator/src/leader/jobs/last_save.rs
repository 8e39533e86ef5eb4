//! Has one worker save the job's last complete step before the state is gone: before the job fails
//! or is cancelled, and before its last members exit with an error or are evicted as hung.
//!
//! The worker writes a whole checkpoint alone, since its group may be broken. That checkpoint is
//! committed like any other. No other decision is made about the job in the meantime.

use std::collections::BTreeMap;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{StepIndex, WorkerRef};
use convoy_state_machine::command::Origin;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Command, Envelope};

use super::{JobContext, LiveJob};
use crate::config::ms;
use crate::leader::WorkerDirective;
use crate::leader::proposals::Waiter;

/// How many members are asked in turn. If none of them can save, the others are unlikely to.
const MAX_CANDIDATES: usize = 3;
/// How long a written checkpoint may take to get its manifest. It never does if it needs the part
/// of a worker that has been lost.
const COMMIT_TIMEOUT_MS: u64 = 10_000;
/// After these failures, the workers' state may be wrong or incomplete, or can't be written.
const UNSAVED_FAILURES: [Code; 5] = [
    Code::NOT_FINITE,
    Code::UNSAVED_STATE,
    Code::HARDWARE_MISMATCH,
    Code::NONDETERMINISTIC,
    Code::CHECKPOINT_WRITE,
];

#[derive(Debug, Default)]
pub(super) struct LastSave {
    /// The live workers that have reported a fatal error.
    failed: BTreeMap<WorkerRef, FailedWorker>,
    request: Option<SaveRequest>,
    /// What is proposed once the request has ended.
    decisions: Vec<Command>,
    cancellation: Option<Envelope>,
    /// The job has been saved for a cancellation or a failure, and has stopped training.
    is_final: bool,
}

#[derive(Debug)]
struct SaveRequest {
    worker: WorkerRef,
    /// The members to ask if `worker` has no state.
    fallbacks: Vec<WorkerRef>,
    response: Response,
    /// When the request was sent, or the response arrived.
    since: MonotonicTime,
}

#[derive(Clone, Copy, Debug)]
enum Response {
    Awaited,
    NoState,
    Written(StepIndex),
}

enum SaveStatus {
    Pending,
    /// The worker can't save, so another one is asked.
    Unable,
    /// The step is saved, or the time for that is over.
    Ended,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FailedWorker {
    #[default]
    Waiting,
    OrderedToExit,
}

impl LastSave {
    pub(super) fn is_running(&self) -> bool {
        self.request.is_some()
    }

    pub(super) fn on_failed(&mut self, cx: &mut JobContext<'_>, worker: &WorkerRef) {
        self.failed.entry(worker.clone()).or_default();
        cx.request_round();
    }

    /// The members that may hold the state. Those that have failed come first: their peers may not
    /// have completed the step before the failing one.
    fn candidates(&self, cx: &JobContext<'_>) -> Vec<WorkerRef> {
        // These include the members that are saving for a pause.
        let members = cx.job.last_members().map(|member| &member.worker);
        let mut candidates = Vec::from_iter(members.filter(|worker| can_save(cx, worker)));
        candidates.retain(|worker| self.failed.get(worker) != Some(&FailedWorker::OrderedToExit));
        candidates.sort_by_key(|worker| !self.failed.contains_key(worker));
        Vec::from_iter(candidates.into_iter().take(MAX_CANDIDATES).cloned())
    }
}

impl LiveJob {
    /// Cancels the job after its last step is saved. Returns false, and does nothing, if there is
    /// nothing to wait for.
    pub(in crate::leader) fn cancel_later(
        &mut self,
        cx: &mut JobContext<'_>,
        reason: String,
        origin: Option<Origin>,
    ) -> bool {
        if cx.job.phase != JobPhase::Training || self.last_save.is_final {
            return false;
        }
        let job = cx.job.id.clone();
        let cancellation = Command::CancelJob { job, reason }.with_origin(origin);
        // The save stops the training, so the cancellation must not be rejected afterwards.
        if !cx.cluster.admits_sender(&cancellation) || !self.start_last_save(cx) {
            return false;
        }
        self.last_save.cancellation = Some(cancellation);
        true
    }

    pub(super) fn fail_after_saving(&mut self, cx: &mut JobContext<'_>, failure: Diagnostic) {
        let saves = !UNSAVED_FAILURES.contains(&failure.code) && !self.last_save.is_final;
        let command = cx.fail_command(failure);
        match saves {
            true => self.decide_after_saving(cx, vec![command]),
            false => cx.propose_decision(command),
        }
    }

    pub(super) fn decide_after_saving(&mut self, cx: &mut JobContext<'_>, commands: Vec<Command>) {
        if self.start_last_save(cx) {
            self.last_save.decisions = commands;
            return;
        }
        for command in commands {
            cx.propose_decision(command);
        }
    }

    /// Lets the workers that have failed exit. If no other member remains, one of them saves the
    /// state first, and this returns true.
    pub(super) fn release_failed_workers(&mut self, cx: &mut JobContext<'_>) -> bool {
        let failed = &mut self.last_save.failed;
        failed.retain(|worker, _| cx.job.is_live(worker));
        if !failed.values().any(|state| *state == FailedWorker::Waiting) {
            return false;
        }
        let mut members = cx.job.live_members().map(|member| &member.worker);
        let has_survivor = members
            .any(|worker| !failed.contains_key(worker) && cx.sessions.worker(worker).is_some());
        if !has_survivor && self.start_last_save(cx) {
            return true;
        }
        self.order_failed_workers_to_exit(cx);
        false
    }

    /// Returns whether the job's other decisions must wait.
    pub(super) fn continue_last_save(&mut self, cx: &mut JobContext<'_>) -> bool {
        let Some(request) = self.last_save.request.take() else {
            return false;
        };
        match self.status_of(cx, &request) {
            SaveStatus::Pending => self.last_save.request = Some(request),
            SaveStatus::Unable if self.ask_to_save(cx, request.fallbacks) => {}
            SaveStatus::Unable | SaveStatus::Ended => self.conclude_last_save(cx),
        }
        true
    }

    #[cfg(test)]
    pub(in crate::leader) fn awaited_save(&self) -> Option<&WorkerRef> {
        let request = self.last_save.request.as_ref()?;
        matches!(request.response, Response::Awaited).then_some(&request.worker)
    }

    /// `step` is `None` if the worker has no state to offer.
    pub(super) fn on_state_saved(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        step: Option<StepIndex>,
    ) {
        let request = self.last_save.request.as_mut();
        let Some(request) = request.filter(|request| request.worker == *worker) else {
            return;
        };
        request.response = step.map_or(Response::NoState, Response::Written);
        request.since = cx.now;
        if let Some(step) = step {
            self.results.commit_written_copies(cx, worker, step);
        }
        cx.request_round();
    }

    fn status_of(&self, cx: &mut JobContext<'_>, request: &SaveRequest) -> SaveStatus {
        let job = cx.job;
        let waited_ms = cx.now.ms_since(request.since);
        let is_pending = match request.response {
            Response::NoState => return SaveStatus::Unable,
            Response::Awaited => {
                let write_errors = self.ending.write_errors(job);
                let is_failing = write_errors.contains_key(&request.worker.worker);
                if is_failing || !can_save(cx, &request.worker) {
                    return SaveStatus::Unable;
                }
                waited_ms < ms(cx.timings.final_checkpoint_timeout)
            }
            Response::Written(step) => {
                // A user who sees the job end may power off a node, so wait for a second copy too.
                cx.copies.back_up(job, cx.cluster, cx.sessions, cx.now);
                let is_busy = !job.has_no_file_actions() || cx.copies.is_busy(&job.id);
                (saved_step(job) < step || is_busy) && waited_ms < COMMIT_TIMEOUT_MS
            }
        };
        match is_pending {
            true => SaveStatus::Pending,
            false => SaveStatus::Ended,
        }
    }

    /// Returns whether a worker is saving now. A save that is in progress continues.
    fn start_last_save(&mut self, cx: &mut JobContext<'_>) -> bool {
        if self.last_save.request.is_some() {
            return true;
        }
        if cx.job.phase != JobPhase::Training || self.comparisons.is_rolling_back() {
            return false;
        }
        let candidates = self.last_save.candidates(cx);
        self.ask_to_save(cx, candidates)
    }

    /// Sends the request to the first of `candidates`. Returns false if there is none.
    fn ask_to_save(&mut self, cx: &mut JobContext<'_>, mut candidates: Vec<WorkerRef>) -> bool {
        if candidates.is_empty() {
            return false;
        }
        let worker = candidates.remove(0);
        tracing::info!(%worker, "asking a worker to save the job's last step");
        self.restart_forming();
        let checkpoint = saved_step(cx.job);
        self.send(cx, &worker, WorkerDirective::SaveState { checkpoint });
        self.last_save.request = Some(SaveRequest {
            worker,
            fallbacks: candidates,
            response: Response::Awaited,
            since: cx.now,
        });
        cx.request_round();
        true
    }

    fn conclude_last_save(&mut self, cx: &mut JobContext<'_>) {
        self.progress.record_now(cx);
        let decisions = std::mem::take(&mut self.last_save.decisions);
        let fails = matches!(decisions.first(), Some(Command::FailJob { .. }));
        let cancellation = self.last_save.cancellation.take().filter(|_| !fails);
        self.last_save.is_final = fails || cancellation.is_some();
        for command in decisions {
            cx.propose_decision(command);
        }
        if let Some(cancellation) = cancellation {
            let waiter = Waiter::Decision(cx.job.id.clone());
            cx.proposals.propose(cancellation, waiter);
        }
        if !self.last_save.is_final {
            self.order_failed_workers_to_exit(cx);
        }
        cx.request_round();
    }

    fn order_failed_workers_to_exit(&mut self, cx: &mut JobContext<'_>) {
        let failed = self.last_save.failed.clone().into_iter();
        for (worker, _) in failed.filter(|(_, state)| *state == FailedWorker::Waiting) {
            if can_save(cx, &worker) {
                let reason = "it has failed".to_owned();
                self.send(cx, &worker, WorkerDirective::Finish { reason });
            }
            self.last_save
                .failed
                .insert(worker, FailedWorker::OrderedToExit);
        }
    }
}

/// Whether evicting `workers` would lose steps that no checkpoint has.
pub(super) fn are_last_holders(job: &Job, workers: &[WorkerRef], at: StepIndex) -> bool {
    let mut members = job.live_members();
    at > saved_step(job) && members.all(|member| workers.contains(&member.worker))
}

fn can_save(cx: &JobContext<'_>, worker: &WorkerRef) -> bool {
    cx.job.is_live(worker) && cx.sessions.worker(worker).is_some()
}

/// The step of the job's newest complete checkpoint, or 0.
fn saved_step(job: &Job) -> StepIndex {
    let newest = job.restorable_checkpoint(None);
    newest.map_or(StepIndex(0), |newest| newest.key.step)
}
