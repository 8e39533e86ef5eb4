//! What the leader does whenever something may have changed: it decides about jobs, and tells agents and workers what the state owes them.

use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId, WorkerRef};
use convoy_state_machine::actions::desired_workers;
use convoy_state_machine::job::{Job, JobPhase};

use super::sessions::Unsent;
use super::{AgentDirective, DesiredWorker, Leader};
use crate::command_log::Log;
use crate::config::ms;

/// Duties between two events. Each takes about ten microseconds, on the thread that Raft needs too.
const MAX_DUTIES_AT_ONCE: usize = 64;

/// One part of a round, in which the leader looks at everything once.
#[derive(Debug)]
pub(super) enum Duty {
    Decide(JobId),
    /// What the state owes it, once per session.
    SendToWorker(WorkerRef),
    OrderInputs,
    SendToAgent(NodeId),
}

impl<L: Log> Leader<L> {
    pub(super) fn begin_round(&mut self) {
        self.replan();
        if self.queue.is_current {
            self.enact();
        }
        self.copies.look_after(&self.cluster, &self.sessions);
        let jobs = self.cluster.started_jobs().map(|job| job.id.clone());
        self.round.extend(jobs.map(Duty::Decide));
        let workers = self.sessions.workers().cloned();
        self.round.extend(workers.map(Duty::SendToWorker));
        // It goes through all open jobs, as the plan does.
        self.round
            .extend(self.queue.is_current.then_some(Duty::OrderInputs));
        let mut in_use = Vec::from_iter(self.cluster.slot_holders().map(|(node, _, _)| node));
        in_use.dedup();
        let agents = self.sessions.unsettled_agents(in_use.into_iter());
        self.round.extend(agents.into_iter().map(Duty::SendToAgent));
    }

    /// That of a small cluster ends in one call.
    pub(super) fn continue_round(&mut self) {
        for _ in 0..MAX_DUTIES_AT_ONCE {
            match self.round.pop_front() {
                None => return,
                Some(Duty::Decide(id)) => self.decide(&id),
                Some(Duty::SendToWorker(worker)) => {
                    if let Some((job, mut cx)) = self.job(&worker.job) {
                        job.tell_owed(&mut cx, &worker);
                    }
                }
                Some(Duty::OrderInputs) => {
                    let now = self.clock.now();
                    self.inputs.perform(&self.cluster, &mut self.sessions, now);
                }
                Some(Duty::SendToAgent(node)) => self.tell_desired(&node),
            }
        }
    }

    fn decide(&mut self, id: &JobId) {
        // It may have ended since the round began.
        let is_started = |job: &Job| !job.phase.is_over() && job.phase != JobPhase::Waiting;
        if self.cluster.job(id).is_some_and(is_started)
            && !self.proposals.is_deciding(id)
            && !self.seeks_checkpoint(id)
            && let Some((job, mut cx)) = self.job(id)
        {
            job.decide(&mut cx);
        }
    }

    fn tell_desired(&mut self, node: &NodeId) {
        let desired = self.desired(node);
        let holders = self.cluster.holders_on(node).map(|(_, worker)| worker);
        let departing = holders.filter(|holder| desired.iter().all(|one| one.worker != **holder));
        let departing: Vec<WorkerRef> = departing.cloned().collect();
        let is_leaving = self
            .sessions
            .agent(node)
            .is_some_and(|agent| agent.leaves.is_some());
        let may_go = is_leaving && self.may_go(node);
        let Some(agent) = self.sessions.agent_mut(node) else {
            return;
        };
        let is_told = agent.departing == departing && agent.may_go == may_go;
        if agent.desired.as_ref() == Some(&desired) && is_told {
            return;
        }
        tracing::info!(%node, workers = desired.len(), departing = departing.len(), "tells which workers should run");
        let sent = agent.outbound.send(AgentDirective::Desired {
            workers: desired.clone(),
            departing: departing.clone(),
            may_go,
        });
        (agent.desired, agent.departing) = (Some(desired), departing);
        agent.may_go = may_go;
        if sent == Err(Unsent::Slow) {
            self.sessions.drop_slow_agent(node);
        }
    }

    fn desired(&self, node: &NodeId) -> Vec<DesiredWorker> {
        let assignments = desired_workers(&self.cluster, node, |worker| self.lingers(worker));
        let desired = assignments.into_iter().map(|assignment| DesiredWorker {
            worker: assignment.worker,
            slot: assignment.slot,
            owner: assignment.owner,
            is_confined: assignment.is_confined,
            spec_json: Arc::clone(assignment.spec.json()),
        });
        desired.collect()
    }

    /// Whether a worker of a job that is over may still end by itself: it was told to, a short while ago.
    fn lingers(&self, worker: &WorkerRef) -> bool {
        let job = self.jobs.get(&worker.job);
        let over_since = job.and_then(|job| job.over_since());
        let is_recent = |since| self.clock.now().ms_since(since) < ms(self.timings.finish);
        self.sessions.worker(worker).is_some() && over_since.is_some_and(is_recent)
    }
}
