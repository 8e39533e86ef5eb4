//! Admits the sessions of agents and workers, and dispatches their reports to the leader's
//! components.

use convoy_common::ids::{NodeId, WorkerRef};
use convoy_common::owner::OwnerToken;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::job::Job;
use convoy_state_machine::node::WithheldSlots;
use convoy_state_machine::text::TextField;
use convoy_state_machine::{Command, CommandResult};

use super::copies::CopyReport;
use super::jobs::check_incarnation;
use super::proposals::Waiter;
use super::sessions::{AgentSession, Peer, WorkerSession, agent_name};
use super::{
    AgentAttach, AgentDirective, AgentHello, AgentReport, DetachReason, Leader, LeaderError,
    LoadReport, SessionId, WorkerAttach, WorkerDirective, WorkerHello, WorkerReport,
};
use crate::command_log::Log;

impl<L: Log> Leader<L> {
    /// Registers an agent, unless it has already joined a cluster that was recovered to replace
    /// this one (a newer cluster epoch), or another agent may own its node id.
    pub(super) fn on_agent_attach(&mut self, attach: AgentAttach) {
        let AgentHello { agent, .. } = &attach.hello;
        if attach.hello.epoch > Some(self.cluster.epoch()) {
            let peer = agent_name(&agent.node);
            let reason = format!(
                "this cluster is obsolete: it was replaced by a recovered cluster, which {peer} \
                 has already joined"
            );
            tracing::warn!("{reason}; stop this coordinator");
            return attach.reply.send(Err(LeaderError::RetryLater(reason)));
        }
        let now = self.clock.now();
        if let Some(attach) = self.sessions.admit(attach, &self.cluster, now) {
            self.register(attach);
        }
    }

    /// Proposes the node's registration. The session opens once that is applied.
    pub(super) fn register(&mut self, mut attach: AgentAttach) {
        let agent = &attach.hello.agent;
        let registered = self.cluster.node(&agent.node);
        let is_restarted = registered.is_some_and(|node| node.incarnation != agent.incarnation);
        for exit in std::mem::take(&mut attach.hello.command_exits) {
            // Otherwise the agent is about to send its full report, with the end of the log.
            if is_restarted || !self.is_placed_on(&exit.worker, &agent.node) {
                self.record_unreported_exit(&agent.node, exit);
            }
        }
        let command = Command::RegisterNode {
            agent: attach.hello.agent.clone(),
            offer: attach.hello.offer.clone(),
        };
        let waiter = Waiter::Register(Box::new(attach));
        self.proposals.propose(command, waiter);
    }

    /// Opens the agent's session, or rejects it, according to the result of its registration.
    pub(super) fn on_registered(&mut self, attach: AgentAttach, result: CommandResult) {
        let AgentAttach {
            hello,
            remote_address,
            session,
            outbound: directive_sender,
            reply,
        } = attach;
        let (node, offer) = (hello.agent.node, hello.offer);
        if let Err(rejection) = result {
            tracing::warn!(%node, refusal = %rejection, "rejected an agent's registration");
            return reply.send(Err(LeaderError::State(rejection)));
        }
        // The send error below can be ignored. The queue is empty, so sending fails only if the
        // agent has disconnected, which its session reports.
        let (term, members) = (self.leadership.term(), self.member_addresses());
        let slowdown = self.sessions.slowdown();
        let _ = directive_sender.send(AgentDirective::Welcome {
            term,
            members,
            slowdown,
        });
        reply.send(Ok(()));
        tracing::info!(%node, slots = offer.slots, build = %offer.build, own_build = crate::BUILD, "agent attached");
        let new_session = AgentSession {
            id: session,
            incarnation: hello.agent.incarnation,
            remote_address,
            outbound: directive_sender,
            allows_chaos: hello.allows_chaos,
            offer,
            load: None,
            leave_reason: None,
            desired: None,
            departing: Vec::new(),
            may_leave: false,
            slowdown,
        };
        self.sessions
            .attach_agent(&node, new_session, self.clock.now());
        self.copies.note_leftovers(&node, &self.cluster);
        self.needs_round = true;
    }

    pub(super) fn on_agent_report(
        &mut self,
        node: &NodeId,
        session: SessionId,
        report: AgentReport,
    ) {
        let Some(agent) = self.sessions.agent_with_session(node, session) else {
            return;
        };
        let (agent, now) = (agent.agent_ref(node), self.clock.now());
        self.sessions.mark_seen(Peer::Node(node.clone()), now);
        if let AgentReport::Started { worker, token, .. }
        | AgentReport::Exited { worker, token, .. } = &report
            && (!self.is_placed_on(worker, node) || self.belongs_to_other_job(worker, *token, node))
        {
            return tracing::info!(%node, %worker, "ignored a report about a worker that is not assigned to this node");
        }
        match report {
            AgentReport::Heartbeat { load, withheld } => {
                self.on_agent_heartbeat(node, load, withheld)
            }
            AgentReport::Started {
                worker,
                pid,
                log_path,
                master_port,
                ..
            } => self.on_worker_started(agent, worker, pid, log_path, master_port),
            AgentReport::Exited {
                worker,
                exit_report,
                ..
            } => self.on_worker_exited(agent, worker, exit_report),
            AgentReport::LogRead { request, part } => {
                self.clients.files.on_response(node, session, request, part);
            }
            AgentReport::FaultInjected { request, outcome } => {
                let faults = &mut self.clients.faults;
                faults.on_response(node, session, request, outcome);
            }
            AgentReport::Cleaned { request, reply } => {
                let cleanups = &mut self.clients.cleanups;
                cleanups.on_response(node, session, request, reply);
            }
            AgentReport::Copied(copy_report) => self.on_copy_report(agent, session, copy_report),
            AgentReport::CopiesVerified(problems) => self.on_copies_verified(node, problems),
            AgentReport::BucketSynced(result) => self.on_bucket_synced(node, result),
            AgentReport::CheckpointFound { job, newest } => {
                self.on_checkpoint_found(agent, job, newest)
            }
            AgentReport::Stacks { worker, stacks } => self.on_command_stacks(node, &worker, stacks),
            AgentReport::Inputs(report) => self.on_input_report(node, session, &report),
            AgentReport::Leaving { reason } => {
                self.sessions
                    .on_agent_leaving(agent, &reason, &mut self.proposals);
            }
        }
    }

    fn on_copy_report(&mut self, agent: AgentRef, session: SessionId, copy_report: CopyReport) {
        self.views.mark_changed(&copy_report.job);
        if let Some(command) = self
            .copies
            .on_report(agent, session, copy_report, self.clock.now())
        {
            self.proposals.propose(command, Waiter::Nobody);
        }
        self.needs_round = true;
    }

    fn on_copies_verified(&mut self, node: &NodeId, problems: Vec<String>) {
        let Some(agent) = self.sessions.agent(node) else {
            return;
        };
        let (inventory, now) = (&mut self.copies.inventory, self.clock.now());
        for command in inventory.on_verified(node, agent, problems, &self.cluster, now) {
            self.proposals.propose(command, Waiter::Nobody);
        }
    }

    fn on_agent_heartbeat(
        &mut self,
        node: &NodeId,
        load: Option<LoadReport>,
        withheld: Option<Option<WithheldSlots>>,
    ) {
        self.update_slowdown(node);
        if let Some(load) = load {
            self.on_load_report(node, load);
        }
        let (cluster, proposals) = (&self.cluster, &mut self.proposals);
        self.sessions
            .update_withheld(node, withheld, cluster, proposals);
    }

    /// Whether `worker` holds a slot on `node`, even if it has been replaced.
    fn is_placed_on(&self, worker: &WorkerRef, node: &NodeId) -> bool {
        let mut holders = self.cluster.holders_on(node);
        holders.any(|(_, holder)| holder == worker)
    }

    /// Whether the report is about a worker of an earlier cluster that used the same ids. Departing
    /// workers are exempt, because their agent may never have received the job's token.
    fn belongs_to_other_job(
        &self,
        worker: &WorkerRef,
        token: Option<OwnerToken>,
        node: &NodeId,
    ) -> bool {
        let agent = self.sessions.agent(node);
        let is_departing = agent.is_some_and(|agent| agent.departing.contains(worker));
        let tokens = token.zip(self.cluster.job(&worker.job).map(Job::token));
        !is_departing && tokens.is_some_and(|(reported, expected)| reported != expected)
    }

    pub(super) fn on_worker_attach(&mut self, attach: WorkerAttach) {
        let WorkerAttach {
            hello,
            session,
            outbound: directive_sender,
            reply,
        } = attach;
        if let Err(error) = self.admit_worker(&hello) {
            tracing::warn!(worker = %hello.worker, refused = %error, "rejected a worker's connection");
            return reply.send(Err(error));
        }
        let WorkerHello {
            worker,
            pid,
            build,
            data_address,
            supports_spares,
            token_node,
            ..
        } = hello;
        let (term, members) = (self.leadership.term(), self.member_addresses());
        let _ = directive_sender.send(WorkerDirective::Welcome { term, members });
        reply.send(Ok(()));
        tracing::info!(%worker, pid, %build, %data_address, "worker attached");
        let new_session = WorkerSession {
            id: session,
            outbound: directive_sender,
            data_address,
            supports_spares,
            has_token: token_node.is_some(),
            build,
            numerics: None,
            has_loaded: false,
            sent_actions: Vec::new(),
        };
        self.sessions
            .attach_worker(&worker, new_session, self.clock.now());
        if let Some((job, mut cx)) = self.job_context(&worker.job) {
            job.on_attached(&mut cx, &worker);
        }
    }

    fn admit_worker(&self, hello: &WorkerHello) -> Result<(), LeaderError> {
        check_incarnation(&self.cluster, &hello.worker)?;
        if let Some(node) = &hello.token_node
            && !self.is_placed_on(&hello.worker, node)
        {
            return Err(LeaderError::Invalid(format!(
                "{} does not run on node {node}, but presented a token for that node",
                hello.worker
            )));
        }
        TextField::Build
            .check(&hello.build)
            .map_err(LeaderError::State)
    }

    pub(super) fn on_worker_report(
        &mut self,
        worker: &WorkerRef,
        session: SessionId,
        report: WorkerReport,
    ) {
        if self.sessions.worker_with_session(worker, session).is_none() {
            return;
        }
        let now = self.clock.now();
        self.sessions.mark_seen(Peer::Worker(worker.clone()), now);
        if let Some((job, mut cx)) = self.job_context(&worker.job) {
            job.on_report(&mut cx, worker, report);
        }
    }

    pub(super) fn on_worker_detached(
        &mut self,
        worker: &WorkerRef,
        session: SessionId,
        cause: &DetachReason,
    ) {
        if self.sessions.worker_with_session(worker, session).is_none() {
            return;
        }
        match cause {
            DetachReason::Closed(_) | DetachReason::Rotation => self.sessions.remove_worker(worker),
            DetachReason::Invalid(reason) => {
                let cause = LeaderError::Invalid(reason.clone());
                self.sessions.close_worker(worker, cause);
            }
        }
        if let Some((job, mut cx)) = self.job_context(&worker.job) {
            job.on_detached(&mut cx, worker, cause);
        }
    }

    pub(super) fn on_peer_timeout(&mut self, peer: Peer, silent_ms: u64) {
        match peer {
            Peer::Node(node) => {
                self.sessions
                    .on_agent_timeout(node, silent_ms, &self.cluster, &mut self.proposals);
            }
            Peer::Worker(worker) => {
                let peer = worker.to_string();
                self.sessions
                    .close_worker(&worker, LeaderError::Silent { peer, silent_ms });
                if let Some((job, mut cx)) = self.job_context(&worker.job) {
                    job.on_timeout(&mut cx, &worker, silent_ms);
                }
            }
        }
    }
}
