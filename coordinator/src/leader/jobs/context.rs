//! [`JobContext`]: what the code that decides about one job can read, and how it proposes commands.
//!
//! A *generation* is a fixed set of workers (its *members*) that train together. A *fence* names
//! the worker and generation that a report came from, so that the state machine can reject the
//! report if it has become stale.

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{Generation, JobId, NodeId, Rank, WorkerRef};
use convoy_state_machine::command::Fence;
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::WorkerLocation;
use convoy_state_machine::records::Member;
use convoy_state_machine::scheduler::Plan;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::LiveJob;
use crate::command_log::Log;
use crate::config::Timings;
use crate::leader::Leader;
use crate::leader::copies::Copies;
use crate::leader::inputs::Inputs;
use crate::leader::leadership::Leadership;
use crate::leader::profiles::Profiles;
use crate::leader::proposals::{Proposals, Waiter};
use crate::leader::sessions::{AgentSession, Sessions};
use crate::leader::views::Views;

/// One job's replicated state, and the components of the leader that decisions about it need.
pub(in crate::leader) struct JobContext<'a> {
    pub(super) job: &'a Job,
    pub(super) cluster: &'a Cluster,
    pub(super) timings: &'a Timings,
    /// The scheduler's plan, if it is current.
    pub(super) plan: Option<&'a Plan>,
    pub(super) now: MonotonicTime,
    /// See [`crate::leader::LeaderParams::is_single_run`].
    pub(super) is_single_run: bool,
    pub(super) sessions: &'a mut Sessions,
    pub(super) copies: &'a mut Copies,
    pub(super) inputs: &'a mut Inputs,
    pub(super) profiles: &'a mut Profiles,
    pub(super) proposals: &'a mut Proposals,
    pub(super) leadership: &'a mut Leadership,
    pub(super) views: &'a mut Views,
    /// Set to make the leader run another round of decisions.
    pub(super) needs_round: &'a mut bool,
}

impl<L: Log> Leader<L> {
    /// A job's volatile state and its context, or `None` if there is no such job.
    pub(in crate::leader) fn job_context(
        &mut self,
        id: &JobId,
    ) -> Option<(&mut LiveJob, JobContext<'_>)> {
        let context = JobContext {
            job: self.cluster.job(id)?,
            cluster: &self.cluster,
            timings: &self.timings,
            plan: self
                .scheduler
                .is_plan_current
                .then_some(&self.scheduler.plan),
            now: self.clock.now(),
            is_single_run: self.is_single_run,
            sessions: &mut self.sessions,
            copies: &mut self.copies,
            inputs: &mut self.inputs,
            profiles: &mut self.profiles,
            proposals: &mut self.proposals,
            leadership: &mut self.leadership,
            views: &mut self.views,
            needs_round: &mut self.needs_round,
        };
        Some((self.jobs.entry(id.clone()).or_default(), context))
    }
}

impl<'a> JobContext<'a> {
    /// Marks the view that users see of the job as changed.
    pub(super) fn invalidate_view(&mut self) {
        self.views.mark_changed(&self.job.id);
    }

    /// Invalidates the view, and makes the leader decide again.
    pub(super) fn request_round(&mut self) {
        self.invalidate_view();
        *self.needs_round = true;
    }

    /// Whether the worker can be in a generation with spares (standby members).
    pub(super) fn supports_spares(&self, worker: &WorkerRef) -> bool {
        let session = self.sessions.worker(worker);
        session.is_some_and(|session| session.supports_spares)
    }

    /// Whether the worker is connected, and so reports its stack traces and all that it waits for.
    /// For a watched command, its agent does that.
    pub(super) fn is_connected(&self, worker: &WorkerRef) -> bool {
        if self.job.spec.is_watched() {
            return self.agent_of(worker).is_some();
        }
        self.sessions.worker(worker).is_some()
    }

    pub(super) fn agent_of(&self, worker: &WorkerRef) -> Option<&AgentSession> {
        let assigned = self.job.workers.get(&worker.worker)?;
        self.sessions.agent(&assigned.node)
    }

    /// Whether the worker is due to leave its job gracefully.
    pub(super) fn is_leaving(&self, worker: &WorkerRef) -> bool {
        self.cluster.leave_reason(worker).is_some()
    }

    /// Proposes a decision. No other decision about the job is made until this one completes.
    pub(super) fn propose_decision(&mut self, command: Command) {
        let job = self.job.id.clone();
        self.proposals.propose(command, Waiter::Decision(job));
    }

    /// Proposes a command whose result isn't needed.
    pub(super) fn propose(&mut self, command: Command) {
        self.proposals.propose(command, Waiter::Nobody);
    }

    /// Proposes a worker's report about a generation. The state machine rechecks its fence.
    pub(super) fn propose_report(
        &mut self,
        worker: &WorkerRef,
        generation: Generation,
        command: impl FnOnce(Fence) -> Command,
    ) {
        match self.fence(worker, generation) {
            Some(by) => {
                let waiter = Waiter::Report(worker.clone());
                self.proposals.propose(command(by), waiter);
            }
            None => {
                tracing::info!(%worker, %generation, "ignored a report about an unknown generation");
            }
        }
    }

    /// The command that fails the job.
    pub(super) fn fail_command(&self, failure: Diagnostic) -> Command {
        Command::fail_job(self.job.id.clone(), failure)
    }

    pub(super) fn evict(&mut self, worker: &WorkerRef, reason: String) {
        tracing::warn!(%worker, reason, "evicting a worker");
        let worker = worker.clone();
        self.propose(Command::EvictWorker { worker, reason });
    }

    /// Records that a worker has made progress in loading the job.
    pub(super) fn record_loading(&mut self, worker: &WorkerRef) {
        if let Some(WorkerLocation { node, .. }) = self.locate(worker) {
            self.inputs
                .record_progress(&worker.job, Some(&node), self.now);
        }
    }

    /// How long `node` has made no progress in staging or loading the job, counted from `since` at
    /// the earliest.
    pub(super) fn stalled_ms(&self, node: &NodeId, since: MonotonicTime) -> u64 {
        let last_progress = self.inputs.last_progress_at(&self.job.id, node);
        self.now
            .ms_since(last_progress.map_or(since, |last_progress| last_progress.max(since)))
    }

    /// See [`Cluster::survives_worker_loss`].
    pub(super) fn survives_worker_loss(&self) -> bool {
        self.cluster.survives_worker_loss(self.job)
    }

    pub(super) fn is_evicted(&self, worker: &WorkerRef) -> bool {
        let assigned = self.job.workers.get(&worker.worker);
        assigned.is_some_and(|assigned| {
            assigned.incarnation != worker.incarnation || assigned.is_evicted
        })
    }

    pub(super) fn locate(&self, worker: &WorkerRef) -> Option<WorkerLocation> {
        let (_, assigned) = self.cluster.current_worker(worker).ok()?;
        Some(WorkerLocation {
            worker: worker.worker,
            node: assigned.node.clone(),
        })
    }

    /// The fence that lets the state machine reject a stale report. `None` if the generation is
    /// unknown.
    pub(super) fn fence(&self, worker: &WorkerRef, generation: Generation) -> Option<Fence> {
        let (attempt, _) = self.job.membership(generation)?;
        Some(Fence {
            worker: worker.clone(),
            generation,
            attempt,
        })
    }

    /// The members of a committed generation. Empty if its record has been pruned.
    pub(super) fn members_of(&self, generation: Generation) -> &'a [Member] {
        let membership = self.job.membership(generation);
        membership.map_or(&[], |(_, members)| members)
    }

    /// Whether `worker` is a member of `generation`, and that is the current generation or its
    /// planned successor.
    pub(super) fn is_member_of(&self, worker: &WorkerRef, generation: Generation) -> bool {
        self.job.current_generation() <= generation && self.rank_of(worker, generation).is_some()
    }

    /// The worker's rank in a generation. Also `None` if the generation was pruned: workers resend
    /// old reports to a new leader.
    pub(super) fn rank_of(&self, worker: &WorkerRef, generation: Generation) -> Option<Rank> {
        let (_, members) = self.job.membership(generation)?;
        Some(members.find(worker)?.rank)
    }

    /// Whether a proposal in flight is certain to record the generation's start, so that the other
    /// members' reports of that start need not be proposed. When in doubt this returns false,
    /// because the proposal would be rejected if its worker has been evicted.
    pub(super) fn is_starting(&self, generation: Generation) -> bool {
        let Some(Command::GenerationStarted { by, .. }) = self.proposals.next_to_apply() else {
            return false;
        };
        by.generation == generation
            && self.is_member_of(&by.worker, generation)
            && self.job.is_live(&by.worker)
    }

    /// The command that records the start of this member's generation, unless that is already
    /// recorded.
    pub(super) fn start_command(
        &self,
        worker: &WorkerRef,
        generation: Generation,
    ) -> Option<Command> {
        let record = self.job.generation(generation)?;
        if record.started || !self.is_member_of(worker, generation) {
            return None;
        }
        let by = self.fence(worker, generation)?;
        Some(Command::GenerationStarted { by, start: None })
    }

    /// Marks a generation as started on the first report of work in it. For a generation that was
    /// planned while its predecessor ran, the start step comes from the `Entered` report instead.
    pub(super) fn ensure_started(&mut self, worker: &WorkerRef, generation: Generation) {
        if let Some(start_command) = self.start_command(worker, generation)
            && !self.is_starting(generation)
        {
            self.propose(start_command);
        }
    }
}
