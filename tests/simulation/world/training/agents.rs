//! Simulated agents. Each runs the workers that the leader assigns and reports their exits, driven
//! by the production `Roster` and `Drain`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use convoy_common::exit::ExitCause;
use convoy_common::ids::WorkerRef;
use convoy_proto::PROTOCOL_VERSION;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive;
use convoy_proto::v1::agent_report::Report;
use convoy_session::agent::{
    Drain, ExitReport, RecentCopies, Roster, RosterAction, StartedWorker, parse_desired,
};

use super::copies::{CopyTask, node_id};
use super::faults::ExitKind;
use super::sessions::ToCoordinator;
use super::{Event, ProcessEvent, World};
use crate::record::CheckResult;

/// Maximum time to start a worker process.
const START_US: u64 = 60_000;
/// Maximum time to reap an exited worker.
const REAP_US: u64 = 3_000;
/// Maximum time for a worker to exit when asked to.
const STOP_US: u64 = 30_000;

/// How long an agent that is shutting down waits for jobs to continue without its workers.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Placeholder log path for all workers.
const LOG_PATH: &str = "/logs/worker.log";

/// One incarnation of a node's agent.
pub(crate) struct Agent {
    pub(crate) node: u64,
    /// The agent's process id, which is never reused.
    incarnation: u64,
    roster: Roster,
    drain: Drain<Duration>,
    children: BTreeMap<WorkerRef, ChildProcess>,
    /// The agent exits as soon as all its workers have exited.
    is_exiting: bool,
    /// Queued checkpoint copies and deletions. The first is in progress.
    pub(crate) copy_tasks: VecDeque<CopyTask>,
    pub(crate) copies: RecentCopies,
}

#[derive(Default)]
struct ChildProcess {
    /// `None` while the worker is starting.
    process: Option<u64>,
    is_stopped: bool,
}

impl Agent {
    /// With `copies`, the agent advertises checkpoint copying at a placeholder address.
    pub(crate) fn hello(&self, slots: u32, copies: bool) -> Report {
        let copies_address = copies.then(|| "127.0.0.1:1".to_owned());
        Report::Hello(v1::AgentHello {
            protocol_version: PROTOCOL_VERSION,
            build: "toy".to_owned(),
            node_id: node_id(self.node).to_string(),
            incarnation: self.incarnation,
            slots,
            advertised_host: "127.0.0.1".to_owned(),
            copies_address: copies_address.unwrap_or_default(),
            ..v1::AgentHello::default()
        })
    }

    /// Whether a shutdown was requested.
    pub(crate) fn is_leaving(&self) -> bool {
        self.drain.reason().is_some()
    }

    pub(super) fn has_workers(&self) -> bool {
        !self.children.is_empty()
    }

    fn leaving_report(&self) -> Option<Report> {
        let reason = self.drain.reason()?.to_owned();
        Some(Report::Leaving(v1::AgentLeaving { reason }))
    }
}

impl World {
    fn now(&self) -> Duration {
        Duration::from_micros(self.now_us)
    }

    pub(crate) fn start_agent(&mut self, node: u64) {
        let process = self.spawn_process(node);
        let agent = Agent {
            node,
            incarnation: process,
            roster: Roster::new(self.plan.slots),
            drain: Drain::new(DRAIN_TIMEOUT, self.now()),
            children: BTreeMap::new(),
            is_exiting: false,
            copy_tasks: VecDeque::new(),
            copies: RecentCopies::default(),
        };
        self.agents.insert(process, agent);
        self.assign_hardware(process);
        self.open_store(process, node);
    }

    /// Terminates an agent and its workers, and schedules a restart.
    pub(crate) fn exit_agent(&mut self, process: u64, exit: ExitKind) {
        let Some(agent) = self.agents.remove(&process) else {
            return;
        };
        self.remove_process(process, exit);
        self.close_store(process, exit);
        for worker in agent.children.values().filter_map(|child| child.process) {
            self.exit_process(worker, exit);
        }
        let down_us = self.random.between(20_000, 6_000_000);
        let node = agent.node;
        self.schedule(down_us, Event::AgentStarts { node });
    }

    /// Resends the reports that the new session's coordinator may have missed.
    pub(crate) fn on_agent_connected(&mut self, process: u64) {
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        agent.drain.session_opened();
        let (retransmissions, leaving) = (agent.copies.to_resend(), agent.leaving_report());
        let actions = agent.roster.session_opened();
        for report in retransmissions.into_iter().chain(leaving) {
            self.send_report(process, ToCoordinator::Agent(report));
        }
        self.perform_agent_actions(process, actions);
        self.schedule_drain_timeout(process);
    }

    pub(crate) fn on_agent_disconnected(&mut self, process: u64) {
        let now = self.now();
        if let Some(agent) = self.agents.get_mut(&process) {
            agent.drain.session_lost(now);
            self.schedule_drain_timeout(process);
        }
    }

    /// Starts a graceful shutdown: the agent waits for its jobs to continue without its workers.
    pub(crate) fn shut_down_agent(&mut self, process: u64) {
        let now = self.now();
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        if !agent.drain.start("it was told to end", now) {
            // A second shutdown request skips the wait.
            return self.stop_workers_and_exit(process);
        }
        if let Some(store) = self.stores.agents.get_mut(&process) {
            store.leaving_since_us = Some(self.now_us);
        }
        if let Some(leaving) = agent.leaving_report() {
            self.send_report(process, ToCoordinator::Agent(leaving));
        }
        self.schedule_drain_timeout(process);
        self.exit_if_drained(process);
    }

    fn schedule_drain_timeout(&mut self, process: u64) {
        let agent = self.agents.get(&process);
        if let Some(deadline) = agent.and_then(|agent| agent.drain.deadline()) {
            let delay = deadline.saturating_sub(self.now());
            let event = ProcessEvent::DrainTimeout;
            self.schedule(delay.as_micros() as u64, Event::Process { process, event });
        }
    }

    pub(crate) fn on_drain_timeout(&mut self, process: u64) {
        let now = self.now();
        let agent = self.agents.get(&process);
        let deadline = agent.and_then(|agent| agent.drain.deadline());
        if deadline.is_some_and(|deadline| deadline <= now) {
            self.cover("agents that ended while jobs still needed them");
            self.stop_workers_and_exit(process);
        }
    }

    pub(crate) fn stop_workers_and_exit(&mut self, process: u64) {
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        if !std::mem::replace(&mut agent.is_exiting, true) {
            let actions = agent.roster.shut_down();
            self.perform_agent_actions(process, actions);
        }
        let mut agents = self.agents.get(&process).into_iter();
        if agents.any(|agent| agent.roster.is_empty()) {
            self.exit_agent(process, ExitKind::Graceful);
        }
    }

    /// Lets the agent exit if its drain is complete. Called whenever that may have changed.
    fn exit_if_drained(&mut self, process: u64) {
        let Some(agent) = self.agents.get(&process) else {
            return;
        };
        if agent.is_exiting {
            return self.stop_workers_and_exit(process);
        }
        if agent.drain.exit_reason(!agent.roster.is_empty()).is_some() {
            self.check_departure(agent.node);
            self.check_last_copies(process);
            self.cover("agents that ended when nobody worked there");
            self.stop_workers_and_exit(process);
        }
    }

    pub(crate) fn on_agent_directive(
        &mut self,
        process: u64,
        message: v1::AgentDirective,
    ) -> CheckResult {
        let Some(agent) = self.agents.get_mut(&process) else {
            return Ok(());
        };
        match message.directive.expect("directives say something") {
            Directive::Desired(desired) => {
                let parsed = parse_desired(desired).expect("coordinators make sense");
                let (desired, departing, may_exit) = parsed;
                agent.drain.on_release(may_exit);
                let mut actions = agent.roster.set_departing(departing);
                actions.extend(agent.roster.set_desired(desired));
                self.perform_agent_actions(process, actions);
                self.exit_if_drained(process);
            }
            Directive::Welcome(_) => {
                agent.drain.on_welcome();
                self.report_inputs(process, true);
            }
            Directive::Shutdown(v1::Shutdown { reason }) => panic!("nobody shuts down: {reason}"),
            Directive::Inputs(orders) => return self.on_input_orders(process, orders),
            Directive::ReadLog(_) => panic!("nobody reads logs"),
            Directive::SyncBucket(_) | Directive::CancelUpload(_) => panic!("no job has a bucket"),
            Directive::FindCheckpoint(_) => panic!("no cluster is recovered"),
            Directive::Revocations(_) => panic!("nobody has a certificate"),
            Directive::ClearFaults(_) => panic!("no agent reports a fault"),
            Directive::ReportStacks(_) => panic!("no command is watched"),
            // The simulated disks have room for abandoned slices.
            Directive::DeleteAbandonedSlices(_) => {}
            Directive::Clean(_) => panic!("nobody removes jobs"),
            Directive::Disturb(_) => panic!("nobody asks for chaos"),
            Directive::VerifyCopies(request) => self.verify_copies(process, request),
            Directive::KeepCopy(order) => self.queue_copy_task(process, CopyTask::Keep(order)),
            Directive::DeleteCopy(checkpoint) => {
                self.queue_copy_task(process, CopyTask::Delete(checkpoint))
            }
        }
        Ok(())
    }

    fn perform_agent_actions(&mut self, process: u64, actions: Vec<RosterAction>) {
        for action in actions {
            match action {
                RosterAction::Start(assignment) => {
                    if let Some(agent) = self.agents.get_mut(&process) {
                        let worker = assignment.worker;
                        agent
                            .children
                            .insert(worker.clone(), ChildProcess::default());
                        match self.plan.inputs {
                            Some(_) => self.stage(process, worker),
                            None => self.schedule_worker_start(process, worker),
                        }
                    }
                }
                RosterAction::Stop(worker) => {
                    let agent = self.agents.get_mut(&process);
                    if let Some(child) = agent.and_then(|agent| agent.children.get_mut(&worker)) {
                        child.is_stopped = true;
                        match child.process {
                            Some(worker) => self.terminate(worker),
                            None => self.unstage(process, &worker),
                        }
                    }
                }
                RosterAction::ReportStarted(started) => {
                    if let Some(agent) = self.agents.get(&process) {
                        self.send_report(
                            process,
                            ToCoordinator::Agent(agent.roster.start_report(&started)),
                        );
                    }
                }
                RosterAction::ReportExited(report) => {
                    if let Some(agent) = self.agents.get(&process) {
                        self.send_report(
                            process,
                            ToCoordinator::Agent(agent.roster.exit_report(report)),
                        );
                    }
                }
            }
        }
    }

    /// Asks a process to exit, or kills it if it is paused.
    fn terminate(&mut self, process: u64) {
        let state = self.processes.get(&process);
        if state.is_some_and(|state| state.paused_until_us > self.now_us) {
            return self.exit_process(process, ExitKind::Killed);
        }
        self.schedule_within(STOP_US, process, ProcessEvent::Terminate);
    }

    pub(super) fn schedule_worker_start(&mut self, process: u64, worker: WorkerRef) {
        self.schedule_within(START_US, process, ProcessEvent::WorkerStarted(worker));
    }

    pub(super) fn fail_to_start(&mut self, process: u64, worker: &WorkerRef, reason: &str) {
        let description = format!("could not be started: {reason}");
        self.record_worker_exit(
            process,
            exit_report(worker, None, (&description, ExitCause::NotStarted)),
        );
    }

    pub(crate) fn on_worker_started(&mut self, process: u64, worker: &WorkerRef) {
        let Some(agent) = self.agents.get(&process) else {
            return;
        };
        let node = agent.node;
        if agent
            .children
            .get(worker)
            .is_none_or(|child| child.is_stopped)
        {
            return self.fail_to_start(process, worker, "it was stopped before it ran");
        }
        let worker_process = self.start_worker(process, node, worker);
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        if let Some(child) = agent.children.get_mut(worker) {
            child.process = Some(worker_process);
        }
        let actions = agent.roster.on_started(StartedWorker {
            worker: worker.clone(),
            pid: pid(worker_process),
            log_path: LOG_PATH.into(),
            master_port: None,
        });
        self.perform_agent_actions(process, actions);
    }

    /// Makes the agent reap an exited worker after a short delay.
    pub(crate) fn notify_worker_exit(&mut self, agent: u64, worker: WorkerRef, exit: ExitKind) {
        self.schedule_within(REAP_US, agent, ProcessEvent::WorkerExited { worker, exit });
    }

    pub(crate) fn on_worker_exited(&mut self, process: u64, worker: &WorkerRef, exit: ExitKind) {
        let agent = self.agents.get(&process);
        let child = agent.and_then(|agent| agent.children.get(worker));
        if let Some(worker_process) = child.and_then(|child| child.process) {
            self.record_worker_exit(
                process,
                exit_report(
                    worker,
                    Some(pid(worker_process)),
                    exit.description_and_cause(),
                ),
            );
        }
    }

    fn record_worker_exit(&mut self, process: u64, report: ExitReport) {
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        agent.children.remove(&report.worker);
        let actions = agent.roster.on_exited(report);
        self.perform_agent_actions(process, actions);
        self.exit_if_drained(process);
    }
}

fn exit_report(
    worker: &WorkerRef,
    pid: Option<u32>,
    (description, cause): (&str, ExitCause),
) -> ExitReport {
    ExitReport {
        worker: worker.clone(),
        pid,
        description: description.to_owned(),
        cause,
        last_lines: Vec::new(),
        log_path: pid.map(|_| LOG_PATH.into()),
        rank_failure: None,
    }
}

/// Simulated process ids are small, so the cast is lossless.
pub(crate) fn pid(process: u64) -> u32 {
    process as u32
}
