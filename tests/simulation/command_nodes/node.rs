//! A node with its disk, its commands' processes and its agent, whose decisions are made by the
//! production code of `convoy_session`.

use std::collections::BTreeMap;
use std::time::Duration;

use convoy_common::command::EarlierFiles;
use convoy_common::config::SpotCloud;
use convoy_common::exit::ExitCause;
use convoy_common::ids::{JobId, NodeId, WorkerRef};
use convoy_common::inputs::{CopiedJobFiles, InputReport, Repair, RepairSubject};
use convoy_common::scheduling::EPHEMERAL_LABEL;
use convoy_coordinator::simulation::AgentSession;
use convoy_proto::v1::agent_directive::Directive;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::{PROTOCOL_VERSION, v1};
use convoy_session::agent::{
    Assignment, CommandExits, CommandStop, Drain, ExitReport, Roster, RosterAction, StartedWorker,
    parse_desired,
};
use convoy_state_machine::time::MonotonicTime;
use convoy_wire::inputs as wire;

use super::{Files, Simulation};
use crate::record::{CheckResult, violated};

const SLOTS: u32 = 3;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after which a supervisor kills ranks that ignore SIGTERM.
const STOP_GRACE_MS: u64 = 30_000;

pub(super) struct Node {
    id: NodeId,
    is_spot: bool,
    pub(super) is_cut_off: bool,
    /// By job and by the node that wrote them. The node's own are in the working folder.
    files: BTreeMap<(JobId, NodeId), Files>,
    /// The agent keeps these on disk.
    exits: CommandExits,
    agent: Option<Agent>,
}

struct Agent {
    incarnation: u64,
    roster: Roster,
    drain: Drain<Duration>,
    session: Option<AgentSession>,
    /// Whether the leader has accepted the session.
    is_welcome: bool,
    outbox: Vec<Report>,
    processes: BTreeMap<WorkerRef, Process>,
    repair: Option<Repair>,
    copied: Option<Box<CopiedJobFiles>>,
}

struct Process {
    end_ms: u64,
    is_stopped: bool,
}

impl Node {
    pub(super) fn has_agent(&self) -> bool {
        self.agent.is_some()
    }

    pub(super) fn destroy(&mut self) {
        self.agent = None;
        self.files.clear();
    }

    pub(super) fn files_of(&self, job: &JobId) -> Files {
        let folders = self.files.iter().filter(|((id, _), _)| id == job);
        folders.flat_map(|(_, files)| files).copied().collect()
    }

    pub(super) fn disconnect(&mut self, now_ms: u64) {
        if let Some(agent) = &mut self.agent {
            agent.session = None;
            agent.is_welcome = false;
            agent.drain.session_lost(Duration::from_millis(now_ms));
        }
    }

    /// Lets the commands that run now end at once.
    pub(super) fn hasten_commands(&mut self, now_ms: u64) {
        let agents = self.agent.iter_mut();
        for process in agents.flat_map(|agent| agent.processes.values_mut()) {
            process.end_ms = now_ms;
        }
    }

    fn agent(&mut self) -> &mut Agent {
        self.agent.as_mut().expect("the agent runs")
    }

    fn working_folder(&mut self, job: &JobId) -> &mut Files {
        let key = (job.clone(), self.id.clone());
        self.files.entry(key).or_default()
    }

    fn hello(&mut self) -> v1::AgentReport {
        let (name, value) = EPHEMERAL_LABEL;
        let label = self.is_spot.then(|| (name.to_owned(), value.to_owned()));
        let hello = v1::AgentHello {
            protocol_version: PROTOCOL_VERSION,
            node_id: self.id.to_string(),
            incarnation: self.agent().incarnation,
            slots: SLOTS,
            advertised_host: "127.0.0.1".to_owned(),
            copies_address: format!("{}:1", self.id),
            labels: label.into_iter().collect(),
            command_exits: Some(self.exits.0.clone()),
            ..v1::AgentHello::default()
        };
        let report = Some(Report::Hello(hello));
        v1::AgentReport { report }
    }
}

impl Agent {
    fn report_inputs(&mut self) {
        let report = InputReport {
            copied: self.copied.clone(),
            ..InputReport::default()
        };
        self.outbox.push(Report::Inputs(wire::report(&report)));
    }

    fn report_leaving(&mut self) {
        if let Some(reason) = self.drain.reason() {
            let reason = reason.to_owned();
            let leaving = v1::AgentLeaving { reason };
            self.outbox.push(Report::Leaving(leaving));
        }
    }
}

impl Simulation {
    fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }

    pub(super) fn add_node(&mut self, is_spot: bool) -> usize {
        let node = self.nodes.len();
        self.nodes.push(Node {
            id: format!("n{node}").try_into().unwrap(),
            is_spot,
            is_cut_off: false,
            files: BTreeMap::new(),
            exits: CommandExits::default(),
            agent: None,
        });
        self.start_agent(node);
        node
    }

    /// Replaces the node's agent, whose processes die with it.
    pub(super) fn start_agent(&mut self, node: usize) {
        self.nodes[node].agent = Some(Agent {
            incarnation: self.random.draw(),
            roster: Roster::new(SLOTS),
            drain: Drain::new(DRAIN_TIMEOUT, self.now()),
            session: None,
            is_welcome: false,
            outbox: Vec::new(),
            processes: BTreeMap::new(),
            repair: None,
            copied: None,
        });
    }

    pub(super) fn give_notice(&mut self, node: usize, cloud: SpotCloud) {
        self.trace(format!("node {node} gets a notice from {cloud}"));
        let now = self.now();
        let agent = self.nodes[node].agent();
        agent.drain.on_spot_notice(cloud, now);
        agent.report_leaving();
        if !agent.processes.is_empty() {
            self.recorder.cover("notices beside running commands", 1);
        }
    }

    pub(super) fn tick_node(&mut self, node: usize) -> CheckResult {
        if !self.nodes[node].has_agent() {
            return Ok(());
        }
        while let Some(directive) = self.next_directive(node) {
            self.on_directive(node, directive)?;
        }
        if !self.has_faulty_agents {
            self.stop_commands_for_drain(node);
        }
        self.end_processes(node)?;
        self.copy_files(node);
        self.send_reports(node);
        let now = self.now();
        let agent = self.nodes[node].agent();
        let is_released = agent.drain.exit_reason(!agent.roster.is_empty()).is_some();
        if is_released || agent.drain.deadline().is_some_and(|end| end <= now) {
            self.exit_agent(node);
        }
        Ok(())
    }

    /// The commands that still run have written files too, which go with the node's disk.
    pub(super) fn record_unsaved_files(&mut self, node: usize) {
        let agents = self.nodes[node].agent.iter();
        for worker in agents.flat_map(|agent| agent.processes.keys()) {
            let history = self.jobs.get_mut(&worker.job).unwrap();
            history.files.insert(worker.incarnation.0);
        }
    }

    fn exit_agent(&mut self, node: usize) {
        self.trace(format!("the agent of node {node} exits"));
        self.record_unsaved_files(node);
        let session = self.nodes[node]
            .agent
            .take()
            .and_then(|agent| agent.session);
        if let Some(session) = session {
            let now = MonotonicTime::from_ms(self.now_ms);
            let coordinator = self.coordinator.running();
            coordinator.on_agent_disconnect(&session, now);
        }
    }

    /// Opens a session if there is none.
    fn next_directive(&mut self, node: usize) -> Option<Directive> {
        let coordinator = self.coordinator.process.as_mut()?;
        let node = Some(&mut self.nodes[node]).filter(|node| !node.is_cut_off)?;
        if node.agent().session.is_none() {
            let now = MonotonicTime::from_ms(self.now_ms);
            node.agent().session = coordinator.open_agent(node.hello(), now).ok();
        }
        let received = node.agent().session.as_mut()?.try_receive()?;
        if received.is_err() {
            node.disconnect(self.now_ms);
        }
        received.ok()?.directive
    }

    fn send_reports(&mut self, node: usize) {
        let agent = self.nodes[node].agent();
        let mut reports = std::mem::take(&mut agent.outbox);
        let Some(session) = agent.session.as_ref().filter(|_| agent.is_welcome) else {
            return;
        };
        reports.push(Report::Heartbeat(v1::Heartbeat::default()));
        for report in reports {
            let report = Some(report);
            let now = MonotonicTime::from_ms(self.now_ms);
            let coordinator = self.coordinator.running();
            coordinator.on_agent_report(session, v1::AgentReport { report }, now);
        }
    }

    fn on_directive(&mut self, node: usize, directive: Directive) -> CheckResult {
        if let Directive::Desired(desired) = &directive {
            self.nodes[node].exits.drop_confirmed(desired);
        }
        let agent = self.nodes[node].agent();
        let mut actions = Vec::new();
        if let Directive::Welcome(_) = directive {
            agent.is_welcome = true;
            agent.drain.session_opened();
            agent.drain.on_welcome();
            agent.report_leaving();
            agent.report_inputs();
            actions = agent.roster.session_opened();
        } else if let Directive::Desired(desired) = directive {
            let (desired, departing, may_exit) = parse_desired(desired).unwrap();
            agent.drain.on_release(may_exit);
            actions = agent.roster.set_departing(departing);
            actions.extend(agent.roster.set_desired(desired));
        } else if let Directive::Inputs(orders) = directive {
            let repair = wire::parse_orders(orders).unwrap().repair;
            if repair != agent.repair {
                agent.repair = repair;
                agent.copied = None;
            }
        }
        self.perform(node, actions)
    }

    fn perform(&mut self, node: usize, actions: Vec<RosterAction>) -> CheckResult {
        for action in actions {
            let agent = self.nodes[node].agent();
            match action {
                RosterAction::Start(assignment) => self.start_process(node, &assignment)?,
                RosterAction::Stop(worker) => self.stop_process(node, &worker),
                RosterAction::ReportStarted(started) => {
                    agent.outbox.push(agent.roster.start_report(&started));
                }
                RosterAction::ReportExited(exit) => {
                    agent.outbox.push(agent.roster.exit_report(exit));
                }
            }
        }
        Ok(())
    }

    fn start_process(&mut self, node: usize, assignment: &Assignment) -> CheckResult {
        let worker = &assignment.worker;
        self.trace(format!("{worker} starts on node {node}"));
        let rendezvous = assignment.rendezvous.as_ref().unwrap();
        if let Some(source) = &rendezvous.earlier_files {
            self.restore_files(node, &worker.job, source);
        }
        let history = self.jobs.entry(worker.job.clone()).or_default();
        history.workers = rendezvous.workers;
        if history.has_succeeded() {
            return violated(format!("{} runs again after its success", worker.job));
        }
        let found = self.nodes[node].working_folder(&worker.job);
        if rendezvous.workers == 1 && !history.files.is_subset(found) {
            return violated(format!("{worker} starts without its earlier files"));
        }
        let duration_ms = self.random.pick(&[500, 3_000, 9_000, 500_000]);
        let process = Process {
            end_ms: self.now_ms + self.random.between(1, duration_ms),
            is_stopped: false,
        };
        let agent = self.nodes[node].agent();
        agent.processes.insert(worker.clone(), process);
        let actions = agent.roster.on_started(StartedWorker {
            worker: worker.clone(),
            pid: 1,
            log_path: "/log".into(),
            master_port: Some(1),
        });
        self.perform(node, actions)
    }

    fn restore_files(&mut self, node: usize, job: &JobId, source: &EarlierFiles) {
        let mut nodes = self.nodes.iter();
        let holder = nodes.find(|other| other.id == source.holder.node).unwrap();
        let origin = source.drained_node.as_ref().unwrap_or(&holder.id);
        let folder = (job.clone(), origin.clone());
        let files = holder.files.get(&folder).cloned().unwrap_or_default();
        let has_files = !files.is_empty();
        self.nodes[node].working_folder(job).extend(files);
        self.recorder
            .cover("commands that continued with their files", has_files.into());
    }

    fn stop_commands_for_drain(&mut self, node: usize) {
        let now = self.now();
        let agent = self.nodes[node].agent();
        let Some(stop) = agent.drain.command_stop(now) else {
            return;
        };
        self.stop_all_processes(node);
        if stop == CommandStop::Kill {
            self.nodes[node].hasten_commands(self.now_ms);
        }
    }

    pub(super) fn stop_all_processes(&mut self, node: usize) {
        for worker in Vec::from_iter(self.nodes[node].agent().processes.keys().cloned()) {
            self.stop_process(node, &worker);
        }
    }

    /// Most commands save and exit soon after SIGTERM. The others ignore it.
    fn stop_process(&mut self, node: usize, worker: &WorkerRef) {
        let delay_ms = self.random.pick(&[0, 200, 2_000, STOP_GRACE_MS]);
        if let Some(process) = self.nodes[node].agent().processes.get_mut(worker)
            && !process.is_stopped
        {
            process.is_stopped = true;
            process.end_ms = self.now_ms + delay_ms;
        }
    }

    /// Each process writes a file at its end.
    fn end_processes(&mut self, node: usize) -> CheckResult {
        let now_ms = self.now_ms;
        let processes = &mut self.nodes[node].agent().processes;
        let ended = Vec::from_iter(processes.extract_if(.., |_, process| process.end_ms <= now_ms));
        for (worker, Process { is_stopped, .. }) in ended {
            let file = worker.incarnation.0;
            self.nodes[node].working_folder(&worker.job).insert(file);
            let history = self.jobs.get_mut(&worker.job).unwrap();
            history.files.insert(file);
            let mut cause = ExitCause::Killed;
            if !is_stopped {
                cause = ExitCause::Completed;
                history.record_success(&worker);
                let is_unseen = self.coordinator.process.is_none();
                self.recorder
                    .cover("successes without a coordinator", is_unseen.into());
            }
            self.trace(format!("{worker} ends: {cause:?}"));
            let exit = ExitReport {
                pid: Some(1),
                cause,
                ..ExitReport::not_started(worker, "it ended".to_owned())
            };
            let Node { agent, exits, .. } = &mut self.nodes[node];
            let roster = &mut agent.as_mut().unwrap().roster;
            if !self.has_faulty_agents {
                exits.record(roster, &exit);
            }
            let actions = roster.on_exited(exit);
            self.perform(node, actions)?;
        }
        Ok(())
    }

    /// Makes the copy that the leader has ordered, if its source still runs.
    fn copy_files(&mut self, node: usize) {
        let agent = self.nodes[node].agent();
        let Some(repair) = agent.repair.clone().filter(|_| agent.copied.is_none()) else {
            return;
        };
        let RepairSubject::JobFiles { job, node: source } = repair.subject else {
            unreachable!("no job has inputs");
        };
        let source = self.nodes.iter().find(|other| other.id == source).unwrap();
        if !source.has_agent() {
            return;
        }
        let mut folders = source.files.clone();
        folders.retain(|(id, _), files| *id == job && !files.is_empty());
        let has_files = !folders.is_empty();
        self.trace(format!("node {node} copies {folders:?}"));
        for (folder, files) in folders {
            let copy = self.nodes[node].files.entry(folder).or_default();
            copy.extend(files);
        }
        let agent = self.nodes[node].agent();
        agent.copied = Some(Box::new(CopiedJobFiles {
            order_id: repair.job_files.unwrap().id,
            has_files,
            output_folder: has_files.then(|| "/copies".to_owned()),
        }));
        agent.report_inputs();
    }
}
