//! The leader's side of forming a *generation*, a fixed set of workers that train a job together.
//! The leader sends `Stop` and collects the workers' positions, sends `Prepare` and collects their
//! `Ready`, and then proposes `FormGeneration`.
//!
//! The leader holds one [`FormationAttempt`] for each job without a running generation. It is not
//! replicated: a new leader starts a new attempt. Nothing is proposed until *all* candidates are
//! ready. Their training positions decide whose state the generation starts from ([`start`]); the
//! others receive that state.

mod error;
mod input;
mod planning;
mod shards;
mod start;

use std::collections::BTreeMap;

use convoy_common::ids::{Attempt, Position, Rank, StepIndex, WorkerId, WorkerRef};

use crate::command::Formation;
use crate::records::{DatasetFingerprint, Digest, Member};
use crate::text::{pluralize, saturating_u32};
use crate::time::MonotonicTime;
use crate::worker_set::format_workers;

use error::check_same_states;
pub use error::{FormationError, WorkerLocation};
pub use input::{Candidate, FormationInput};
pub(crate) use planning::describe_members;
pub use planning::{NextGeneration, SwitchAttempt, next_workers};
pub use shards::ShardPlanner;
pub use start::{HandoverSource, HistorySummary, Rollback, StartPoint};

/// One attempt to form a generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormationAttempt {
    attempt: Attempt,
    input: FormationInput,
    stage: Stage,
    started_at: MonotonicTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// Stop was sent. Holds the replies so far.
    Stopping(BTreeMap<WorkerId, WorkerState>),
    Preparing {
        plan: Box<FormationPlan>,
        /// The state digest of each worker that has reported Ready.
        ready: BTreeMap<WorkerId, Digest>,
    },
    /// The attempt has ended in the proposal of a generation or of a rollback.
    Proposed,
}

/// A worker's reply to Stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerState {
    pub position: Position,
    pub dataset: DatasetFingerprint,
    /// The digest of the worker's training state at `position`.
    pub state_digest: Digest,
    /// The start step of the generation in `position`.
    pub generation_start: StepIndex,
}

/// The generation that all candidates are asked to prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormationPlan {
    /// Ordered by rank.
    pub members: Vec<Member>,
    pub start: StartPoint,
    dataset: DatasetFingerprint,
}

/// What the leader must do after a worker's reply.
#[derive(Clone, Debug, PartialEq)]
pub enum FormationStep {
    /// More replies are needed.
    Wait,
    /// The reply belongs to another attempt or stage.
    Ignore(StaleReply),
    /// Send Prepare to every candidate.
    Prepare(FormationPlan),
    /// No candidate holds a valid state: propose a rollback, then start another attempt.
    RollBack(Rollback),
    /// All are ready: propose the generation.
    Form(Formation),
}

/// A late or duplicate reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message_kind} from {worker} for attempt {given} was ignored: attempt {current} {stage}")]
pub struct StaleReply {
    message_kind: &'static str,
    worker: WorkerRef,
    given: Attempt,
    current: Attempt,
    stage: &'static str,
}

impl FormationAttempt {
    /// Starts an attempt. The caller must send Stop to every candidate.
    #[must_use]
    pub fn new(attempt: Attempt, input: FormationInput, now: MonotonicTime) -> Self {
        Self {
            attempt,
            input,
            stage: Stage::Stopping(BTreeMap::new()),
            started_at: now,
        }
    }

    #[must_use]
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// Whether `worker` is a candidate of this attempt.
    #[must_use]
    pub fn has_candidate(&self, worker: &WorkerRef) -> bool {
        self.input
            .candidates
            .get(&worker.worker)
            .is_some_and(|candidate| candidate.worker == *worker)
    }

    /// The prospective members.
    pub fn candidates(&self) -> impl Iterator<Item = &WorkerRef> {
        let candidates = self.input.candidates.values();
        candidates.map(|candidate| &candidate.worker)
    }

    /// Whether `worker` has reported Ready.
    #[must_use]
    pub fn is_ready(&self, worker: WorkerId) -> bool {
        match &self.stage {
            Stage::Stopping(_) => false,
            Stage::Preparing { ready, .. } => ready.contains_key(&worker),
            Stage::Proposed => true,
        }
    }

    /// Handles a worker's reply to Stop.
    ///
    /// # Errors
    /// If two candidates can't be members of one generation.
    pub fn on_stopped(
        &mut self,
        worker: &WorkerRef,
        attempt: Attempt,
        worker_state: WorkerState,
    ) -> Result<FormationStep, Box<FormationError>> {
        // The error is built in advance, because `self.stage` is borrowed mutably below.
        let stale = self.stale("Stopped", worker, attempt);
        let is_current = attempt == self.attempt && self.has_candidate(worker);
        let (true, Stage::Stopping(worker_states)) = (is_current, &mut self.stage) else {
            return Ok(FormationStep::Ignore(stale));
        };
        worker_states.insert(worker.worker, worker_state);
        if worker_states.len() < self.input.candidates.len() {
            return Ok(FormationStep::Wait);
        }
        let plan = match self.input.plan(worker_states)? {
            Ok(plan) => plan,
            Err(rollback) => {
                self.stage = Stage::Proposed;
                return Ok(FormationStep::RollBack(rollback));
            }
        };
        self.stage = Stage::Preparing {
            plan: Box::new(plan.clone()),
            ready: BTreeMap::new(),
        };
        Ok(FormationStep::Prepare(plan))
    }

    /// Handles a worker's reply to Prepare.
    ///
    /// # Errors
    /// If two candidates differ in the digest of their state.
    pub fn on_ready(
        &mut self,
        worker: &WorkerRef,
        attempt: Attempt,
        state_digest: Digest,
    ) -> Result<FormationStep, Box<FormationError>> {
        let stale = self.stale("Ready", worker, attempt);
        let is_current = attempt == self.attempt && self.has_candidate(worker);
        let (true, Stage::Preparing { plan, ready }) = (is_current, &mut self.stage) else {
            return Ok(FormationStep::Ignore(stale));
        };
        ready.insert(worker.worker, state_digest);
        if ready.len() < self.input.candidates.len() {
            return Ok(FormationStep::Wait);
        }
        check_same_states(
            &self.input,
            plan.start.step,
            ready.iter().map(|(id, digest)| (*id, digest)),
        )?;
        let formation = Formation {
            job: self.input.job.clone(),
            parent: plan.start.parent,
            parent_start: plan.start.parent_start,
            // Omitted if it equals the parent.
            current: (plan.start.parent != self.input.current).then_some(self.input.current),
            attempt,
            members: plan.members.clone(),
            start: plan.start.step,
            dataset: plan.dataset.clone(),
            build: self.input.build(),
            numerics: input::common_numerics(&self.input.candidates),
        };
        self.stage = Stage::Proposed;
        Ok(FormationStep::Form(formation))
    }

    /// What this attempt waits for, in one sentence.
    #[must_use]
    pub fn describe_wait(&self) -> String {
        let generation = self.input.history.next;
        let attempt = self.attempt;
        let candidate_count = saturating_u32(self.input.candidates.len());
        let workers = pluralize(candidate_count, "worker");
        match self.pending_replies() {
            None => {
                format!("forming generation {generation}: attempt {attempt} is being committed")
            }
            Some((missing_workers, action)) => format!(
                "forming generation {generation} with {workers}: attempt {attempt} is waiting for {missing_workers} to {action}"
            ),
        }
    }

    /// An error naming the workers that have not replied, once `deadline_ms` has elapsed.
    #[must_use]
    pub fn overdue(&self, deadline_ms: u64, now: MonotonicTime) -> Option<FormationError> {
        let waited_ms = now.ms_since(self.started_at);
        let (missing_workers, action) = self
            .pending_replies()
            .filter(|_| waited_ms >= deadline_ms)?;
        let (job, attempt) = (self.input.job.clone(), self.attempt);
        Some(FormationError::Overdue {
            job,
            missing_workers,
            action,
            attempt,
            waited_ms,
        })
    }

    /// The worker assigned to `rank`. Only known while the attempt is preparing.
    #[must_use]
    pub fn member(&self, rank: Rank) -> Option<&WorkerRef> {
        match &self.stage {
            Stage::Preparing { plan, .. } => Some(&plan.members.get(rank.0 as usize)?.worker),
            Stage::Stopping(_) | Stage::Proposed => None,
        }
    }

    /// The candidates that have not replied in the current stage.
    #[must_use]
    pub fn unresponsive(&self) -> Vec<WorkerRef> {
        let has_replied = |id: &WorkerId| match &self.stage {
            Stage::Stopping(worker_states) => worker_states.contains_key(id),
            Stage::Preparing { ready, .. } => ready.contains_key(id),
            Stage::Proposed => true,
        };
        let candidates = self.input.candidates.iter();
        let unresponsive = candidates.filter(|(id, _)| !has_replied(id));
        unresponsive
            .map(|(_, candidate)| candidate.worker.clone())
            .collect()
    }

    /// Describes which workers are awaited and what they must do; `None` once the generation is
    /// proposed.
    fn pending_replies(&self) -> Option<(String, &'static str)> {
        let action = match &self.stage {
            Stage::Stopping(_) => "stop and report the current step",
            Stage::Preparing { .. } => "connect to the other workers",
            Stage::Proposed => return None,
        };
        let unresponsive: Vec<WorkerId> = self
            .unresponsive()
            .iter()
            .map(|unresponsive| unresponsive.worker)
            .collect();
        Some((format_workers(&unresponsive), action))
    }

    fn stale(&self, message_kind: &'static str, worker: &WorkerRef, given: Attempt) -> StaleReply {
        let stage = match self.stage {
            Stage::Stopping(_) => "is stopping its workers",
            Stage::Preparing { .. } => "is preparing",
            Stage::Proposed => "is being committed",
        };
        StaleReply {
            message_kind,
            worker: worker.clone(),
            given,
            current: self.attempt,
            stage,
        }
    }
}
