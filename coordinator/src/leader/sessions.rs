//! The leader's open sessions with agents and workers, and their heartbeat timeouts. A session is a
//! stream on which the leader sends directives and receives reports.

mod agents;
mod channel;
mod conflicts;
mod failure_detector;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use convoy_common::ids::{Incarnation, JobId, NodeId, WorkerId, WorkerRef};
use convoy_state_machine::Cluster;
use convoy_state_machine::actions::WorkerAction;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::node::{AgentIncarnation, NodeOffer, NodeState};
use convoy_state_machine::numerics::NumericsClass;
use convoy_state_machine::time::MonotonicTime;

use super::{AgentDirective, DesiredWorker, LeaderError, WireLoad, WorkerDirective};
use conflicts::AgentConflicts;
use failure_detector::FailureDetector;

pub(super) use agents::agent_name;
pub(crate) use channel::{DirectiveReceiver, DirectiveSender, SessionId, SessionItem, channel};
pub(super) use channel::{DirectiveSendError, MAX_QUEUED_DIRECTIVES};
pub(super) use failure_detector::Peer;

/// Extra time to reconnect after an election: several times what 1,000 TLS handshakes take.
const GRACE_PER_THOUSAND_PEERS_MS: u64 = 2_000;

/// Heartbeats and handshakes of this many nodes take 5% of the Raft thread. Larger clusters send
/// heartbeats less often to stay at that load.
const NODES_AT_FULL_RATE: usize = 1_000;

/// How long a former leader keeps its sessions open in order to redirect them to the new leader.
const REDIRECT_TIMEOUT_MS: u64 = 500;

/// All open agent and worker sessions.
#[derive(Debug)]
pub(super) struct Sessions {
    agents: BTreeMap<NodeId, AgentSession>,
    /// Agents that may need a directive: all but those that were last sent an empty worker list and
    /// are not leaving.
    agents_to_sync: BTreeSet<NodeId>,
    workers: BTreeMap<WorkerRef, WorkerSession>,
    failure_detector: FailureDetector,
    conflicts: AgentConflicts,
    stale: StaleSessions,
    /// Whether agents are shut down along with this coordinator.
    stops_agents: bool,
}

#[derive(Debug)]
pub(super) struct AgentSession {
    pub(super) id: SessionId,
    pub(super) incarnation: AgentIncarnation,
    pub(super) remote_address: Option<SocketAddr>,
    pub(super) outbound: DirectiveSender<AgentDirective>,
    pub(super) allows_chaos: bool,
    /// The agent's offer, which may not be committed yet.
    pub(super) offer: NodeOffer,
    /// The node's last reported load.
    pub(super) load: Option<WireLoad>,
    /// Set once the agent has announced that it is leaving.
    pub(super) leave_reason: Option<String>,
    /// The workers that the agent was last instructed to run.
    pub(super) desired: Option<Vec<DesiredWorker>>,
    /// The workers whose exit the agent was instructed to report.
    pub(super) departing: Vec<WorkerRef>,
    /// Whether the agent was notified that it may leave.
    pub(super) may_leave: bool,
    /// The heartbeat slowdown factor last sent to the agent.
    pub(super) slowdown: u32,
}

impl AgentSession {
    /// Ignores send errors: they mean that the agent is gone or about to be dropped, which its
    /// session reports.
    pub(super) fn send_welcome(&mut self, term: u64, members: Arc<[String]>, slowdown: u32) {
        let _ = self.outbound.send(AgentDirective::Welcome {
            term,
            members,
            slowdown,
        });
        // A `Welcome` resets the agent's permission to leave.
        self.may_leave = false;
        self.slowdown = slowdown;
    }
}

#[derive(Debug)]
pub(super) struct WorkerSession {
    pub(super) id: SessionId,
    pub(super) outbound: DirectiveSender<WorkerDirective>,
    pub(super) data_address: String,
    /// Whether the worker authenticated with its job's token rather than the cluster key.
    pub(super) has_token: bool,
    pub(super) supports_spares: bool,
    /// The worker's build version.
    pub(super) build: String,
    /// Identifies the worker's numerical behaviour. Known once it has loaded the job.
    pub(super) numerics: Option<NumericsClass>,
    /// Whether the worker has reported that it loaded the job.
    pub(super) has_loaded: bool,
    /// Pending actions that were already sent in this session.
    pub(super) sent_actions: Vec<WorkerAction>,
}

/// Sessions of an ended term, kept open until the new leader is known.
#[derive(Debug, Default)]
struct StaleSessions {
    agents: Vec<DirectiveSender<AgentDirective>>,
    workers: Vec<DirectiveSender<WorkerDirective>>,
    since: MonotonicTime,
}

impl Sessions {
    /// A peer is considered lost after `timeout_ms` without a message.
    pub(super) fn new(timeout_ms: u64, stops_agents: bool) -> Self {
        Self {
            agents: BTreeMap::new(),
            agents_to_sync: BTreeSet::new(),
            workers: BTreeMap::new(),
            failure_detector: FailureDetector::new(timeout_ms),
            conflicts: AgentConflicts::default(),
            stale: StaleSessions::default(),
            stops_agents,
        }
    }

    /// Called on becoming leader. Peers of the previous leader get an extra grace period to
    /// reconnect.
    pub(super) fn begin_term(&mut self, cluster: &Cluster, grace_ms: u64, now: MonotonicTime) {
        // In a large cluster, the TLS handshakes of agents and workers queue up.
        let thousands = (cluster.node_count() + cluster.slot_holders().count()) as u64 / 1_000;
        let grace_ms = grace_ms + thousands * GRACE_PER_THOUSAND_PEERS_MS;
        self.conflicts.begin_term(now);
        self.failure_detector.clear();
        self.adjust_slowdown(cluster);
        for (node, record) in cluster.nodes() {
            match record.state {
                NodeState::Alive => self.failure_detector.monitor_with_grace(
                    Peer::Node(node.clone()),
                    grace_ms,
                    now,
                ),
                NodeState::Lost { .. } => {}
            }
        }
        let open_jobs = cluster.open_jobs();
        for job in open_jobs.filter(|job| job.phase == JobPhase::Training) {
            // A worker that is in no generation may still be starting, and has its own deadline.
            let needed = job.needed_workers();
            for worker in job.live_workers().filter(|worker| needed.contains(worker)) {
                self.failure_detector
                    .monitor_with_grace(Peer::Worker(worker), grace_ms, now);
            }
        }
    }

    /// Called on losing leadership. Sessions stay open until they can be redirected to the new
    /// leader.
    pub(super) fn end_term(&mut self, now: MonotonicTime) {
        let agents = std::mem::take(&mut self.agents).into_values();
        let workers = std::mem::take(&mut self.workers).into_values();
        let stale = &mut self.stale;
        stale.agents.extend(agents.map(|agent| agent.outbound));
        let workers = workers.map(|worker| worker.outbound);
        stale.workers.extend(workers);
        stale.since = now;
    }

    /// Whether stale sessions should be closed even though the new leader is unknown.
    pub(super) fn redirect_timed_out(&self, now: MonotonicTime) -> bool {
        now.ms_since(self.stale.since) >= REDIRECT_TIMEOUT_MS
    }

    /// Closes the sessions of an ended term.
    pub(super) fn close_stale(&mut self, error: &LeaderError) {
        let stale = std::mem::take(&mut self.stale);
        for agent in stale.agents {
            agent.close(error.clone());
        }
        for worker in stale.workers {
            worker.close(error.clone());
        }
    }

    /// Ends all sessions. Directives that are already queued still reach their peers.
    pub(super) fn shutdown(self) {
        if self.stops_agents {
            for agent in self.agents.values() {
                let reason = "the coordinator is shutting down".to_owned();
                let _ = agent.outbound.send(AgentDirective::Shutdown { reason });
            }
        }
        let (agents, workers) = (self.agents.len(), self.workers.len());
        tracing::info!(agents, workers, "coordinator is shutting down");
    }

    /// Returns the agents that may need a directive. `in_use` lists the nodes that currently have
    /// workers.
    pub(super) fn agents_to_sync<'a>(
        &mut self,
        in_use: impl Iterator<Item = &'a NodeId>,
    ) -> Vec<NodeId> {
        // Drop the agents that are gone, or that know that they run nothing and are not leaving.
        self.agents_to_sync.retain(|node| {
            self.agents.get(node).is_some_and(|agent| {
                let runs_none = agent.desired.as_ref().is_some_and(Vec::is_empty);
                !runs_none || agent.leave_reason.is_some()
            })
        });
        for node in in_use {
            if !self.agents_to_sync.contains(node) {
                self.agents_to_sync.insert(node.clone());
            }
        }
        self.agents_to_sync.iter().cloned().collect()
    }

    pub(super) fn stops_agents(&self) -> bool {
        self.stops_agents
    }

    /// Sends the coordinators' addresses to all peers. A peer with a full queue is about to be
    /// dropped, and gets them in its next session.
    pub(super) fn resend_welcome(&mut self, term: u64, members: &Arc<[String]>) {
        let slowdown = self.slowdown();
        for agent in self.agents.values_mut() {
            agent.send_welcome(term, Arc::clone(members), slowdown);
        }
        for worker in self.workers.values() {
            let members = Arc::clone(members);
            let _ = worker
                .outbound
                .send(WorkerDirective::Welcome { term, members });
        }
    }

    /// The factor by which agents lengthen their heartbeat period, and this leader its timeout.
    pub(super) fn slowdown(&self) -> u32 {
        self.failure_detector.node_slowdown
    }

    /// Scales the slowdown factor with the number of nodes.
    pub(super) fn adjust_slowdown(&mut self, cluster: &Cluster) {
        let slowdown = cluster.node_count().div_ceil(NODES_AT_FULL_RATE).max(1);
        self.failure_detector.node_slowdown = u32::try_from(slowdown).unwrap_or(u32::MAX);
    }

    /// Rejects all agents that are waiting to register.
    pub(super) fn reject_waiting(&mut self, error: &LeaderError) {
        self.conflicts.reject_all(error);
    }

    pub(super) fn mark_seen(&mut self, peer: Peer, now: MonotonicTime) {
        self.failure_detector.mark_seen(peer, now);
    }

    pub(super) fn stop_monitoring(&mut self, peer: &Peer) {
        self.failure_detector.remove(peer);
    }

    /// Time since the last message from the node's agent, if it is monitored.
    pub(super) fn silent_ms(&self, node: &NodeId, now: MonotonicTime) -> Option<u64> {
        self.failure_detector
            .silent_ms(&Peer::Node(node.clone()), now)
    }

    /// Returns the peers that timed out, each with its silence in ms, and stops monitoring them.
    pub(super) fn take_timed_out(&mut self, now: MonotonicTime) -> Vec<(Peer, u64)> {
        self.failure_detector.take_timed_out(now)
    }

    pub(super) fn worker(&self, worker: &WorkerRef) -> Option<&WorkerSession> {
        self.workers.get(worker)
    }

    pub(super) fn worker_mut(&mut self, worker: &WorkerRef) -> Option<&mut WorkerSession> {
        self.workers.get_mut(worker)
    }

    pub(super) fn workers(&self) -> impl Iterator<Item = &WorkerRef> {
        self.workers.keys()
    }

    /// Registers a worker's session and closes its previous one, if any.
    pub(super) fn attach_worker(
        &mut self,
        worker: &WorkerRef,
        new: WorkerSession,
        now: MonotonicTime,
    ) {
        self.mark_seen(Peer::Worker(worker.clone()), now);
        if let Some(old) = self.workers.insert(worker.clone(), new) {
            let peer = worker.to_string();
            old.outbound.close(LeaderError::Replaced { peer });
        }
    }

    /// The worker's current session, if its id is `session`.
    pub(super) fn worker_with_session(
        &self,
        worker: &WorkerRef,
        session: SessionId,
    ) -> Option<&WorkerSession> {
        self.worker(worker).filter(|current| current.id == session)
    }

    /// Removes a session that the worker has closed.
    pub(super) fn remove_worker(&mut self, worker: &WorkerRef) {
        self.workers.remove(worker);
    }

    pub(super) fn close_worker(&mut self, worker: &WorkerRef, error: LeaderError) {
        if let Some(session) = self.workers.remove(worker) {
            session.outbound.close(error);
        }
    }

    /// Sends a directive. If the worker's queue is full, closes its session and returns the error.
    pub(super) fn send_to_worker(
        &mut self,
        worker: &WorkerRef,
        directive: WorkerDirective,
    ) -> Result<(), LeaderError> {
        let session = self.workers.get(worker);
        let sent = session.map(|session| session.outbound.send(directive));
        // A disconnect is not handled here: the session reports it separately.
        if sent != Some(Err(DirectiveSendError::Full)) {
            return Ok(());
        }
        let error = LeaderError::Slow {
            peer: worker.to_string(),
            queued: MAX_QUEUED_DIRECTIVES,
        };
        tracing::warn!(%worker, refused = %error, "disconnected a worker that is too slow");
        self.close_worker(worker, error.clone());
        Err(error)
    }

    /// Whether the worker is connected and has loaded its job.
    pub(super) fn is_present(&self, worker: &WorkerRef) -> bool {
        let session = self.workers.get(worker);
        session.is_some_and(|session| session.has_loaded)
    }

    /// The job's workers that have a session.
    pub(super) fn attached(&self, job: &JobId) -> BTreeSet<WorkerId> {
        let sessions = self.workers_of(job);
        sessions.map(|(worker, _)| worker.worker).collect()
    }

    /// The job's workers that have a session and have loaded the job.
    pub(super) fn loaded(&self, job: &JobId) -> BTreeSet<WorkerId> {
        let sessions = self.workers_of(job);
        let loaded = sessions.filter(|(_, session)| session.has_loaded);
        loaded.map(|(worker, _)| worker.worker).collect()
    }

    pub(super) fn workers_of(
        &self,
        job: &JobId,
    ) -> impl Iterator<Item = (&WorkerRef, &WorkerSession)> {
        let first = WorkerRef {
            job: job.clone(),
            worker: WorkerId(0),
            incarnation: Incarnation(0),
        };
        let sessions = self.workers.range(first..);
        sessions.take_while(|(worker, _)| worker.job == *job)
    }
}
