//! Reconciliation rounds. Whenever something may have changed, the leader decides the next step for
//! each job, and sends agents and workers the directives that follow from the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId, WorkerRef};
use convoy_state_machine::actions::desired_workers;
use convoy_state_machine::job::{Job, JobPhase};

use super::sessions::DirectiveSendError;
use super::{AgentDirective, DesiredWorker, Leader};
use crate::command_log::Log;
use crate::config::ms;

/// The number of tasks that run between two events. It is limited because each takes about ten
/// microseconds on the thread shared with Raft.
const MAX_TASKS_PER_BATCH: usize = 64;

/// Limits how often rounds start: the next round waits one millisecond per this many tasks in the
/// current one. Otherwise N workers that report one after another would cause N rounds of N tasks.
/// A small cluster never waits.
const TASKS_PER_MS: usize = 64;

/// One unit of work in a round.
#[derive(Debug)]
pub(super) enum RoundTask {
    Decide(JobId),
    /// Sends the worker's pending directives, each once per session.
    SendToWorker(WorkerRef),
    OrderInputs,
    SendToAgent(NodeId),
}

impl<L: Log> Leader<L> {
    /// Proposes the scheduler's plan if there is a new one, and queues the tasks of a round.
    pub(super) fn start_round(&mut self) {
        self.needs_round = false;
        self.replan();
        if self.scheduler.is_plan_current {
            self.propose_plan();
        }
        self.copies.collect_garbage(&self.cluster, &self.sessions);
        let abandoned = &mut self.copies.abandoned;
        abandoned.send_orders(&self.cluster, &self.sessions, self.clock.now());
        let jobs = self.cluster.started_jobs().map(|job| job.id.clone());
        self.round.extend(jobs.map(RoundTask::Decide));
        let workers = self.sessions.workers().cloned();
        self.round.extend(workers.map(RoundTask::SendToWorker));
        // This scans all open jobs, so it runs only as often as the scheduler.
        if self.scheduler.is_plan_current {
            self.round.push_back(RoundTask::OrderInputs);
        }
        let mut in_use = Vec::from_iter(self.cluster.slot_holders().map(|(node, _, _)| node));
        // Slot holders are ordered by node, so this leaves each node once.
        in_use.dedup();
        let agents = self.sessions.agents_to_sync(in_use.into_iter());
        self.round
            .extend(agents.into_iter().map(RoundTask::SendToAgent));
        self.round_task_count += self.round.len() as u64;
        let interval_ms = (self.round.len() / TASKS_PER_MS) as u64;
        self.next_round_at = self.clock.now().plus_ms(interval_ms);
    }

    /// The milliseconds until an [`super::Event::Idle`] is needed to start or continue a round, or
    /// `None` if no round is needed.
    pub(crate) fn idle_work_in_ms(&self) -> Option<u64> {
        if !self.round.is_empty() {
            return Some(0);
        }
        let is_needed = self.needs_round && self.leadership.is_leader();
        is_needed.then(|| self.next_round_at.ms_since(self.clock.now()))
    }

    /// Runs the next batch of tasks. A small cluster's round fits into one batch.
    pub(super) fn continue_round(&mut self) {
        for _ in 0..MAX_TASKS_PER_BATCH {
            match self.round.pop_front() {
                None => return,
                Some(RoundTask::Decide(id)) => self.decide(&id),
                Some(RoundTask::SendToWorker(worker)) => {
                    if let Some((job, mut cx)) = self.job_context(&worker.job) {
                        job.send_pending(&mut cx, &worker);
                    }
                }
                Some(RoundTask::OrderInputs) => {
                    let now = self.clock.now();
                    self.inputs.send_orders(
                        &self.cluster,
                        &mut self.sessions,
                        now,
                        self.is_single_run,
                    );
                }
                Some(RoundTask::SendToAgent(node)) => self.send_desired_workers(&node),
            }
        }
    }

    fn decide(&mut self, id: &JobId) {
        // The job may have ended since the round started.
        let is_started = |job: &Job| !job.phase.is_over() && job.phase != JobPhase::Waiting;
        // Wait while an earlier decision is in flight, or while agents search for the job's
        // checkpoints after a cluster recovery.
        if self.cluster.job(id).is_some_and(is_started)
            && !self.proposals.is_deciding(id)
            && !self.poll_checkpoint_search(id)
            && let Some((job, mut cx)) = self.job_context(id)
        {
            job.decide(&mut cx);
        }
    }

    /// Sends the agent the workers that it should run and those that it should stop, unless it
    /// already has these lists.
    fn send_desired_workers(&mut self, node: &NodeId) {
        let desired = self.desired_workers_on(node);
        let holders = self.cluster.holders_on(node).map(|(_, worker)| worker);
        let staying = BTreeSet::from_iter(desired.iter().map(|entry| &entry.worker));
        let departing = holders.filter(|holder| !staying.contains(holder));
        let departing: Vec<WorkerRef> = departing.cloned().collect();
        let is_leaving = self
            .sessions
            .agent(node)
            .is_some_and(|agent| agent.leave_reason.is_some());
        let may_leave = is_leaving && self.may_leave(node);
        let Some(agent) = self.sessions.agent_mut(node) else {
            return;
        };
        let is_unchanged = agent.departing == departing && agent.may_leave == may_leave;
        if agent.desired.as_ref() == Some(&desired) && is_unchanged {
            return;
        }
        tracing::info!(%node, workers = desired.len(), departing = departing.len(), "sending a node the list of workers that it should run");
        let sent = agent.outbound.send(AgentDirective::Desired {
            workers: desired.clone(),
            departing: departing.clone(),
            may_leave,
        });
        (agent.desired, agent.departing) = (Some(desired), departing);
        agent.may_leave = may_leave;
        if sent == Err(DirectiveSendError::Full) {
            self.sessions.drop_slow_agent(node);
        }
    }

    fn desired_workers_on(&self, node: &NodeId) -> Vec<DesiredWorker> {
        let assignments =
            desired_workers(&self.cluster, node, |worker| self.is_in_exit_grace(worker));
        let desired = assignments.into_iter().map(|assignment| DesiredWorker {
            worker: assignment.worker,
            slot: assignment.slot,
            owner: assignment.owner,
            is_confined: assignment.is_confined,
            user: assignment.user.cloned(),
            rendezvous: assignment.rendezvous,
            spec_json: Arc::clone(assignment.spec.json()),
        });
        desired.collect()
    }

    /// Whether the worker's job ended so recently that the worker may still exit on its own.
    fn is_in_exit_grace(&self, worker: &WorkerRef) -> bool {
        let job = self.jobs.get(&worker.job);
        let ended_at = job.and_then(|job| job.ended_at());
        let is_recent = |since| self.clock.now().ms_since(since) < ms(self.timings.finish_timeout);
        self.sessions.worker(worker).is_some() && ended_at.is_some_and(is_recent)
    }
}
