//! What agents and workers say, and which part of the leader hears it.

use convoy_common::ids::{NodeId, WorkerRef};
use convoy_common::owner::OwnerToken;
use convoy_proto::PROTOCOL_VERSION;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::job::{ExitReport, Job};
use convoy_state_machine::node::WithheldSlots;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Command, CommandResult};

use super::copies::{Copied, CopyOutcome};
use super::jobs::check_life;
use super::proposals::Waiting;
use super::sessions::{AgentSession, Peer, WorkerSession, agent_name};
use super::{
    AgentAttach, AgentDirective, AgentHello, AgentReport, Detached, Leader, Refused, SessionId,
    WireLoad, WorkerAttach, WorkerDirective, WorkerHello, WorkerReport,
};
use crate::command_log::Log;

impl<L: Log> Leader<L> {
    pub(super) fn agent_attaches(&mut self, attach: AgentAttach) {
        let AgentHello { agent, offer, .. } = &attach.hello;
        if offer.protocol_version != PROTOCOL_VERSION {
            let (theirs, ours) = (offer.protocol_version, PROTOCOL_VERSION);
            let (peer, build) = (agent_name(&agent.node), offer.build.clone());
            tracing::warn!(%peer, theirs, ours, "protocol versions differ");
            return attach.reply.give(Err(Refused::Protocol {
                peer,
                build,
                theirs,
                ours,
            }));
        }
        if attach.hello.epoch > Some(self.cluster.epoch()) {
            let peer = agent_name(&agent.node);
            let why =
                format!("{peer} has been with a cluster that was recovered to replace this one");
            tracing::warn!("{why}: stop this coordinator");
            return attach.reply.give(Err(Refused::NotNow(why)));
        }
        let now = self.clock.now();
        if let Some(attach) = self.sessions.admit(attach, &self.cluster, now) {
            self.register(attach);
        }
    }

    /// An agent has its session once its node is in the state.
    pub(super) fn register(&mut self, attach: AgentAttach) {
        let command = Command::RegisterNode {
            agent: attach.hello.agent.clone(),
            offer: attach.hello.offer.clone(),
        };
        let waiting = Waiting::Register(Box::new(attach));
        self.proposals.propose(command, waiting);
    }

    pub(super) fn registered(&mut self, attach: AgentAttach, answer: CommandResult) {
        let AgentAttach {
            hello,
            from,
            session,
            outbound,
            reply,
        } = attach;
        let (node, offer) = (hello.agent.node, hello.offer);
        if let Err(refusal) = answer {
            tracing::warn!(%node, %refusal, "agent refused");
            return reply.give(Err(Refused::State(refusal)));
        }
        // The queue is empty, so this can only fail when the agent is gone, which its session will tell.
        let (term, members) = (self.leadership.term(), self.member_addresses());
        let slowdown = self.sessions.slowdown();
        let _ = outbound.send(AgentDirective::Welcome {
            term,
            members,
            slowdown,
        });
        reply.give(Ok(()));
        // Builds may differ, as they do while a cluster is upgraded node by node: the protocol is the same.
        tracing::info!(%node, slots = offer.slots, build = %offer.build, own_build = crate::BUILD, "agent attached");
        let new = AgentSession {
            id: session,
            incarnation: hello.agent.incarnation,
            from,
            outbound,
            allows_chaos: hello.allows_chaos,
            finds_checkpoints: hello.epoch.is_some(),
            cleans: hello.cleans,
            verifies_copies: hello.verifies_copies,
            offer,
            load: None,
            leaves: None,
            desired: None,
            departing: Vec::new(),
            may_go: false,
            slowdown,
        };
        self.sessions.attach_agent(&node, new, self.clock.now());
        self.copies.note_left(&node, &self.cluster);
        self.attention = true;
    }

    pub(super) fn agent_reports(&mut self, node: &NodeId, session: SessionId, report: AgentReport) {
        let Some(agent) = self.sessions.agent_in(node, session) else {
            return;
        };
        let (agent, now) = (agent.agent_ref(node), self.clock.now());
        self.sessions.heard(Peer::Node(node.clone()), now);
        if let AgentReport::Started { worker, token, .. }
        | AgentReport::Exited { worker, token, .. } = &report
            && (!self.is_placed_on(worker, node) || self.is_of_another_job(worker, *token, node))
        {
            return tracing::info!(%node, %worker, "report about a worker that has no slot here is not used");
        }
        match report {
            AgentReport::Heartbeat { load, withheld } => self.agent_beats(node, load, withheld),
            AgentReport::Started {
                worker,
                pid,
                log_path,
                ..
            } => {
                tracing::info!(%worker, pid, %log_path, "worker started");
                let command = Command::WorkerStarted {
                    agent,
                    worker,
                    pid,
                    log_path,
                };
                self.proposals.propose(command, Waiting::Nobody);
            }
            AgentReport::Exited {
                worker, obituary, ..
            } => self.worker_exited(agent, worker, obituary),
            AgentReport::LogRead { request, part } => {
                self.clients.files.answered(node, session, request, part);
            }
            AgentReport::Disturbed { request, done } => {
                let disturbances = &mut self.clients.disturbances;
                disturbances.answered(node, session, request, done);
            }
            AgentReport::Cleaned { request, reply } => {
                let cleanings = &mut self.clients.cleanings;
                cleanings.answered(node, session, request, reply);
            }
            AgentReport::Copied(copied) => self.copied(agent, session, copied),
            AgentReport::CopiesVerified(problems) => self.copies_verified(node, problems),
            AgentReport::CheckpointFound { job, newest } => {
                self.checkpoint_found(agent, job, newest)
            }
            AgentReport::Inputs(report) => self.inputs_reported(node, session, &report),
            AgentReport::Leaving { reason } => {
                self.sessions
                    .agent_leaves(agent, &reason, &self.cluster, &mut self.proposals);
            }
        }
    }

    fn copied(&mut self, agent: AgentRef, session: SessionId, mut copied: Copied) {
        let answer = self.sessions.agent(&agent.node).and_then(|asked| {
            self.copies
                .inventory
                .older_answer(&agent.node, asked, &copied)
        });
        if let Some(problem) = answer {
            return self.copies_verified(&agent.node, vec![problem]);
        }
        if let CopyOutcome::Kept { is_shared, .. } = &mut copied.outcome {
            *is_shared &= self.cluster.version() >= ClusterVersion::PORTABLE;
        }
        self.views.mark(&copied.job);
        if let Some(command) = self.copies.copied(agent, session, copied, self.clock.now()) {
            self.proposals.propose(command, Waiting::Nobody);
        }
        self.attention = true;
    }

    fn copies_verified(&mut self, node: &NodeId, problems: Vec<String>) {
        let Some(agent) = self.sessions.agent(node) else {
            return;
        };
        let (inventory, now) = (&mut self.copies.inventory, self.clock.now());
        for command in inventory.verified(node, agent, problems, &self.cluster, now) {
            self.proposals.propose(command, Waiting::Nobody);
        }
    }

    fn worker_exited(&mut self, agent: AgentRef, worker: WorkerRef, mut obituary: ExitReport) {
        tracing::info!(%worker, how = %obituary.description, cause = ?obituary.cause(), "worker ended");
        if self.cluster.version() < ClusterVersion::PORTABLE {
            obituary.cause = None;
        }
        self.sessions.expect_no_more(&Peer::Worker(worker.clone()));
        if let Some((job, mut cx)) = self.job(&worker.job) {
            job.exited(&mut cx, &worker);
        }
        let command = Command::WorkerEnded {
            agent,
            worker,
            exit_report: obituary,
        };
        self.proposals.propose(command, Waiting::Nobody);
    }

    fn agent_beats(
        &mut self,
        node: &NodeId,
        load: Option<WireLoad>,
        withheld: Option<Option<WithheldSlots>>,
    ) {
        self.update_slowdown(node);
        let (cluster, proposals) = (&self.cluster, &mut self.proposals);
        self.sessions.keep_load(node, load);
        self.sessions
            .keep_withheld(node, withheld, cluster, proposals);
    }

    /// Whether it holds a slot there, also if it was replaced.
    fn is_placed_on(&self, worker: &WorkerRef, node: &NodeId) -> bool {
        let mut holders = self.cluster.holders_on(node);
        holders.any(|(_, holder)| holder == worker)
    }

    /// Whether the agent means a worker of an earlier cluster, which gave out the same ids. An agent
    /// that is asked for the end of a worker may never have learned the token of its job.
    fn is_of_another_job(
        &self,
        worker: &WorkerRef,
        token: Option<OwnerToken>,
        node: &NodeId,
    ) -> bool {
        let agent = self.sessions.agent(node);
        let is_asked_for = agent.is_some_and(|agent| agent.departing.contains(worker));
        let tokens = token.zip(self.cluster.job(&worker.job).map(Job::token));
        !is_asked_for && tokens.is_some_and(|(reported, own)| reported != own)
    }

    pub(super) fn worker_attaches(&mut self, attach: WorkerAttach) {
        let WorkerAttach {
            hello,
            session,
            outbound,
            reply,
        } = attach;
        if let Err(refused) = self.admit_worker(&hello) {
            tracing::warn!(worker = %hello.worker, %refused, "worker refused");
            return reply.give(Err(refused));
        }
        let WorkerHello {
            worker,
            pid,
            build,
            data_address,
            token_node,
            ..
        } = hello;
        let (term, members) = (self.leadership.term(), self.member_addresses());
        let _ = outbound.send(WorkerDirective::Welcome { term, members });
        reply.give(Ok(()));
        tracing::info!(%worker, pid, %build, %data_address, "worker attached");
        let new = WorkerSession {
            id: session,
            outbound,
            data_address,
            has_token: token_node.is_some(),
            build,
            numerics: None,
            has_loaded: false,
            told: Vec::new(),
        };
        self.sessions.attach_worker(&worker, new, self.clock.now());
        if let Some((job, mut cx)) = self.job(&worker.job) {
            job.attached(&mut cx, &worker);
        }
    }

    fn admit_worker(&mut self, hello: &WorkerHello) -> Result<(), Refused> {
        check_life(&self.cluster, &hello.worker)?;
        if let Some(node) = &hello.token_node
            && !self.is_placed_on(&hello.worker, node)
        {
            return Err(Refused::Invalid(format!(
                "{} does not run on node {node}, whose token it shows",
                hello.worker
            )));
        }
        match self.job(&hello.worker.job) {
            Some((job, mut cx)) => job.admits(&mut cx, hello),
            None => Ok(()),
        }
    }

    pub(super) fn worker_reports(
        &mut self,
        worker: &WorkerRef,
        session: SessionId,
        report: WorkerReport,
    ) {
        if self.sessions.worker_in(worker, session).is_none() {
            return;
        }
        let now = self.clock.now();
        self.sessions.heard(Peer::Worker(worker.clone()), now);
        if let Some((job, mut cx)) = self.job(&worker.job) {
            job.reported(&mut cx, worker, report);
        }
    }

    pub(super) fn worker_detached(
        &mut self,
        worker: &WorkerRef,
        session: SessionId,
        why: &Detached,
    ) {
        if self.sessions.worker_in(worker, session).is_none() {
            return;
        }
        match why {
            Detached::Ended(_) => self.sessions.end_worker(worker),
            Detached::Invalid(reason) => {
                let why = Refused::Invalid(reason.clone());
                self.sessions.close_worker(worker, why);
            }
        }
        if let Some((job, mut cx)) = self.job(&worker.job) {
            job.detached(&mut cx, worker, why);
        }
    }

    /// Nothing was heard of someone for too long.
    pub(super) fn lost(&mut self, peer: Peer, silent_ms: u64) {
        match peer {
            Peer::Node(node) => {
                self.sessions
                    .agent_silent(node, silent_ms, &self.cluster, &mut self.proposals);
            }
            Peer::Worker(worker) => {
                let peer = worker.to_string();
                self.sessions
                    .close_worker(&worker, Refused::Silent { peer, silent_ms });
                if let Some((job, mut cx)) = self.job(&worker.job) {
                    job.silent(&mut cx, &worker, silent_ms);
                }
            }
        }
    }
}
