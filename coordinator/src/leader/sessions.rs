//! Agents and workers in session with this leader, and who of them is silent for too long.

mod agents;
mod channel;
mod rivals;
mod silence;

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

use super::{AgentDirective, DesiredWorker, Refused, WireLoad, WorkerDirective};
use rivals::Rivals;
use silence::SilenceDetector;

pub(super) use agents::agent_name;
pub(crate) use channel::{Next, Outbound, Outgoing, SessionId, channel};
pub(super) use channel::{QUEUED_DIRECTIVES, Unsent};
pub(super) use silence::Peer;

/// Several times what the handshakes of their agents take.
const GRACE_PER_THOUSAND_NODES_MS: u64 = 2_000;

/// Heartbeats and handshakes of so many nodes take a twentieth of the thread that Raft runs on.
/// More nodes are slowed down to that load.
const NODES_AT_FULL_RATE: usize = 1_000;

/// Sessions wait so long to be told who leads now.
const PARTING_MS: u64 = 500;

/// Everyone who is in session.
#[derive(Debug)]
pub(super) struct Sessions {
    agents: BTreeMap<NodeId, AgentSession>,
    /// Agents that were not told yet to run no worker, or that leave. All others need no word.
    unsettled: BTreeSet<NodeId>,
    workers: BTreeMap<WorkerRef, WorkerSession>,
    silence: SilenceDetector,
    rivals: Rivals,
    parting: Parting,
    /// Whether agents end when this coordinator shuts down.
    ends_agents: bool,
}

/// An agent that is attached.
#[derive(Debug)]
pub(super) struct AgentSession {
    pub(super) id: SessionId,
    pub(super) incarnation: AgentIncarnation,
    /// The other end of its connection, where that is known.
    pub(super) from: Option<SocketAddr>,
    pub(super) outbound: Outbound<AgentDirective>,
    pub(super) allows_chaos: bool,
    /// Whether its build knows [`AgentDirective::FindCheckpoint`].
    pub(super) finds_checkpoints: bool,
    pub(super) cleans: bool,
    pub(super) verifies_copies: bool,
    /// What it offers, of which clusters of an older version don't keep all.
    pub(super) offer: NodeOffer,
    /// How busy its node is, as it said last.
    pub(super) load: Option<WireLoad>,
    /// Why it will go, if it said so.
    pub(super) leaves: Option<String>,
    /// What it was told to run, if it was told.
    pub(super) desired: Option<Vec<DesiredWorker>>,
    /// Whose ends it was told to report.
    pub(super) departing: Vec<WorkerRef>,
    /// Whether it was told that it may leave.
    pub(super) may_go: bool,
    /// As it was sent last.
    pub(super) slowdown: u32,
}

impl AgentSession {
    /// Fails only when the agent is gone or about to be dropped, which its session reports.
    pub(super) fn welcome(&mut self, term: u64, members: Arc<[String]>, slowdown: u32) {
        let _ = self.outbound.send(AgentDirective::Welcome {
            term,
            members,
            slowdown,
        });
        // A welcome makes an agent forget that it may leave.
        (self.may_go, self.slowdown) = (false, slowdown);
    }
}

/// A worker that is attached.
#[derive(Debug)]
pub(super) struct WorkerSession {
    pub(super) id: SessionId,
    pub(super) outbound: Outbound<WorkerDirective>,
    pub(super) data_address: String,
    /// Whether it came with the token of its job, and not with the cluster key.
    pub(super) has_token: bool,
    /// How its build names itself.
    pub(super) build: String,
    /// What its bits depend on, once it has loaded.
    pub(super) numerics: Option<NumericsClass>,
    /// Whether it said that it has loaded the job.
    pub(super) has_loaded: bool,
    /// What it was told in this session and is still owed.
    pub(super) told: Vec<WorkerAction>,
}

/// Sessions of a leadership that is over, until it is known who leads now.
#[derive(Debug, Default)]
struct Parting {
    agents: Vec<Outbound<AgentDirective>>,
    workers: Vec<Outbound<WorkerDirective>>,
    since: MonotonicTime,
}

impl Sessions {
    /// None yet. Peers are lost after `silence_ms` without a word.
    pub(super) fn new(silence_ms: u64, ends_agents: bool) -> Self {
        Self {
            agents: BTreeMap::new(),
            unsettled: BTreeSet::new(),
            workers: BTreeMap::new(),
            silence: SilenceDetector::new(silence_ms),
            rivals: Rivals::default(),
            parting: Parting::default(),
            ends_agents,
        }
    }

    /// This coordinator begins to lead. Whoever was heard by the leader before gets one extra grace period to be heard here.
    pub(super) fn begin_term(&mut self, cluster: &Cluster, grace_ms: u64, now: MonotonicTime) {
        // Their TLS handshakes queue up.
        let thousands = cluster.node_count() as u64 / 1_000;
        let grace_ms = grace_ms + thousands * GRACE_PER_THOUSAND_NODES_MS;
        self.rivals.begin_term(now);
        self.silence.forget_all();
        self.adjust_slowdown(cluster);
        for (node, known) in cluster.nodes() {
            match known.state {
                NodeState::Alive => self.silence.expect(Peer::Node(node.clone()), grace_ms, now),
                NodeState::Lost { .. } => {}
            }
        }
        let training = cluster.open_jobs();
        for job in training.filter(|job| job.phase == JobPhase::Training) {
            // One that has no part in a generation may still be starting, and has its own deadline.
            let heard = job.needed_workers();
            for worker in job.live_workers().filter(|worker| heard.contains(worker)) {
                self.silence.expect(Peer::Worker(worker), grace_ms, now);
            }
        }
    }

    /// This coordinator leads no longer; its sessions stay open until they can be told who does.
    pub(super) fn end_term(&mut self, now: MonotonicTime) {
        let agents = std::mem::take(&mut self.agents).into_values();
        let workers = std::mem::take(&mut self.workers).into_values();
        let parting = &mut self.parting;
        parting.agents.extend(agents.map(|agent| agent.outbound));
        let workers = workers.map(|worker| worker.outbound);
        parting.workers.extend(workers);
        parting.since = now;
    }

    /// Whether sessions of a leadership that is over have waited long enough to be told who leads now.
    pub(super) fn must_part(&self, now: MonotonicTime) -> bool {
        now.ms_since(self.parting.since) >= PARTING_MS
    }

    /// Ends the sessions of a leadership that is over.
    pub(super) fn part(&mut self, why: &Refused) {
        let parting = std::mem::take(&mut self.parting);
        for agent in parting.agents {
            agent.close(why.clone());
        }
        for worker in parting.workers {
            worker.close(why.clone());
        }
    }

    /// Queued directives still reach their peers, then the streams end.
    pub(super) fn shutdown(self) {
        if self.ends_agents {
            for agent in self.agents.values() {
                let reason = "the coordinator shuts down".to_owned();
                let _ = agent.outbound.send(AgentDirective::Shutdown { reason });
            }
        }
        let (agents, workers) = (self.agents.len(), self.workers.len());
        tracing::info!(agents, workers, "coordinator shuts down");
    }

    /// The agents that may have to be told something, given the nodes that have workers now.
    pub(super) fn unsettled_agents<'a>(
        &mut self,
        in_use: impl Iterator<Item = &'a NodeId>,
    ) -> Vec<NodeId> {
        self.unsettled.retain(|node| {
            self.agents.get(node).is_some_and(|agent| {
                let runs_none = agent.desired.as_ref().is_some_and(Vec::is_empty);
                !runs_none || agent.leaves.is_some()
            })
        });
        for node in in_use {
            if !self.unsettled.contains(node) {
                self.unsettled.insert(node.clone());
            }
        }
        self.unsettled.iter().cloned().collect()
    }

    pub(super) fn ends_agents(&self) -> bool {
        self.ends_agents
    }

    /// Sends everyone the addresses of the coordinators. Whoever has a full queue is about to be
    /// dropped, and gets them with its next session.
    pub(super) fn welcome_again(&mut self, term: u64, members: &Arc<[String]>) {
        let slowdown = self.slowdown();
        for agent in self.agents.values_mut() {
            agent.welcome(term, Arc::clone(members), slowdown);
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
        self.silence.node_slowdown
    }

    /// Fits the slowdown to the number of nodes.
    pub(super) fn adjust_slowdown(&mut self, cluster: &Cluster) {
        let wanted = cluster.node_count().div_ceil(NODES_AT_FULL_RATE).max(1);
        self.silence.node_slowdown = u32::try_from(wanted).unwrap_or(u32::MAX);
    }

    /// Tells agents that wait to register that they can't here.
    pub(super) fn refuse_waiting(&mut self, why: &Refused) {
        self.rivals.refuse_all(why);
    }

    pub(super) fn heard(&mut self, peer: Peer, now: MonotonicTime) {
        self.silence.heard(peer, now);
    }

    /// Nobody waits for a word of this one any more.
    pub(super) fn expect_no_more(&mut self, peer: &Peer) {
        self.silence.forget(peer);
    }

    /// For how long nothing was heard of the node's agent, if that is watched.
    pub(super) fn silent_ms(&self, node: &NodeId, now: MonotonicTime) -> Option<u64> {
        self.silence.silent_ms(&Peer::Node(node.clone()), now)
    }

    /// Who is lost, with the milliseconds of their silence; they are watched no longer.
    pub(super) fn lost(&mut self, now: MonotonicTime) -> Vec<(Peer, u64)> {
        self.silence.lost(now)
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

    /// A session takes the place of the worker's older one, if there is one.
    pub(super) fn attach_worker(
        &mut self,
        worker: &WorkerRef,
        new: WorkerSession,
        now: MonotonicTime,
    ) {
        self.heard(Peer::Worker(worker.clone()), now);
        if let Some(old) = self.workers.insert(worker.clone(), new) {
            let peer = worker.to_string();
            old.outbound.close(Refused::Replaced { peer });
        }
    }

    /// The worker's session, if it is this one.
    pub(super) fn worker_in(
        &self,
        worker: &WorkerRef,
        session: SessionId,
    ) -> Option<&WorkerSession> {
        self.worker(worker).filter(|known| known.id == session)
    }

    /// The worker's session ended on its side.
    pub(super) fn end_worker(&mut self, worker: &WorkerRef) {
        self.workers.remove(worker);
    }

    pub(super) fn close_worker(&mut self, worker: &WorkerRef, why: Refused) {
        if let Some(session) = self.workers.remove(worker) {
            session.outbound.close(why);
        }
    }

    /// Tells a worker something. One that does not read is dropped, for this reason.
    pub(super) fn tell(
        &mut self,
        worker: &WorkerRef,
        directive: WorkerDirective,
    ) -> Result<(), Refused> {
        let session = self.workers.get(worker);
        // A peer that is gone is reported by its session.
        if session.map(|session| session.outbound.send(directive)) != Some(Err(Unsent::Slow)) {
            return Ok(());
        }
        let refused = Refused::Slow {
            peer: worker.to_string(),
            queued: QUEUED_DIRECTIVES,
        };
        tracing::warn!(%worker, %refused, "dropped");
        self.close_worker(worker, refused.clone());
        Err(refused)
    }

    /// Whether a worker is heard and has loaded its job.
    pub(super) fn is_present(&self, worker: &WorkerRef) -> bool {
        let session = self.workers.get(worker);
        session.is_some_and(|session| session.has_loaded)
    }

    /// The job's workers that have a session.
    pub(super) fn attached(&self, job: &JobId) -> BTreeSet<WorkerId> {
        let sessions = self.workers_of(job);
        sessions.map(|(worker, _)| worker.worker).collect()
    }

    /// Of these, those that have loaded the job.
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
        let from = self.workers.range(first..);
        from.take_while(|(worker, _)| worker.job == *job)
    }
}
