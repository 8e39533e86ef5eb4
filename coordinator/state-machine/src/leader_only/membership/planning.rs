//! The leader's side of a planned switch, which changes a job's workers without stopping training.
//! It sends `PrepareNext`, collects each `NextReady`, and then proposes `PlanGeneration`. A
//! *generation* is a fixed set of workers, and a *joiner* is a worker that is in the next
//! generation but not in the current one.
//!
//! The leader holds at most one [`SwitchAttempt`] per job, and may lose or drop it at any time
//! without affecting training.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Attempt, Generation, JobId, Rank, WorkerId, WorkerRef};

use super::input::common_numerics;
use super::{Candidate, ShardPlanner, StaleReply};
use crate::command::{Command, PlannedFormation};
use crate::job::Job;
use crate::numerics::NumericsClass;
use crate::records::Member;
use crate::time::MonotonicTime;
use crate::worker_set::{WorkerSet, format_workers};

/// The successor of the running generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextGeneration {
    /// The running generation.
    pub parent: Generation,
    /// Ordered by rank. If empty, all workers save the state and leave.
    pub members: Vec<Member>,
    /// The lowest rank that holds the state already.
    pub source: Rank,
    /// The ranks that receive the state from `source`.
    pub receivers: Vec<Rank>,
}

/// One attempt to build the next generation's collective while the current generation trains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwitchAttempt {
    attempt: Attempt,
    job: JobId,
    next_generation: NextGeneration,
    /// The members of both generations, and whether each is ready.
    participants: BTreeMap<WorkerRef, bool>,
    ready_count: usize,
    /// The participants that are not training yet.
    joiners: BTreeSet<WorkerRef>,
    numerics: Option<NumericsClass>,
    started_at: MonotonicTime,
}

/// The workers of the next generation; `None` if no change is needed.
///
/// Empty if too few workers stay to form a generation. If all current members are leaving, they
/// stay for one more generation to hand the state to the joiners.
#[must_use]
pub fn next_workers(
    job: &Job,
    worker_set: &WorkerSet,
    is_leaving: impl Fn(&WorkerRef) -> bool,
) -> Option<Vec<WorkerRef>> {
    let members: BTreeSet<&WorkerRef> = job.members().map(|member| &member.worker).collect();
    let staying = worker_set
        .present
        .iter()
        .filter(|worker| !is_leaving(worker));
    let staying: Vec<WorkerRef> = staying.cloned().collect();
    let staying_members = staying.iter().filter(|worker| members.contains(worker));
    let staying_members = staying_members.count();
    let nobody_leaves = staying_members == members.len();
    let nobody_joins = staying.len() == staying_members;
    if nobody_leaves && nobody_joins {
        return None;
    }
    if staying.len() < job.min_members() as usize {
        return Some(Vec::new());
    }
    if staying_members == 0 {
        // Keep the leaving members beside the joiners, since only they hold the state.
        let with_holders = worker_set.present.iter();
        let with_holders =
            with_holders.filter(|worker| members.contains(worker) || !is_leaving(worker));
        return Some(with_holders.cloned().collect());
    }
    Some(staying)
}

impl SwitchAttempt {
    /// Starts an attempt with `next` as the new members. The caller must send PrepareNext to all
    /// participants.
    #[must_use]
    pub fn new(
        attempt: Attempt,
        job: &Job,
        next: &BTreeMap<WorkerId, Candidate>,
        now: MonotonicTime,
    ) -> Self {
        let running: BTreeSet<&WorkerRef> = job.members().map(|member| &member.worker).collect();
        let members = ShardPlanner::from_job(job).assign(next);
        let numerics = common_numerics(next);
        let has_state = |member: &&Member| running.contains(&member.worker);
        let source = members.iter().find(has_state).map(|member| member.rank);
        let joiners = members.iter().filter(|member| !has_state(member));
        let (receivers, joiners) = joiners
            .map(|member| (member.rank, member.worker.clone()))
            .unzip();
        let next_members = members.iter().map(|member| &member.worker);
        let participants = running.iter().copied().chain(next_members);
        Self {
            attempt,
            job: job.id.clone(),
            // Nobody is ready yet.
            participants: participants.map(|worker| (worker.clone(), false)).collect(),
            ready_count: 0,
            next_generation: NextGeneration {
                parent: job.current_generation(),
                members,
                // There is no source if all workers leave. The value is then unused.
                source: source.unwrap_or_default(),
                receivers,
            },
            joiners,
            numerics,
            started_at: now,
        }
    }

    #[must_use]
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    #[must_use]
    pub fn next_generation(&self) -> &NextGeneration {
        &self.next_generation
    }

    /// The members of both generations.
    pub fn participants(&self) -> impl Iterator<Item = &WorkerRef> {
        self.participants.keys()
    }

    /// Whether any current member is not in the next generation.
    #[must_use]
    pub fn removes_members(&self) -> bool {
        self.participants.len() > self.next_generation.members.len()
    }

    #[must_use]
    pub fn has_participant(&self, worker: &WorkerRef) -> bool {
        self.participants.contains_key(worker)
    }

    /// Handles a worker's `NextReady`. After the last one, returns the command that commits the
    /// generation.
    ///
    /// # Errors
    /// If the reply is from another attempt or a non-participant.
    pub fn on_ready(
        &mut self,
        worker: &WorkerRef,
        attempt: Attempt,
    ) -> Result<Option<Command>, StaleReply> {
        let entry = self.participants.get_mut(worker);
        let Some(is_ready) = entry.filter(|_| attempt == self.attempt) else {
            return Err(StaleReply {
                message_kind: "NextReady",
                worker: worker.clone(),
                given: attempt,
                current: self.attempt,
                stage: "is being prepared while training continues",
            });
        };
        let was_ready = *is_ready;
        *is_ready = true;
        self.ready_count += usize::from(!was_ready);
        // Only the reply that completes the set proposes the command; a duplicate never does.
        if was_ready || !self.is_complete() {
            return Ok(None);
        }
        Ok(Some(Command::PlanGeneration(PlannedFormation {
            job: self.job.clone(),
            current: self.next_generation.parent,
            attempt,
            members: self.next_generation.members.clone(),
            numerics: self.numerics.clone(),
        })))
    }

    /// Whether all are ready, so that the generation is proposed and may be committed.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.ready_count == self.participants.len()
    }

    /// Whether `worker` has reported `NextReady`.
    #[must_use]
    pub fn is_ready(&self, worker: &WorkerRef) -> bool {
        self.participants.get(worker) == Some(&true)
    }

    /// Whether a participant is still not ready after `deadline_ms`.
    #[must_use]
    pub fn is_overdue(&self, deadline_ms: u64, now: MonotonicTime) -> bool {
        !self.is_complete() && now.ms_since(self.started_at) >= deadline_ms
    }

    /// The joiners that are not ready.
    pub fn late_joiners(&self) -> impl Iterator<Item = &WorkerRef> {
        let joiners = self.joiners.iter();
        joiners.filter(|worker| !self.is_ready(worker))
    }

    /// The joiners to blame when `reporter` can't reach these ranks: the unreachable joiners or, if
    /// there are none, the reporter if it is a joiner. Current members are never blamed.
    #[must_use]
    pub fn suspects(&self, reporter: &WorkerRef, unreachable: &[Rank]) -> Vec<WorkerRef> {
        let members = self.next_generation.members.iter();
        let unreachable = members.filter(|member| unreachable.contains(&member.rank));
        let suspects = unreachable.map(|member| &member.worker);
        let suspects: Vec<WorkerRef> = suspects
            .filter(|worker| self.joiners.contains(worker))
            .cloned()
            .collect();
        if suspects.is_empty() && self.joiners.contains(reporter) {
            return vec![reporter.clone()];
        }
        suspects
    }

    /// A clause for the job's status message, naming the workers that are awaited.
    #[must_use]
    pub fn describe_wait(&self) -> String {
        let late = self.participants.iter().filter(|(_, is_ready)| !**is_ready);
        let late: Vec<WorkerId> = late.map(|(worker, _)| worker.worker).collect();
        let next = describe_members(&self.next_generation.members);
        if late.is_empty() {
            return format!("the next generation, {next}, is being committed");
        }
        format!(
            "the next generation, {next}, is waiting for {} to connect",
            format_workers(&late)
        )
    }
}

/// E.g. "with workers 0, 2".
pub(crate) fn describe_members(members: &[Member]) -> String {
    if members.is_empty() {
        return "with no workers".to_owned();
    }
    let workers: Vec<WorkerId> = members.iter().map(|member| member.worker.worker).collect();
    format!("with {}", format_workers(&workers))
}
