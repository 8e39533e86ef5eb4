//! What decisions about one job look at, and how they take effect.

use convoy_common::ids::{Generation, JobId, NodeId, WorkerRef};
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
use crate::leader::proposals::{Proposals, Waiting};
use crate::leader::sessions::Sessions;
use crate::leader::views::Views;

/// One job in the state, with the parts of the leader that it has to do with.
pub(in crate::leader) struct Context<'a> {
    pub(super) job: &'a Job,
    pub(super) cluster: &'a Cluster,
    pub(super) timings: &'a Timings,
    /// None unless it is current.
    pub(super) plan: Option<&'a Plan>,
    pub(super) now: MonotonicTime,
    /// See [`crate::leader::Beginning::is_run`].
    pub(super) is_run: bool,
    pub(super) sessions: &'a mut Sessions,
    pub(super) copies: &'a mut Copies,
    pub(super) inputs: &'a mut Inputs,
    pub(super) proposals: &'a mut Proposals,
    pub(super) leadership: &'a mut Leadership,
    pub(super) views: &'a mut Views,
    /// Whether the leader has to decide again.
    pub(super) attention: &'a mut bool,
}

impl<L: Log> Leader<L> {
    /// What is known about a job beyond the state, and what is needed to decide about it. None if the state has no such job.
    pub(in crate::leader) fn job(&mut self, id: &JobId) -> Option<(&mut LiveJob, Context<'_>)> {
        let context = Context {
            job: self.cluster.job(id)?,
            cluster: &self.cluster,
            timings: &self.timings,
            plan: self.queue.is_current.then_some(&self.queue.plan),
            now: self.clock.now(),
            is_run: self.is_run,
            sessions: &mut self.sessions,
            copies: &mut self.copies,
            inputs: &mut self.inputs,
            proposals: &mut self.proposals,
            leadership: &mut self.leadership,
            views: &mut self.views,
            attention: &mut self.attention,
        };
        Some((self.jobs.entry(id.clone()).or_default(), context))
    }
}

impl<'a> Context<'a> {
    /// What people see of the job is different now.
    pub(super) fn mark(&mut self) {
        self.views.mark(&self.job.id);
    }

    /// The same, and what the leader has to decide may be so too.
    pub(super) fn changed(&mut self) {
        self.mark();
        *self.attention = true;
    }

    /// Whether the ring of these workers can use the key of their job. Older workers, and those of
    /// nodes without a certificate, know only the cluster key.
    pub(super) fn have_tokens<'w>(&self, mut workers: impl Iterator<Item = &'w WorkerRef>) -> bool {
        workers.all(|worker| {
            self.sessions
                .worker(worker)
                .is_none_or(|session| session.has_token)
        })
    }

    /// Proposes what the leader decided about the job.
    pub(super) fn decide(&mut self, command: Command) {
        let job = self.job.id.clone();
        self.proposals.propose(command, Waiting::Decision(job));
    }

    /// Proposes what follows from a worker's words, and needs no answer.
    pub(super) fn propose(&mut self, command: Command) {
        self.proposals.propose(command, Waiting::Nobody);
    }

    /// Proposes what a worker reported about a generation; the state checks again whether its words count.
    pub(super) fn report(
        &mut self,
        worker: &WorkerRef,
        generation: Generation,
        command: impl FnOnce(Fence) -> Command,
    ) {
        match self.fence(worker, generation) {
            Some(by) => {
                let waiting = Waiting::Report(worker.clone());
                self.proposals.propose(command(by), waiting);
            }
            None => {
                tracing::info!(%worker, %generation, "report about an unknown generation is not used");
            }
        }
    }

    pub(super) fn evict(&mut self, worker: &WorkerRef, reason: String) {
        tracing::warn!(%worker, reason, "evicts a worker");
        let worker = worker.clone();
        self.propose(Command::EvictWorker { worker, reason });
    }

    /// A worker got on with loading the job.
    pub(super) fn note_loading(&mut self, worker: &WorkerRef) {
        if let Some(WorkerLocation { node, .. }) = self.named(worker) {
            self.inputs.note_move(&worker.job, Some(&node), self.now);
        }
    }

    /// For how long a worker on `node` that is awaited `since` has not got on with staging and
    /// loading the job.
    pub(super) fn stalled_ms(&self, node: &NodeId, since: MonotonicTime) -> u64 {
        let moved = self.inputs.moved_at(&self.job.id, node);
        self.now
            .ms_since(moved.map_or(since, |moved| moved.max(since)))
    }

    /// See [`Cluster::outlives_workers`].
    pub(super) fn outlives_workers(&self) -> bool {
        self.cluster.survives_worker_loss(self.job)
    }

    pub(super) fn named(&self, worker: &WorkerRef) -> Option<WorkerLocation> {
        let (_, assigned) = self.cluster.current_worker(worker).ok()?;
        Some(WorkerLocation {
            worker: worker.worker,
            node: assigned.node.clone(),
        })
    }

    /// What fences a worker's report about this generation; none if there is no such generation.
    pub(super) fn fence(&self, worker: &WorkerRef, generation: Generation) -> Option<Fence> {
        let (attempt, _) = self.job.membership(generation)?;
        Some(Fence {
            worker: worker.clone(),
            generation,
            attempt,
        })
    }

    /// The members of a committed generation; none where they are forgotten.
    pub(super) fn members_of(&self, generation: Generation) -> &'a [Member] {
        let known = self.job.membership(generation);
        known.map_or(&[], |(_, members)| members)
    }

    /// Whether `worker` is a member of `generation`, and that is the current one or the one that follows on it: whoever works in
    /// that has gone over.
    pub(super) fn is_member_of(&self, worker: &WorkerRef, generation: Generation) -> bool {
        let mut members = self.members_of(generation).iter();
        self.job.current_generation() <= generation
            && members.any(|member| member.worker == *worker)
    }

    /// What records that this member's generation began, if that is not known yet.
    pub(super) fn beginning(&self, worker: &WorkerRef, generation: Generation) -> Option<Command> {
        let record = self.job.generation(generation)?;
        if record.started || !self.is_member_of(worker, generation) {
            return None;
        }
        let by = self.fence(worker, generation)?;
        Some(Command::GenerationStarted { by, start: None })
    }

    /// The first report of work in a generation starts it. Where a planned one began, `Entered` says.
    pub(super) fn ensure_started(&mut self, worker: &WorkerRef, generation: Generation) {
        if let Some(beginning) = self.beginning(worker, generation) {
            self.propose(beginning);
        }
    }
}
