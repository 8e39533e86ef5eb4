//! Attempts at the next generation: its candidates stop, get ready, and are committed once all are.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_common::ids::{Attempt, WorkerId, WorkerRef};
use convoy_state_machine::cause::Cause;
use convoy_state_machine::command::Formation;
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::{
    Candidate, FormationAttempt, FormationError, FormationInput, FormationStep, HistorySummary,
    Rollback, WorkerState,
};
use convoy_state_machine::records::Digest;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Command, CommandResult};

use super::{Context, LiveJob};
use crate::config::ms;
use crate::leader::WorkerDirective;
use crate::leader::proposals::Waiting;

/// What a leader knows about the attempts at one generation.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The one that is going on.
    current: Option<FormationAttempt>,
    /// When the first of them began: those that follow on it get no more time.
    since: Option<MonotonicTime>,
    /// When this leader saw that the job's workers have slots.
    placed_at: Option<MonotonicTime>,
    /// Whether all workers were attached at one time.
    was_complete: bool,
}

impl Attempts {
    pub(super) fn current(&self) -> Option<&FormationAttempt> {
        self.current.as_ref()
    }

    /// The one that is going on comes to nothing.
    pub(super) fn drop_current(&mut self) -> Option<FormationAttempt> {
        self.current.take()
    }

    /// What a candidate was told in a session that ended may be lost: its attempt is over.
    pub(super) fn drop_current_of(&mut self, worker: &WorkerRef) {
        self.current
            .take_if(|forming| forming.has_candidate(worker));
    }

    /// Whatever follows has all the time again.
    pub(super) fn end(&mut self) {
        self.current = None;
        self.since = None;
    }

    /// Other workers take part.
    pub(super) fn begin_anew(&mut self) {
        self.end();
        self.was_complete = false;
    }

    pub(super) fn placed(&mut self, now: MonotonicTime) {
        self.placed_at = Some(now);
    }

    /// Since when workers are awaited that have slots, as long as they were not all there.
    pub(super) fn awaits_workers_since(&self) -> Option<MonotonicTime> {
        self.placed_at.filter(|_| !self.was_complete)
    }

    /// As [`Self::awaits_workers_since`], from now on if this leader did not see that they got their slots.
    pub(super) fn await_workers(&mut self, now: MonotonicTime) {
        self.placed_at.get_or_insert(now);
    }

    pub(super) fn late_answers(&self, cx: &Context<'_>) -> Option<String> {
        let forming = self.current.as_ref()?;
        let overdue = forming.overdue(ms(cx.timings.forming), cx.now)?;
        Some(overdue.to_string())
    }

    /// Someone who does not answer, although it is heard, stands in everyone's way.
    pub(super) fn overdue(&mut self, cx: &Context<'_>) -> Option<Command> {
        let reason = self.late_answers(cx)?;
        let worker = self.current.as_ref()?.unresponsive().into_iter().next()?;
        self.end();
        Some(Command::EvictWorker { worker, reason })
    }
}

impl LiveJob {
    /// Begins an attempt with these workers.
    pub(super) fn start_attempt(&mut self, cx: &mut Context<'_>, workers: &[WorkerRef]) {
        let attempt = cx.leadership.next_attempt();
        let basis = basis(cx.job, self.candidates(cx, workers));
        self.switch.drop_plan();
        let attempts = &mut self.attempts;
        attempts.was_complete = true;
        // A worker that comes and goes begins one attempt after the other: all of them share one deadline.
        let since = *attempts.since.get_or_insert(cx.now);
        attempts.current = Some(FormationAttempt::new(attempt, basis, since));
        // Whatever comes of it, nobody goes on in the generation before.
        self.recovery
            .breaks(format!("its members were stopped for attempt {attempt}"));
        tracing::info!(job = %cx.job.id, %attempt, workers = workers.len(), "attempt begins");
        cx.mark();
        for worker in workers {
            self.tell(cx, worker, WorkerDirective::Stop { attempt });
        }
    }

    /// These workers, as what they said in their sessions makes them members.
    pub(super) fn candidates(
        &self,
        cx: &Context<'_>,
        workers: &[WorkerRef],
    ) -> BTreeMap<WorkerId, Candidate> {
        let is_elastic = cx.cluster.version() >= ClusterVersion::ELASTIC;
        let candidates = workers.iter().filter_map(|worker| {
            let session = cx.sessions.worker(worker)?;
            let numerics = session.numerics.clone().filter(|_| is_elastic);
            let candidate = Candidate {
                node: cx.job.workers.get(&worker.worker)?.node.clone(),
                data_address: session.data_address.clone(),
                build: session.build.clone(),
                // What a cluster that was not upgraded yet does not know.
                numerics: numerics.map(|class| class.for_version(cx.cluster.version())),
                shard_us: self.activities.shard_us(worker.worker),
                worker: worker.clone(),
            };
            Some((candidate.worker.worker, candidate))
        });
        candidates.collect()
    }

    /// A worker answers Stop.
    pub(super) fn stopped(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
        worker_state: WorkerState,
    ) {
        match &mut self.attempts.current {
            None => self.speaks_of_the_past(cx, worker, attempt),
            Some(forming) => {
                let next = forming.on_stopped(worker, attempt, worker_state);
                self.formed_further(cx, attempt, next);
            }
        }
    }

    /// A worker answers Prepare.
    pub(super) fn ready(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
        state: Digest,
    ) {
        match &mut self.attempts.current {
            None => self.speaks_of_the_past(cx, worker, attempt),
            Some(forming) => {
                let next = forming.on_ready(worker, attempt, state);
                self.formed_further(cx, attempt, next);
            }
        }
    }

    /// Does what follows from an answer.
    fn formed_further(
        &mut self,
        cx: &mut Context<'_>,
        attempt: Attempt,
        next: Result<FormationStep, Box<FormationError>>,
    ) {
        match next {
            Ok(FormationStep::Wait) => cx.mark(),
            Ok(FormationStep::Ignore(stale)) => tracing::info!(%stale, "answer not used"),
            Ok(FormationStep::Prepare(plan)) => {
                cx.mark();
                let plan = Arc::new(plan);
                let uses_job_key = cx.have_tokens(plan.members.iter().map(|member| &member.worker));
                for member in &plan.members {
                    let directive = WorkerDirective::Prepare {
                        attempt,
                        plan: Arc::clone(&plan),
                        uses_job_key,
                        job: cx.job.id.clone(),
                    };
                    self.tell(cx, &member.worker, directive);
                }
            }
            Ok(FormationStep::RollBack(back)) if skips_checkpoint(cx, &back) => {
                tracing::info!(%attempt, "a newer checkpoint was completed during the attempt");
                self.form_anew();
                cx.mark();
            }
            Ok(FormationStep::RollBack(back)) => self.go_back(cx, attempt, back),
            Ok(FormationStep::Form(formation)) => commit(cx, formation),
            Err(disagreement) => match *disagreement {
                FormationError::States(dispute) => self.settle_dispute(cx, &dispute),
                other @ (FormationError::Datasets { .. }
                | FormationError::OtherDataset { .. }
                | FormationError::Numerics { .. }
                | FormationError::OtherNumerics { .. }
                | FormationError::Overdue { .. }) => {
                    self.note(cx, Cause::CoordinatorDecision(other.to_string()));
                }
            },
        }
    }

    /// It was answered for the generation before the group's.
    pub(in crate::leader) fn began(
        &mut self,
        cx: &mut Context<'_>,
        formation: Formation,
        answer: CommandResult,
    ) {
        match answer {
            Ok(_) => cx.decide(Command::FormGeneration(formation)),
            Err(refusal) => {
                tracing::info!(%refusal, "a new group is formed");
                self.form_anew();
            }
        }
    }
}

/// Whether the manifest of a newer checkpoint is recorded by now, or on its way to the state. An attempt knows only those from before
/// it began, and going back abandons all later checkpoints. True also if the last one was lost.
fn skips_checkpoint(cx: &Context<'_>, back: &Rollback) -> bool {
    let recorded = cx
        .job
        .restorable_checkpoint(None)
        .map(|known| known.key.step);
    let under_way = cx.proposals.under_way().filter_map(|command| {
        let Command::ManifestWritten { by, step } = command else {
            return None;
        };
        (by.worker.job == cx.job.id).then_some(*step)
    });
    under_way.chain(recorded).max() > back.checkpoint || cx.job.has_lost_state()
}

/// Has the log decide about a group. First it has to be recorded that the generation before began, as long as one of its members is
/// there to say so: what was done in a generation that never began does not count, and could not be recorded afterwards.
fn commit(cx: &mut Context<'_>, formation: Formation) {
    let mut members = formation.members.iter();
    let beginning = members.find_map(|member| cx.beginning(&member.worker, formation.parent));
    match beginning {
        Some(beginning) => {
            let waiting = Waiting::Formation(Box::new(formation));
            cx.proposals.propose(beginning, waiting);
        }
        None => cx.decide(Command::FormGeneration(formation)),
    }
}

fn basis(job: &Job, candidates: BTreeMap<WorkerId, Candidate>) -> FormationInput {
    FormationInput {
        job: job.id.clone(),
        current: job.current_generation(),
        history: HistorySummary::from_job(job),
        dataset: job.dataset.clone(),
        data_shards: job.spec.bounds().data_shards,
        candidates,
    }
}
