//! Agents: each runs the workers that the leader names, and says how they end. What they do follows from the roster of production, and from
//! its patience at the end.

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

use super::copies::{Order, node_id};
use super::faults::Fate;
use super::sessions::Up;
use super::{Event, Local, World};
use crate::record::Checked;

/// Most time until a worker's process runs.
const START_US: u64 = 60_000;
/// Most time until an ended worker was waited for.
const NOTICE_US: u64 = 3_000;
/// Most time until a worker that was asked to end has done so.
const STOP_US: u64 = 30_000;

/// An agent that is told to end waits so long for jobs to go on without its workers.
const PATIENCE: Duration = Duration::from_secs(20);

/// Where each worker's would be.
const LOG: &str = "/logs/worker.log";

/// The agent of a node, in one of its lives.
pub(crate) struct Agent {
    pub(crate) node: u64,
    /// Its process, which no other ever has.
    incarnation: u64,
    roster: Roster,
    drain: Drain<Duration>,
    lives: BTreeMap<WorkerRef, Life>,
    /// It ends as soon as all its workers have.
    is_departing: bool,
    /// What it is to do about copies; it is at the first.
    pub(crate) orders: VecDeque<Order>,
    pub(crate) copies: RecentCopies,
}

#[derive(Default)]
struct Life {
    /// None while it is being started.
    process: Option<u64>,
    is_stopped: bool,
}

impl Agent {
    /// `copies`: whether it copies checkpoints, which others read at an address that says nothing here.
    pub(crate) fn hello(&self, slots: u32, copies: bool, verifies_copies: bool) -> Report {
        let copies_address = copies.then(|| "127.0.0.1:1".to_owned());
        Report::Hello(v1::AgentHello {
            protocol_version: PROTOCOL_VERSION,
            build: "toy".to_owned(),
            node_id: node_id(self.node).to_string(),
            incarnation: self.incarnation,
            slots,
            advertised_host: "127.0.0.1".to_owned(),
            copies_address: copies_address.unwrap_or_default(),
            verifies_copies,
            ..v1::AgentHello::default()
        })
    }

    /// Whether it was told to end.
    pub(crate) fn is_leaving(&self) -> bool {
        self.drain.reason().is_some()
    }

    pub(super) fn has_workers(&self) -> bool {
        !self.lives.is_empty()
    }

    fn leaving(&self) -> Option<Report> {
        let reason = self.drain.reason()?.to_owned();
        Some(Report::Leaving(v1::AgentLeaving { reason }))
    }
}

impl World {
    fn now(&self) -> Duration {
        Duration::from_micros(self.now_us)
    }

    pub(crate) fn agent_starts(&mut self, node: u64) {
        let process = self.begin_process(node);
        let agent = Agent {
            node,
            incarnation: process,
            roster: Roster::new(self.plan.slots),
            drain: Drain::new(PATIENCE, self.now()),
            lives: BTreeMap::new(),
            is_departing: false,
            orders: VecDeque::new(),
            copies: RecentCopies::default(),
        };
        self.agents.insert(process, agent);
        self.draw_kind(process);
        self.open_store(process, node);
    }

    /// Workers end with their agent, and another one takes its place.
    pub(crate) fn agent_ends(&mut self, process: u64, fate: Fate) {
        let Some(agent) = self.agents.remove(&process) else {
            return;
        };
        self.forget_process(process, fate);
        self.close_store(process, fate);
        for worker in agent.lives.values().filter_map(|life| life.process) {
            self.process_ends(worker, fate);
        }
        let down_us = self.random.between(20_000, 6_000_000);
        let node = agent.node;
        self.after(down_us, Event::AgentStarts { node });
    }

    /// A new session: what the coordinator missed, and what another one never heard.
    pub(crate) fn agent_opened(&mut self, process: u64) {
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        agent.drain.session_opened();
        let (again, leaving) = (agent.copies.to_resend(), agent.leaving());
        let actions = agent.roster.session_opened();
        for report in again.into_iter().chain(leaving) {
            self.say(process, Up::Agent(report));
        }
        self.act(process, actions);
        self.be_patient(process);
    }

    /// No coordinator is in reach.
    pub(crate) fn agent_lost(&mut self, process: u64) {
        let now = self.now();
        if let Some(agent) = self.agents.get_mut(&process) {
            agent.drain.session_lost(now);
            self.be_patient(process);
        }
    }

    /// An agent is told to end, and waits for the jobs of its workers to go on without them.
    pub(crate) fn end_agent(&mut self, process: u64) {
        let now = self.now();
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        if !agent.drain.start("it was told to end", now) {
            // A second time, it does not wait any longer.
            return self.agent_departs(process);
        }
        if let Some(store) = self.stores.agents.get_mut(&process) {
            store.leaves_since_us = Some(self.now_us);
        }
        if let Some(leaving) = agent.leaving() {
            self.say(process, Up::Agent(leaving));
        }
        self.be_patient(process);
        self.go_if_drained(process);
    }

    /// Looks again when patience ends.
    fn be_patient(&mut self, process: u64) {
        let agent = self.agents.get(&process);
        if let Some(deadline) = agent.and_then(|agent| agent.drain.deadline()) {
            let after = deadline.saturating_sub(self.now());
            let event = Local::LosesPatience;
            self.after(after.as_micros() as u64, Event::In { process, event });
        }
    }

    pub(crate) fn patience_may_end(&mut self, process: u64) {
        let now = self.now();
        let agent = self.agents.get(&process);
        let deadline = agent.and_then(|agent| agent.drain.deadline());
        if deadline.is_some_and(|deadline| deadline <= now) {
            self.see("agents that ended while jobs still needed them");
            self.agent_departs(process);
        }
    }

    /// It ends with its workers.
    pub(crate) fn agent_departs(&mut self, process: u64) {
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        if !std::mem::replace(&mut agent.is_departing, true) {
            let actions = agent.roster.shut_down();
            self.act(process, actions);
        }
        let mut agents = self.agents.get(&process).into_iter();
        if agents.any(|agent| agent.roster.is_empty()) {
            self.agent_ends(process, Fate::Exit);
        }
    }

    /// What every agent looks at after whatever happened.
    fn go_if_drained(&mut self, process: u64) {
        let Some(agent) = self.agents.get(&process) else {
            return;
        };
        if agent.is_departing {
            return self.agent_departs(process);
        }
        if agent.drain.exit_reason(!agent.roster.is_empty()).is_some() {
            self.check_departure(agent.node);
            self.check_last_copies(process);
            self.see("agents that ended when nobody worked there");
            self.agent_departs(process);
        }
    }

    pub(crate) fn agent_hears(&mut self, process: u64, message: v1::AgentDirective) -> Checked {
        let Some(agent) = self.agents.get_mut(&process) else {
            return Ok(());
        };
        match message.directive.expect("directives say something") {
            Directive::Desired(desired) => {
                let parsed = parse_desired(desired).expect("coordinators make sense");
                let (desired, departing, may_go) = parsed;
                agent.drain.on_release(may_go);
                let mut actions = agent.roster.set_departing(departing);
                actions.extend(agent.roster.set_desired(desired));
                self.act(process, actions);
                self.go_if_drained(process);
            }
            Directive::Welcome(welcome) => {
                agent.drain.on_welcome(welcome.lets_go);
                self.report_inputs(process, true);
            }
            Directive::Shutdown(v1::Shutdown { reason }) => panic!("nobody shuts down: {reason}"),
            Directive::Inputs(orders) => return self.obey_input_orders(process, orders),
            Directive::ReadLog(_) => panic!("nobody reads logs"),
            Directive::FindCheckpoint(_) => panic!("no cluster is recovered"),
            Directive::Revocations(_) => panic!("nobody has a certificate"),
            Directive::Clean(_) => panic!("nobody removes jobs"),
            Directive::Disturb(_) => panic!("nobody asks for chaos"),
            Directive::VerifyCopies(request) => self.verify_copies(process, request),
            Directive::KeepCopy(order) => self.order_copy(process, Order::Keep(order)),
            Directive::DeleteCopy(which) => self.order_copy(process, Order::Delete(which)),
        }
        Ok(())
    }

    fn act(&mut self, process: u64, actions: Vec<RosterAction>) {
        for action in actions {
            match action {
                RosterAction::Start(assignment) => {
                    if let Some(agent) = self.agents.get_mut(&process) {
                        let worker = assignment.worker;
                        agent.lives.insert(worker.clone(), Life::default());
                        match self.plan.inputs {
                            Some(_) => self.stage(process, worker),
                            None => self.start_soon(process, worker),
                        }
                    }
                }
                RosterAction::Stop(worker) => {
                    let agent = self.agents.get_mut(&process);
                    if let Some(life) = agent.and_then(|agent| agent.lives.get_mut(&worker)) {
                        life.is_stopped = true;
                        match life.process {
                            Some(worker) => self.terminate(worker),
                            None => self.unstage(process, &worker),
                        }
                    }
                }
                RosterAction::ReportStarted(started) => {
                    if let Some(agent) = self.agents.get(&process) {
                        self.say(process, Up::Agent(agent.roster.start_report(&started)));
                    }
                }
                RosterAction::ReportExited(obituary) => {
                    if let Some(agent) = self.agents.get(&process) {
                        self.say(process, Up::Agent(agent.roster.exit_report(obituary)));
                    }
                }
            }
        }
    }

    /// A process is asked to end; one that stands still is killed.
    fn terminate(&mut self, process: u64) {
        let known = self.processes.get(&process);
        if known.is_some_and(|known| known.stands_until_us > self.now_us) {
            return self.process_ends(process, Fate::Killed);
        }
        self.soon_in(STOP_US, process, Local::Terminates);
    }

    pub(super) fn start_soon(&mut self, process: u64, worker: WorkerRef) {
        self.soon_in(START_US, process, Local::Started(worker));
    }

    pub(super) fn fail_to_start(&mut self, process: u64, worker: &WorkerRef, why: &str) {
        let how = format!("could not be started: {why}");
        self.buried(
            process,
            obituary(worker, None, (&how, ExitCause::NotStarted)),
        );
    }

    pub(crate) fn worker_started(&mut self, process: u64, worker: &WorkerRef) {
        let Some(agent) = self.agents.get(&process) else {
            return;
        };
        let node = agent.node;
        if agent.lives.get(worker).is_none_or(|life| life.is_stopped) {
            return self.fail_to_start(process, worker, "it was stopped before it ran");
        }
        let begun = self.worker_begins(process, node, worker);
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        if let Some(life) = agent.lives.get_mut(worker) {
            life.process = Some(begun);
        }
        let actions = agent.roster.on_started(StartedWorker {
            worker: worker.clone(),
            pid: pid(begun),
            log_path: LOG.into(),
        });
        self.act(process, actions);
    }

    /// A worker's process has ended; its agent waits for it.
    pub(crate) fn tell_agent(&mut self, agent: u64, worker: WorkerRef, fate: Fate) {
        self.soon_in(NOTICE_US, agent, Local::Buried { worker, fate });
    }

    pub(crate) fn worker_buried(&mut self, process: u64, worker: &WorkerRef, fate: Fate) {
        let agent = self.agents.get(&process);
        let life = agent.and_then(|agent| agent.lives.get(worker));
        if let Some(ended) = life.and_then(|life| life.process) {
            self.buried(process, obituary(worker, Some(pid(ended)), fate.told()));
        }
    }

    fn buried(&mut self, process: u64, obituary: ExitReport) {
        let Some(agent) = self.agents.get_mut(&process) else {
            return;
        };
        agent.lives.remove(&obituary.worker);
        let actions = agent.roster.on_exited(obituary);
        self.act(process, actions);
        self.go_if_drained(process);
    }
}

fn obituary(worker: &WorkerRef, pid: Option<u32>, (how, cause): (&str, ExitCause)) -> ExitReport {
    ExitReport {
        worker: worker.clone(),
        pid,
        description: how.to_owned(),
        cause,
        last_lines: Vec::new(),
        log_path: pid.map(|_| LOG.into()),
    }
}

/// Processes are few.
pub(crate) fn pid(process: u64) -> u32 {
    process as u32
}
