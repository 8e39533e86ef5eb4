//! Processes, and their sessions with coordinators.

use convoy_client::{HEARTBEAT_PERIOD, is_connection_loss};
use convoy_coordinator::simulation::{AgentSession, WorkerSession};
use convoy_proto::v1;
use tonic::Status;

use super::faults::Fate;
use super::mutants::attempt_told;
use super::{Event, Local, World};
use crate::record::Checked;

const HEARTBEAT_US: u64 = HEARTBEAT_PERIOD.as_micros() as u64;
/// Most time until another coordinator is asked.
const SEARCH_US: u64 = 250_000;
/// Messages over a connection that is cut are tried again after so long.
const AGAIN_US: u64 = 40_000;

/// So much of a report is shown; it is ASCII.
const BRIEF_BYTES: usize = 160;

/// A process of an agent or a worker.
pub(crate) struct Process {
    pub(crate) node: u64,
    /// The session that it opens or has.
    session: Option<u64>,
    /// Whether its coordinator has answered.
    is_open: bool,
    pub(crate) stands_until_us: u64,
    /// Since when every coordinator that runs can be reached.
    pub(crate) is_free_since_us: u64,
}

/// A session, from its hello on.
pub(crate) struct Session {
    process: u64,
    node: u64,
    pub(crate) coordinator: u64,
    /// Of the coordinator.
    pub(crate) life: u64,
    line: Line,
    /// When the newest message each way arrives: none overtakes another.
    up_us: u64,
    down_us: u64,
    /// The newest attempt that the worker was told of.
    pub(crate) told: Option<v1::Attempt>,
    /// Until when a connection that is cut holds back what arrives, so that nothing overtakes it once it is whole again.
    held_us: (u64, u64),
}

/// A session as its coordinator has it.
enum Line {
    /// The hello is on its way.
    Calling,
    Agent(AgentSession),
    Worker(WorkerSession),
    /// The coordinator ended it.
    Closed,
}

/// What peers say.
pub(crate) enum Up {
    Agent(v1::agent_report::Report),
    Worker(v1::worker_report::Report),
    /// Their process or connection is gone.
    Gone,
}

impl Up {
    /// In a few words.
    fn brief(&self) -> String {
        let mut text = match self {
            Self::Agent(report) => format!("{report:?}"),
            Self::Worker(report) => format!("{report:?}"),
            Self::Gone => "it is gone".to_owned(),
        };
        text.truncate(BRIEF_BYTES);
        text
    }
}

/// What coordinators say.
pub(crate) enum Down {
    Agent(v1::AgentDirective),
    Worker(Box<v1::WorkerDirective>),
    Ended(Status),
}

impl World {
    /// A process begins, and looks for a coordinator.
    pub(crate) fn begin_process(&mut self, node: u64) -> u64 {
        let process = self.name();
        let begun = Process {
            node,
            session: None,
            is_open: false,
            stands_until_us: 0,
            is_free_since_us: self.now_us,
        };
        self.processes.insert(process, begun);
        self.soon_in(1_000, process, Local::Search);
        process
    }

    /// A process is gone: its coordinator notices, unless the whole machine is silent.
    pub(crate) fn forget_process(&mut self, process: u64, fate: Fate) {
        let known = self.processes.remove(&process);
        if let Some(session) = known.and_then(|known| known.session)
            && fate != Fate::Vanished
        {
            self.say_on(session, Up::Gone);
        }
    }

    pub(crate) fn search(&mut self, process: u64) {
        let Some(node) = self.processes.get(&process).map(|known| known.node) else {
            return;
        };
        let leader = self.coordinators.leader();
        let coordinator = match leader.filter(|_| self.random.chance(700)) {
            Some(leader) => leader,
            None => {
                let ids = self.coordinators.ids();
                self.random.pick(&ids)
            }
        };
        let Some(life) = self
            .coordinators
            .life(coordinator)
            .filter(|_| !self.cut_coordinators.contains(&(node, coordinator)))
        else {
            return self.soon_in(SEARCH_US, process, Local::Search);
        };
        let id = self.name();
        let session = Session {
            process,
            node,
            coordinator,
            life,
            line: Line::Calling,
            up_us: 0,
            down_us: 0,
            told: None,
            held_us: (0, 0),
        };
        self.sessions.insert(id, session);
        if let Some(known) = self.processes.get_mut(&process) {
            (known.session, known.is_open) = (Some(id), false);
        }
        let copies = self.plan.has_own_disks || self.plan.inputs.is_some();
        // Agents of earlier releases can't complete a copy that a second writer left.
        let verifies =
            self.plan.replaced_disks == 0 || self.plan.workers > 1 || process.is_multiple_of(2);
        let hello = match self.agents.get(&process) {
            Some(agent) => Up::Agent(agent.hello(self.plan.slots, copies, verifies)),
            None => match self.workers.get(&process) {
                Some(worker) => Up::Worker(worker.hello(process)),
                None => return,
            },
        };
        self.say_on(id, hello);
    }

    pub(crate) fn heartbeat(&mut self, process: u64, session: u64) {
        if !self.is_open(process, session) {
            return;
        }
        let beat = v1::Heartbeat::default();
        self.say_on(
            session,
            if self.agents.contains_key(&process) {
                Up::Agent(v1::agent_report::Report::Heartbeat(beat))
            } else {
                Up::Worker(v1::worker_report::Report::Heartbeat(beat))
            },
        );
        let event = Local::Heartbeat { session };
        self.after(HEARTBEAT_US, Event::In { process, event });
    }

    fn is_open(&self, process: u64, session: u64) -> bool {
        let known = self.processes.get(&process);
        known.is_some_and(|known| known.session == Some(session) && known.is_open)
    }

    pub(super) fn has_session(&self, process: u64) -> bool {
        let known = self.processes.get(&process);
        known.is_some_and(|known| known.is_open)
    }

    /// Reports something, if there is a session; what has to be said again is for the next one.
    pub(crate) fn say(&mut self, process: u64, up: Up) {
        let known = self.processes.get(&process).filter(|known| known.is_open);
        if let Some(session) = known.and_then(|known| known.session) {
            self.say_on(session, up);
        }
    }

    fn say_on(&mut self, id: u64, up: Up) {
        let message_us = self.random.between(1, self.plan.message_us);
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        session.up_us = session.up_us.max(self.now_us + message_us);
        let event = Event::Arrives { session: id, up };
        self.queue.push(session.up_us, event);
    }

    /// Something comes to a coordinator.
    pub(crate) fn arrives(&mut self, id: u64, up: Up) -> Checked {
        let up = self.as_understood(id, up);
        let Some(session) = self.sessions.get_mut(&id) else {
            return Ok(());
        };
        let (coordinator, life) = (session.coordinator, session.life);
        let is_cut = self.cut_coordinators.contains(&(session.node, coordinator))
            || self.coordinators.stands_still(coordinator, self.now_us);
        if let Some(until_us) = held(&mut session.held_us.0, is_cut, self.now_us) {
            self.queue
                .push(until_us, Event::Arrives { session: id, up });
            return Ok(());
        }
        let now_us = self.now_us;
        self.record.tell(now_us, || {
            let process = session.process;
            format!(
                "process {process} -> coordinator {coordinator}: {}",
                up.brief()
            )
        });
        let Some((running, now)) = self.coordinators.running(coordinator, life, now_us) else {
            self.sessions.remove(&id);
            return Ok(());
        };
        match (up, &session.line) {
            (_, Line::Closed) => {
                self.sessions.remove(&id);
            }
            (Up::Gone, line) => {
                match line {
                    Line::Agent(line) => running.on_agent_disconnect(line, now),
                    Line::Worker(line) => running.on_worker_disconnect(line, now),
                    Line::Calling | Line::Closed => {}
                }
                self.sessions.remove(&id);
            }
            (Up::Agent(report), line) => {
                let report = v1::AgentReport {
                    report: Some(report),
                };
                if let Line::Agent(line) = line {
                    running.on_agent_report(line, report, now);
                } else {
                    let opened = running.open_agent(report, now);
                    session.line = Line::Agent(opened.expect("agents begin with a hello"));
                }
            }
            (Up::Worker(report), line) => {
                let report = v1::WorkerReport {
                    report: Some(report),
                };
                if let Line::Worker(line) = line {
                    running.on_worker_report(line, report, now);
                } else {
                    let opened = running.open_worker(report, now);
                    session.line = Line::Worker(opened.expect("workers begin with a hello"));
                }
            }
        }
        self.after_turn(coordinator)
    }

    /// Sends on what a coordinator has said on its sessions.
    pub(crate) fn send_directives(&mut self, coordinator: u64, life: u64) {
        let (now_us, message_us) = (self.now_us, self.plan.message_us);
        let own = self
            .sessions
            .iter_mut()
            .filter(|(_, session)| (session.coordinator, session.life) == (coordinator, life));
        for (id, session) in own {
            while let Some(down) = session.line.next() {
                session.down_us = session
                    .down_us
                    .max(now_us + self.random.between(1, message_us));
                if let Down::Worker(directive) = &down {
                    session.told = attempt_told(directive).or(session.told);
                }
                let is_last = matches!(down, Down::Ended(_));
                let event = Local::Hears { session: *id, down };
                let process = session.process;
                self.queue
                    .push(session.down_us, Event::In { process, event });
                if is_last {
                    session.line = Line::Closed;
                    break;
                }
            }
        }
    }

    /// Something comes from a coordinator.
    pub(crate) fn hears(&mut self, process: u64, id: u64, down: Down) -> Checked {
        let known = self.processes.get_mut(&process);
        let Some(known) = known.filter(|known| known.session == Some(id)) else {
            return Ok(());
        };
        if !matches!(down, Down::Ended(_))
            && let Some(session) = self.sessions.get_mut(&id)
        {
            let way = (session.node, session.coordinator);
            let is_cut = self.cut_coordinators.contains(&way);
            if let Some(until_us) = held(&mut session.held_us.1, is_cut, self.now_us) {
                let event = Local::Hears { session: id, down };
                self.queue.push(until_us, Event::In { process, event });
                return Ok(());
            }
        }
        if !known.is_open && !matches!(down, Down::Ended(_)) {
            known.is_open = true;
            self.heartbeat(process, id);
            self.session_opened(process);
        }
        match down {
            Down::Agent(directive) => return self.agent_hears(process, directive),
            Down::Worker(directive) => return self.worker_hears(process, *directive),
            Down::Ended(ending) => self.session_ended(process, id, &ending),
        }
        Ok(())
    }

    fn session_opened(&mut self, process: u64) {
        if self.agents.contains_key(&process) {
            self.agent_opened(process);
        } else {
            self.worker_opened(process);
        }
    }

    fn session_ended(&mut self, process: u64, id: u64, why: &Status) {
        self.see("sessions ended");
        self.say_on(id, Up::Gone);
        if let Some(known) = self.processes.get_mut(&process) {
            (known.session, known.is_open) = (None, false);
        }
        if is_connection_loss(why) {
            self.soon_in(SEARCH_US, process, Local::Search);
            return self.agent_lost(process);
        }
        let reason = why.message();
        self.tell(|| format!("process {process} is refused: {reason}"));
        match self.agents.contains_key(&process) {
            true => self.agent_departs(process),
            false => self.process_ends(process, Fate::Refused),
        }
    }

    /// The connection of a process breaks; both ends notice.
    pub(crate) fn drop_session(&mut self, process: u64) {
        let known = self.processes.get(&process);
        if let Some(id) = known.and_then(|known| known.session) {
            self.say_on(id, Up::Gone);
            self.lose_session(process, id, 5_000);
        }
    }

    /// A process notices that a coordinator is gone.
    fn lose_session(&mut self, process: u64, session: u64, most_us: u64) {
        let down = Down::Ended(Status::unavailable("the connection broke"));
        self.soon_in(most_us, process, Local::Hears { session, down });
    }

    /// Whoever has a session with this coordinator, and is on one of these nodes, notices in time that it is gone.
    pub(crate) fn lose_coordinator(
        &mut self,
        coordinator: u64,
        of: impl Fn(u64) -> bool,
        most_us: u64,
    ) {
        let own = self
            .sessions
            .iter()
            .filter(|(_, session)| session.coordinator == coordinator && of(session.node));
        let own: Vec<(u64, u64)> = own.map(|(id, session)| (*id, session.process)).collect();
        for (session, process) in own {
            self.lose_session(process, session, most_us);
        }
    }
}

/// When something that arrives is to arrive again, if its way is cut or others wait there already.
fn held(until_us: &mut u64, is_cut: bool, now_us: u64) -> Option<u64> {
    if now_us >= *until_us && is_cut {
        *until_us = now_us + AGAIN_US;
    }
    (now_us < *until_us).then_some(*until_us)
}

impl Line {
    fn next(&mut self) -> Option<Down> {
        match self {
            Self::Agent(line) => {
                let said = line.try_receive();
                said.map(|said| said.map_or_else(Down::Ended, Down::Agent))
            }
            Self::Worker(line) => {
                let said = line.try_receive();
                let worker = |said| Down::Worker(Box::new(said));
                said.map(|said| said.map_or_else(Down::Ended, worker))
            }
            Self::Calling | Self::Closed => None,
        }
    }
}
