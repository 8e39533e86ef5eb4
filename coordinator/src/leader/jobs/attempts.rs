//! Attempts to form a job's next generation (set of workers). The candidates are sent `Stop` and
//! then `Prepare`, and the generation is committed once all are ready.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Attempt, WorkerId, WorkerRef};
use convoy_common::topology::has_shortcuts;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::command::Formation;
use convoy_state_machine::failure;
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::{
    Candidate, FormationAttempt, FormationError, FormationInput, FormationStep, HistorySummary,
    Rollback, ShardPlanner,
};
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Command, CommandResult};

use super::spares::limit_group;
use super::{JobContext, LiveJob};
use crate::config::ms;
use crate::leader::WorkerDirective;
use crate::leader::proposals::Waiter;

/// The leader's volatile state about the attempts to form one generation.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    current: Option<FormationAttempt>,
    /// When the first attempt started. Later attempts share its deadline.
    since: Option<MonotonicTime>,
    /// When this leader saw the job's workers get their slots.
    placed_at: Option<MonotonicTime>,
    /// Whether all workers have been attached at the same time.
    all_attached_once: bool,
}

impl Attempts {
    pub(super) fn current(&self) -> Option<&FormationAttempt> {
        self.current.as_ref()
    }

    pub(super) fn drop_current(&mut self) -> Option<FormationAttempt> {
        self.current.take()
    }

    /// Call when the worker's session ends, since directives sent to it may have been lost.
    pub(super) fn drop_current_involving(&mut self, worker: &WorkerRef) {
        self.current
            .take_if(|formation_attempt| formation_attempt.has_candidate(worker));
    }

    /// Drops the current attempt, and gives the next one a fresh deadline.
    pub(super) fn end(&mut self) {
        self.current = None;
        self.since = None;
    }

    /// Starts over with a different set of workers.
    pub(super) fn reset(&mut self) {
        self.end();
        self.all_attached_once = false;
    }

    pub(super) fn on_placed(&mut self, now: MonotonicTime) {
        self.placed_at = Some(now);
    }

    /// When the leader began to wait for the newly placed workers to connect. `None` once they have
    /// all been connected at the same time.
    pub(super) fn awaits_workers_since(&self) -> Option<MonotonicTime> {
        self.placed_at.filter(|_| !self.all_attached_once)
    }

    /// Starts the wait for the workers now, unless this leader already saw their placement.
    pub(super) fn await_workers(&mut self, now: MonotonicTime) {
        self.placed_at.get_or_insert(now);
    }

    /// The candidates that the current attempt waits for.
    pub(super) fn unresponsive(&self) -> Vec<WorkerRef> {
        let current = self.current.as_ref();
        current.map_or_else(Vec::new, FormationAttempt::unresponsive)
    }
}

impl LiveJob {
    /// Explains why the current attempt is overdue. Returns `None` until it is overdue and the
    /// stack traces of the unresponsive workers have been collected.
    fn overdue_attempt(&mut self, cx: &mut JobContext<'_>) -> Option<String> {
        let current = self.attempts.current()?;
        let overdue = current.overdue(ms(cx.timings.forming_timeout), cx.now)?;
        let reason = overdue.to_string();
        if self.data_waits.delays_forming(cx) {
            return None;
        }
        let unresponsive = self.attempts.unresponsive();
        // `locate` asks the workers for their stacks, and returns `None` until they have arrived.
        Some(self.locate(cx, &unresponsive)?.explain(&reason, ""))
    }

    /// Like [`Self::overdue_attempt`], for a job that fails because of it.
    pub(super) fn overdue_failure(&mut self, cx: &mut JobContext<'_>) -> Option<Diagnostic> {
        let reason = self.overdue_attempt(cx)?;
        Some(failure::from_text(Code::GROUP_BROKEN, &reason))
    }

    /// Evicts a worker that sends heartbeats but blocks the attempt by not responding.
    pub(super) fn evict_overdue(&mut self, cx: &mut JobContext<'_>) -> Option<Command> {
        let reason = self.overdue_attempt(cx)?;
        let worker = self.attempts.unresponsive().into_iter().next()?;
        self.attempts.end();
        Some(Command::EvictWorker { worker, reason })
    }

    /// Starts forming a generation of `workers`, by sending each of them `Stop`.
    pub(super) fn start_attempt(&mut self, cx: &mut JobContext<'_>, workers: &[WorkerRef]) {
        let attempt = cx.leadership.next_attempt();
        let workers = &limit_group(cx, workers.to_vec());
        let input = formation_input(cx.job, self.candidates(cx, workers));
        self.switch.drop_plan();
        let attempts = &mut self.attempts;
        attempts.all_attached_once = true;
        // A flapping worker causes one attempt after another, so they all share one deadline.
        let since = *attempts.since.get_or_insert(cx.now);
        attempts.current = Some(FormationAttempt::new(attempt, input, since));
        // Whatever the attempt's outcome, the previous generation can't continue, because its
        // workers are stopped.
        self.recovery.mark_broken(format!(
            "the workers were stopped to regroup (attempt {attempt})"
        ));
        tracing::info!(job = %cx.job.id, %attempt, workers = workers.len(), "attempt begins");
        cx.invalidate_view();
        for worker in workers {
            self.send(cx, worker, WorkerDirective::Stop { attempt });
        }
    }

    /// Describes these workers as candidates, from what they reported in their sessions.
    pub(super) fn candidates(
        &self,
        cx: &JobContext<'_>,
        workers: &[WorkerRef],
    ) -> BTreeMap<WorkerId, Candidate> {
        let shard_us = self.activities.shard_times();
        let candidates = workers.iter().filter_map(|worker| {
            let session = cx.sessions.worker(worker)?;
            let node = &cx.job.workers.get(&worker.worker)?.node;
            let candidate = Candidate {
                node: node.clone(),
                is_on_slow_node: cx.cluster.is_slow_for(node, cx.job),
                data_address: session.data_address.clone(),
                build: session.build.clone(),
                numerics: session.numerics.clone(),
                shard_us: shard_us(worker.worker),
                supports_spares: cx.supports_spares(worker),
                is_leaving: cx.is_leaving(worker),
                worker: worker.clone(),
            };
            Some((candidate.worker.worker, candidate))
        });
        candidates.collect()
    }

    /// Handles a worker's response to `Stop` or `Prepare`: `record` passes it to the current
    /// attempt, whose next step is then performed.
    pub(super) fn on_attempt_response(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
        record: impl FnOnce(&mut FormationAttempt) -> Result<FormationStep, Box<FormationError>>,
    ) {
        let Some(current) = &mut self.attempts.current else {
            return self.on_unknown_attempt(cx, worker, attempt);
        };
        match record(current) {
            Ok(FormationStep::Wait) => cx.invalidate_view(),
            Ok(FormationStep::Ignore(stale)) => {
                tracing::info!(%stale, "ignored a stale reply from a worker")
            }
            Ok(FormationStep::Prepare(plan)) => {
                cx.invalidate_view();
                let plan = Arc::new(plan);
                let workers = plan.members.iter().map(|member| &member.worker);
                let security_of = self.ring.decide(cx.job, cx.sessions, workers);
                let has_shortcuts = has_shortcuts(plan.members.len());
                for member in &plan.members {
                    let directive = WorkerDirective::Prepare {
                        attempt,
                        plan: Arc::clone(&plan),
                        security: security_of(member.worker.worker),
                        peers_of: has_shortcuts.then_some(member.worker.worker),
                        job: cx.job.id.clone(),
                    };
                    self.send(cx, &member.worker, directive);
                }
            }
            Ok(FormationStep::RollBack(rollback)) if is_rollback_outdated(cx, &rollback) => {
                tracing::info!(%attempt, "a newer checkpoint was completed while the workers were regrouping; regrouping again");
                self.restart_forming();
                cx.invalidate_view();
            }
            Ok(FormationStep::RollBack(rollback)) => self.propose_rollback(cx, attempt, rollback),
            Ok(FormationStep::Form(formation)) => commit(cx, formation),
            Err(formation_error) => match *formation_error {
                // The workers' training states differ, which a rollback may resolve.
                FormationError::States(digest_mismatch) => {
                    self.resolve_mismatch(cx, &digest_mismatch)
                }
                other @ (FormationError::Datasets { .. }
                | FormationError::OtherDataset { .. }
                | FormationError::Numerics { .. }
                | FormationError::Code { .. }
                | FormationError::OtherNumerics { .. }
                | FormationError::Overdue { .. }) => {
                    self.record_fault(cx, Cause::CoordinatorDecision(other.diagnostic(cx.job)));
                }
            },
        }
    }

    /// Continues [`commit`] once the parent generation's `GenerationStarted` is applied or
    /// rejected.
    pub(in crate::leader) fn on_parent_started(
        &mut self,
        cx: &mut JobContext<'_>,
        formation: Formation,
        result: CommandResult,
    ) {
        match result {
            Ok(_) => cx.propose_decision(Command::FormGeneration(formation)),
            Err(rejection) => {
                tracing::info!(refusal = %rejection, "could not record the start of the previous generation; regrouping the workers again");
                self.restart_forming();
            }
        }
    }
}

/// Whether the rollback was chosen from outdated information: since the attempt started, a newer
/// checkpoint was recorded or proposed (which the rollback would discard), or the job's last
/// checkpoint was lost.
fn is_rollback_outdated(cx: &JobContext<'_>, rollback: &Rollback) -> bool {
    let recorded = cx
        .job
        .restorable_checkpoint(None)
        .map(|checkpoint| checkpoint.key.step);
    let in_flight = cx.proposals.in_flight().filter_map(|command| {
        let Command::ManifestWritten { by, step } = command else {
            return None;
        };
        (by.worker.job == cx.job.id).then_some(*step)
    });
    // `None` stands for the job's start, and is less than any step.
    in_flight.chain(recorded).max() > rollback.checkpoint || cx.job.has_lost_state()
}

/// Proposes the new generation. If it includes a member of the parent (the generation that it
/// continues from), first records that the parent started. That can't be recorded later, and
/// without it the parent's steps wouldn't count.
fn commit(cx: &mut JobContext<'_>, formation: Formation) {
    let mut members = formation.members.iter();
    let start_command =
        members.find_map(|member| cx.start_command(&member.worker, formation.parent));
    match start_command {
        Some(start_command) => {
            let waiter = Waiter::Formation(Box::new(formation));
            cx.proposals.propose(start_command, waiter);
        }
        None => cx.propose_decision(Command::FormGeneration(formation)),
    }
}

fn formation_input(job: &Job, candidates: BTreeMap<WorkerId, Candidate>) -> FormationInput {
    FormationInput {
        job: job.id.clone(),
        current: job.current_generation(),
        history: HistorySummary::from_job(job),
        dataset: job.dataset.clone(),
        shard_planner: ShardPlanner::from_job(job),
        candidates,
    }
}
