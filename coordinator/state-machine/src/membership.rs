//! The leader's side of forming a generation: Stop -> positions -> Prepare -> Ready -> `FormGeneration`.
//!
//! A leader holds one [`Forming`] per job that has no running generation, and may lose it: the next leader starts a new
//! attempt. Nothing is proposed before *all* candidates are ready; there is no subset. Where the candidates stand decides
//! whose state the generation starts from ([`start`]); all others take it over.

mod basis;
mod disagreement;
mod planning;
mod start;

use std::collections::BTreeMap;

use convoy_common::ids::{Attempt, Position, Rank, StepIndex, WorkerId, WorkerRef};

use crate::command::Formation;
use crate::crew::names;
use crate::records::{DatasetFingerprint, Digest, Member};
use crate::text::count;
use crate::time::Moment;

pub use basis::{Basis, Candidate};
use disagreement::same_states;
pub use disagreement::{Disagreement, Named};
pub(crate) use planning::next_members;
pub use planning::{Planning, Succession, successors};
pub use start::{Back, Past, Source, Start};

/// One attempt at a generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forming {
    attempt: Attempt,
    basis: Basis,
    stage: Stage,
    since: Moment,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Stopping(BTreeMap<WorkerId, WorkerState>),
    Preparing {
        plan: Box<Plan>,
        ready: BTreeMap<WorkerId, Digest>,
    },
    Proposed,
}

/// A worker's answer to Stop: where it stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerState {
    /// How far it is.
    pub position: Position,
    /// What it trains on.
    pub dataset: DatasetFingerprint,
    /// Of its replicated state at this position.
    pub state_digest: Digest,
    /// Completed steps at the beginning of the position's generation.
    pub generation_start: StepIndex,
}

/// What every candidate is told to prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// By rank.
    pub members: Vec<Member>,
    /// From where.
    pub start: Start,
    dataset: DatasetFingerprint,
}

/// What follows from an answer.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// More answers are needed.
    Wait,
    /// The answer belongs to another attempt or stage, and is not used.
    Ignore(Stale),
    /// Tell every candidate to prepare.
    Prepare(Plan),
    /// Nobody holds a state that counts: propose to go back, then begin another attempt.
    GoBack(Back),
    /// All are ready: propose the generation.
    Form(Formation),
}

/// An answer that came too late or twice.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} of {worker} for attempt {given} is not used: attempt {current} {stage}")]
pub struct Stale {
    what: &'static str,
    worker: WorkerRef,
    given: Attempt,
    current: Attempt,
    stage: &'static str,
}

impl Forming {
    /// Begins an attempt; Stop must go to every candidate.
    #[must_use]
    pub fn begin(attempt: Attempt, basis: Basis, now: Moment) -> Self {
        Self {
            attempt,
            basis,
            stage: Stage::Stopping(BTreeMap::new()),
            since: now,
        }
    }

    /// Which attempt this is.
    #[must_use]
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// Whether `worker` is a candidate of this attempt.
    #[must_use]
    pub fn has_candidate(&self, worker: &WorkerRef) -> bool {
        self.basis
            .candidates
            .get(&worker.worker)
            .is_some_and(|known| known.worker == *worker)
    }

    /// Everyone who is to become a member.
    pub fn candidates(&self) -> impl Iterator<Item = &WorkerRef> {
        let candidates = self.basis.candidates.values();
        candidates.map(|candidate| &candidate.worker)
    }

    /// Whether `worker` said that it is ready.
    #[must_use]
    pub fn is_ready(&self, worker: WorkerId) -> bool {
        match &self.stage {
            Stage::Stopping(_) => false,
            Stage::Preparing { ready, .. } => ready.contains_key(&worker),
            Stage::Proposed => true,
        }
    }

    /// Takes a worker's answer to Stop.
    ///
    /// # Errors
    /// If two candidates can't be members of one generation.
    pub fn stopped(
        &mut self,
        worker: &WorkerRef,
        attempt: Attempt,
        worker_state: WorkerState,
    ) -> Result<Next, Box<Disagreement>> {
        if attempt != self.attempt || !self.has_candidate(worker) {
            return Ok(Next::Ignore(self.stale("Stopped", worker, attempt)));
        }
        let stale = self.stale("Stopped", worker, attempt);
        let Stage::Stopping(worker_states) = &mut self.stage else {
            return Ok(Next::Ignore(stale));
        };
        worker_states.insert(worker.worker, worker_state);
        if worker_states.len() < self.basis.candidates.len() {
            return Ok(Next::Wait);
        }
        let plan = match self.basis.plan(worker_states)? {
            Ok(plan) => plan,
            Err(back) => {
                self.stage = Stage::Proposed;
                return Ok(Next::GoBack(back));
            }
        };
        self.stage = Stage::Preparing {
            plan: Box::new(plan.clone()),
            ready: BTreeMap::new(),
        };
        Ok(Next::Prepare(plan))
    }

    /// Takes a worker's answer to Prepare.
    ///
    /// # Errors
    /// If two candidates differ in the digest of their state.
    pub fn ready(
        &mut self,
        worker: &WorkerRef,
        attempt: Attempt,
        state_digest: Digest,
    ) -> Result<Next, Box<Disagreement>> {
        if attempt != self.attempt || !self.has_candidate(worker) {
            return Ok(Next::Ignore(self.stale("Ready", worker, attempt)));
        }
        let stale = self.stale("Ready", worker, attempt);
        let Stage::Preparing { plan, ready } = &mut self.stage else {
            return Ok(Next::Ignore(stale));
        };
        ready.insert(worker.worker, state_digest);
        if ready.len() < self.basis.candidates.len() {
            return Ok(Next::Wait);
        }
        same_states(
            &self.basis,
            plan.start.step,
            ready.iter().map(|(id, digest)| (*id, digest)),
        )?;
        let formation = Formation {
            job: self.basis.job.clone(),
            parent: plan.start.parent,
            parent_start: plan.start.parent_start,
            // What a cluster that was not upgraded yet understands, as long as it says the same.
            current: (plan.start.parent != self.basis.current).then_some(self.basis.current),
            attempt,
            members: plan.members.clone(),
            start: plan.start.step,
            dataset: plan.dataset.clone(),
            build: self.basis.build(),
            numerics: basis::numerics(&self.basis.candidates),
        };
        self.stage = Stage::Proposed;
        Ok(Next::Form(formation))
    }

    /// What this attempt waits for, in one sentence.
    #[must_use]
    pub fn waits_for(&self) -> String {
        let generation = self.basis.past.next;
        let attempt = self.attempt;
        let wanted = u32::try_from(self.basis.candidates.len()).unwrap_or(u32::MAX);
        let workers = count(wanted, "worker");
        match self.missing() {
            None => format!("forms generation {generation}: attempt {attempt} is being committed"),
            Some((who, what)) => format!(
                "forms generation {generation} with {workers}: attempt {attempt} waits for {who} to {what}"
            ),
        }
    }

    /// Who did not answer in time, once an attempt took longer than `deadline_ms`.
    #[must_use]
    pub fn overdue(&self, deadline_ms: u64, now: Moment) -> Option<Disagreement> {
        let waited_ms = now.ms_since(self.since);
        let (who, what) = self.missing().filter(|_| waited_ms >= deadline_ms)?;
        let (job, attempt) = (self.basis.job.clone(), self.attempt);
        Some(Disagreement::Overdue {
            job,
            who,
            what,
            attempt,
            waited_ms,
        })
    }

    /// Whose rank a member is told to have in this attempt.
    #[must_use]
    pub fn member(&self, rank: Rank) -> Option<&WorkerRef> {
        match &self.stage {
            Stage::Preparing { plan, .. } => {
                let mut members = plan.members.iter();
                let found = members.find(|member| member.rank == rank);
                found.map(|member| &member.worker)
            }
            Stage::Stopping(_) | Stage::Proposed => None,
        }
    }

    /// Whose answers are missing, once some came.
    #[must_use]
    pub fn silent(&self) -> Vec<WorkerRef> {
        let has_answered = |id: &WorkerId| match &self.stage {
            Stage::Stopping(worker_states) => worker_states.contains_key(id),
            Stage::Preparing { ready, .. } => ready.contains_key(id),
            Stage::Proposed => true,
        };
        let candidates = self.basis.candidates.iter();
        let silent = candidates.filter(|(id, _)| !has_answered(id));
        silent
            .map(|(_, candidate)| candidate.worker.clone())
            .collect()
    }

    /// Whose answer is missing, and to do what; none when nothing is.
    fn missing(&self) -> Option<(String, &'static str)> {
        let what = match &self.stage {
            Stage::Stopping(_) => "stop and tell its position",
            Stage::Preparing { .. } => "build the collective and be ready",
            Stage::Proposed => return None,
        };
        let silent: Vec<WorkerId> = self.silent().iter().map(|silent| silent.worker).collect();
        Some((names(&silent), what))
    }

    fn stale(&self, what: &'static str, worker: &WorkerRef, given: Attempt) -> Stale {
        let stage = match self.stage {
            Stage::Stopping(_) => "is stopping its workers",
            Stage::Preparing { .. } => "is preparing",
            Stage::Proposed => "is being committed",
        };
        Stale {
            what,
            worker: worker.clone(),
            given,
            current: self.attempt,
            stage,
        }
    }
}
