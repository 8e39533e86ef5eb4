//! Simulated agent and worker processes and their sessions with coordinators: connecting,
//! heartbeats, ordered delivery and disconnects.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

use convoy_client::{HEARTBEAT_PERIOD, is_connection_loss};
use convoy_coordinator::simulation::{AgentSession, WorkerSession};
use convoy_proto::v1;
use tonic::Status;

use super::faults::ExitKind;
use super::mutants::directive_attempt;
use super::{Event, ProcessEvent, World};
use crate::record::CheckResult;

const HEARTBEAT_US: u64 = HEARTBEAT_PERIOD.as_micros() as u64;
/// Maximum delay before trying another coordinator.
const RECONNECT_US: u64 = 250_000;
/// Retry interval for messages on a partitioned connection.
const RETRANSMIT_US: u64 = 40_000;

/// Traced reports, which are ASCII, are truncated to this length.
const SUMMARY_BYTES: usize = 160;

/// A process of an agent or a worker.
pub(crate) struct Process {
    pub(crate) node: u64,
    /// The current session, which may still be opening.
    session: Option<u64>,
    /// Whether the coordinator has replied on the session.
    is_open: bool,
    pub(crate) paused_until_us: u64,
    /// When the process started or its last partition from a coordinator healed.
    pub(crate) reachable_since_us: u64,
}

/// A session between a process and a coordinator, created when the hello is sent.
pub(crate) struct Session {
    process: u64,
    node: u64,
    pub(crate) coordinator: u64,
    /// The coordinator's incarnation.
    pub(crate) incarnation: u64,
    stream: ServerStream,
    /// Adds the session to the [`ReadySessions`].
    waker: Waker,
    /// Arrival times of the last message in each direction, used to keep delivery in order.
    last_report_us: u64,
    last_directive_us: u64,
    /// The newest attempt sent to the worker.
    pub(crate) last_attempt: Option<v1::Attempt>,
    /// Until when a partition holds back `(reports, directives)`, so that they stay in order when
    /// it heals.
    blocked_until_us: (u64, u64),
}

/// `(coordinator, incarnation, session)` of the sessions that may have directives. Polling all of a
/// large job's after every event would take too long.
pub(crate) type ReadySessions = Arc<Mutex<BTreeSet<(u64, u64, u64)>>>;

struct SessionWaker {
    ready: ReadySessions,
    key: (u64, u64, u64),
}

impl Wake for SessionWaker {
    fn wake(self: Arc<Self>) {
        self.ready.lock().expect("nobody panics").insert(self.key);
    }
}

/// The coordinator's end of a session.
enum ServerStream {
    /// The hello is in flight.
    Connecting,
    Agent(AgentSession),
    Worker(WorkerSession),
    /// The coordinator closed the session.
    Closed,
}

pub(crate) enum ToCoordinator {
    Agent(v1::agent_report::Report),
    Worker(v1::worker_report::Report),
    /// The process exited or its connection broke.
    Disconnected,
}

impl ToCoordinator {
    fn summarize(&self) -> String {
        let mut text = match self {
            Self::Agent(report) => format!("{report:?}"),
            Self::Worker(report) => format!("{report:?}"),
            Self::Disconnected => "it is gone".to_owned(),
        };
        text.truncate(SUMMARY_BYTES);
        text
    }
}

pub(crate) enum FromCoordinator {
    Agent(v1::AgentDirective),
    Worker(Box<v1::WorkerDirective>),
    Ended(Status),
}

impl World {
    /// Creates a process and schedules its first connection attempt.
    pub(crate) fn spawn_process(&mut self, node: u64) -> u64 {
        let process = self.next_id();
        let state = Process {
            node,
            session: None,
            is_open: false,
            paused_until_us: 0,
            reachable_since_us: self.now_us,
        };
        self.processes.insert(process, state);
        self.schedule_within(1_000, process, ProcessEvent::Connect);
        process
    }

    /// Removes a process. Its coordinator notices, unless the whole machine vanished.
    pub(crate) fn remove_process(&mut self, process: u64, exit: ExitKind) {
        let state = self.processes.remove(&process);
        if let Some(session) = state.and_then(|state| state.session)
            && exit != ExitKind::Vanished
        {
            self.send_on_session(session, ToCoordinator::Disconnected);
        }
    }

    pub(crate) fn connect(&mut self, process: u64) {
        let Some(node) = self.processes.get(&process).map(|state| state.node) else {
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
        let Some(incarnation) = self
            .coordinators
            .incarnation(coordinator)
            .filter(|_| !self.cut_coordinators.contains(&(node, coordinator)))
        else {
            return self.schedule_within(RECONNECT_US, process, ProcessEvent::Connect);
        };
        let id = self.next_id();
        let session = Session {
            process,
            node,
            coordinator,
            incarnation,
            stream: ServerStream::Connecting,
            waker: Waker::from(Arc::new(SessionWaker {
                ready: Arc::clone(&self.ready_sessions),
                key: (coordinator, incarnation, id),
            })),
            last_report_us: 0,
            last_directive_us: 0,
            last_attempt: None,
            blocked_until_us: (0, 0),
        };
        self.sessions.insert(id, session);
        if let Some(state) = self.processes.get_mut(&process) {
            (state.session, state.is_open) = (Some(id), false);
        }
        let copies = self.plan.has_own_disks || self.plan.inputs.is_some();
        let hello = match self.agents.get(&process) {
            Some(agent) => ToCoordinator::Agent(agent.hello(self.plan.slots, copies)),
            None => match self.workers.get(&process) {
                Some(worker) => {
                    let supports_spares = self.plan.node_without_spares != Some(node);
                    ToCoordinator::Worker(worker.hello(process, supports_spares))
                }
                None => return,
            },
        };
        self.send_on_session(id, hello);
    }

    pub(crate) fn send_heartbeat(&mut self, process: u64, session: u64) {
        if !self.is_open(process, session) {
            return;
        }
        let beat = v1::Heartbeat::default();
        self.send_on_session(
            session,
            if self.agents.contains_key(&process) {
                ToCoordinator::Agent(v1::agent_report::Report::Heartbeat(beat))
            } else {
                ToCoordinator::Worker(v1::worker_report::Report::Heartbeat(beat))
            },
        );
        let event = ProcessEvent::Heartbeat { session };
        self.schedule(HEARTBEAT_US, Event::Process { process, event });
    }

    fn is_open(&self, process: u64, session: u64) -> bool {
        let state = self.processes.get(&process);
        state.is_some_and(|state| state.session == Some(session) && state.is_open)
    }

    pub(super) fn has_session(&self, process: u64) -> bool {
        let state = self.processes.get(&process);
        state.is_some_and(|state| state.is_open)
    }

    /// Sends a report, or drops it if no session is open. Important reports are resent on
    /// reconnect.
    pub(crate) fn send_report(&mut self, process: u64, message: ToCoordinator) {
        let state = self.processes.get(&process).filter(|state| state.is_open);
        if let Some(session) = state.and_then(|state| state.session) {
            self.send_on_session(session, message);
        }
    }

    fn send_on_session(&mut self, id: u64, message: ToCoordinator) {
        let message_us = self.random.between(1, self.plan.message_us);
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        session.last_report_us = session.last_report_us.max(self.now_us + message_us);
        let event = Event::ReportArrives {
            session: id,
            message,
        };
        self.queue.push(session.last_report_us, event);
    }

    /// Delivers a message to the session's coordinator.
    pub(crate) fn on_report(&mut self, id: u64, message: ToCoordinator) -> CheckResult {
        let message = self.mutate_attempt(id, message);
        let Some(session) = self.sessions.get_mut(&id) else {
            return Ok(());
        };
        let coordinator = session.coordinator;
        let is_cut = self.cut_coordinators.contains(&(session.node, coordinator))
            || self.coordinators.is_paused(coordinator, self.now_us);
        if let Some(until_us) = defer_until(&mut session.blocked_until_us.0, is_cut, self.now_us) {
            let session = id;
            let deferred = Event::ReportArrives { session, message };
            self.queue.push(until_us, deferred);
            return Ok(());
        }
        self.deliver_report(id, message)
    }

    /// Hands a report to the coordinator of the open session `id`.
    fn deliver_report(&mut self, id: u64, message: ToCoordinator) -> CheckResult {
        let session = self.sessions.get_mut(&id).expect("the session is open");
        let (coordinator, incarnation) = (session.coordinator, session.incarnation);
        let now_us = self.now_us;
        self.recorder.trace(now_us, || {
            let (process, summary) = (session.process, message.summarize());
            format!("process {process} -> coordinator {coordinator}: {summary}")
        });
        let Some((server, now)) = self.coordinators.running(coordinator, incarnation, now_us)
        else {
            self.sessions.remove(&id);
            return Ok(());
        };
        let is_over = matches!(message, ToCoordinator::Disconnected)
            || matches!(session.stream, ServerStream::Closed);
        let stopwatch = &mut self.stopwatch;
        match (message, &session.stream) {
            (_, ServerStream::Closed) => {}
            (ToCoordinator::Disconnected, stream) => stopwatch.time(coordinator, || match stream {
                ServerStream::Agent(stream) => server.on_agent_disconnect(stream, now),
                ServerStream::Worker(stream) => server.on_worker_disconnect(stream, now),
                ServerStream::Connecting | ServerStream::Closed => {}
            }),
            (ToCoordinator::Agent(report), stream) => {
                let report = Some(report);
                let report = v1::AgentReport { report };
                stopwatch.add_decoding(coordinator, &report);
                if let ServerStream::Agent(stream) = stream {
                    stopwatch.time(coordinator, || server.on_agent_report(stream, report, now));
                } else {
                    let opened = stopwatch.time(coordinator, || server.open_agent(report, now));
                    session.stream = ServerStream::Agent(opened.expect("a hello comes first"));
                    session.waker.wake_by_ref();
                }
            }
            (ToCoordinator::Worker(report), stream) => {
                let report = Some(report);
                let report = v1::WorkerReport { report };
                stopwatch.add_decoding(coordinator, &report);
                if let ServerStream::Worker(stream) = stream {
                    stopwatch.time(coordinator, || server.on_worker_report(stream, report, now));
                } else {
                    let opened = stopwatch.time(coordinator, || server.open_worker(report, now));
                    session.stream = ServerStream::Worker(opened.expect("a hello comes first"));
                    session.waker.wake_by_ref();
                }
            }
        }
        if is_over {
            self.sessions.remove(&id);
        }
        self.flush_outputs(coordinator)
    }

    /// Sends the messages that a coordinator has queued on its sessions.
    pub(crate) fn send_directives(&mut self, coordinator: u64, incarnation: u64) {
        let (now_us, message_us) = (self.now_us, self.plan.message_us);
        let own = (coordinator, incarnation, 0)..=(coordinator, incarnation, u64::MAX);
        let mut ready = self.ready_sessions.lock().expect("nobody panics");
        let ids = Vec::from_iter(ready.extract_if(own, |_| true).map(|(.., id)| id));
        drop(ready);
        for id in &ids {
            let Some(session) = self.sessions.get_mut(id) else {
                continue;
            };
            let stopwatch = &mut self.stopwatch;
            while let Some(message) =
                stopwatch.time(coordinator, || session.stream.next(&session.waker))
            {
                session.last_directive_us = session
                    .last_directive_us
                    .max(now_us + self.random.between(1, message_us));
                if let FromCoordinator::Worker(directive) = &message {
                    session.last_attempt = directive_attempt(directive).or(session.last_attempt);
                    stopwatch.add_encoding(coordinator, directive);
                } else if let FromCoordinator::Agent(directive) = &message {
                    stopwatch.add_encoding(coordinator, directive);
                }
                let is_last = matches!(message, FromCoordinator::Ended(_));
                let event = ProcessEvent::Receive {
                    session: *id,
                    message,
                };
                let process = session.process;
                self.queue
                    .push(session.last_directive_us, Event::Process { process, event });
                if is_last {
                    session.stream = ServerStream::Closed;
                    break;
                }
            }
        }
    }

    /// Delivers a coordinator's message to an agent or worker.
    pub(crate) fn on_directive(
        &mut self,
        process: u64,
        id: u64,
        message: FromCoordinator,
    ) -> CheckResult {
        let state = self.processes.get_mut(&process);
        let Some(state) = state.filter(|state| state.session == Some(id)) else {
            return Ok(());
        };
        if !matches!(message, FromCoordinator::Ended(_))
            && let Some(session) = self.sessions.get_mut(&id)
        {
            let link = (session.node, session.coordinator);
            let is_cut = self.cut_coordinators.contains(&link);
            if let Some(until_us) =
                defer_until(&mut session.blocked_until_us.1, is_cut, self.now_us)
            {
                let event = ProcessEvent::Receive {
                    session: id,
                    message,
                };
                self.queue.push(until_us, Event::Process { process, event });
                return Ok(());
            }
        }
        if !state.is_open && !matches!(message, FromCoordinator::Ended(_)) {
            state.is_open = true;
            self.send_heartbeat(process, id);
            self.on_session_opened(process);
        }
        match message {
            FromCoordinator::Agent(directive) => {
                return self.on_agent_directive(process, directive);
            }
            FromCoordinator::Worker(directive) => {
                return self.on_worker_directive(process, *directive);
            }
            FromCoordinator::Ended(status) => self.on_session_ended(process, id, &status),
        }
        Ok(())
    }

    fn on_session_opened(&mut self, process: u64) {
        if self.agents.contains_key(&process) {
            self.on_agent_connected(process);
        } else {
            self.on_worker_connected(process);
        }
    }

    fn on_session_ended(&mut self, process: u64, id: u64, status: &Status) {
        self.cover("sessions ended");
        self.send_on_session(id, ToCoordinator::Disconnected);
        if let Some(state) = self.processes.get_mut(&process) {
            (state.session, state.is_open) = (None, false);
        }
        if is_connection_loss(status) {
            self.schedule_within(RECONNECT_US, process, ProcessEvent::Connect);
            return self.on_agent_disconnected(process);
        }
        let reason = status.message();
        self.trace(|| format!("process {process} is refused: {reason}"));
        match self.agents.contains_key(&process) {
            true => self.stop_workers_and_exit(process),
            false => self.exit_process(process, ExitKind::Rejected),
        }
    }

    /// Breaks a process's connection; both ends notice.
    pub(crate) fn drop_session(&mut self, process: u64) {
        let state = self.processes.get(&process);
        if let Some(id) = state.and_then(|state| state.session) {
            self.send_on_session(id, ToCoordinator::Disconnected);
            self.lose_session(process, id, 5_000);
        }
    }

    /// Makes a process notice within `max_us` that its session broke.
    fn lose_session(&mut self, process: u64, session: u64, max_us: u64) {
        let message = FromCoordinator::Ended(Status::unavailable("the connection broke"));
        self.schedule_within(max_us, process, ProcessEvent::Receive { session, message });
    }

    /// Breaks the coordinator's sessions with all processes on affected nodes, within `max_us`.
    pub(crate) fn lose_coordinator(
        &mut self,
        coordinator: u64,
        is_affected: impl Fn(u64) -> bool,
        max_us: u64,
    ) {
        let sessions = self
            .sessions
            .iter()
            .filter(|(_, session)| session.coordinator == coordinator && is_affected(session.node));
        let sessions: Vec<(u64, u64)> = sessions
            .map(|(id, session)| (*id, session.process))
            .collect();
        for (session, process) in sessions {
            self.lose_session(process, session, max_us);
        }
    }
}

/// Returns when to retry a delivery, if the link is cut or earlier messages are still held back.
fn defer_until(until_us: &mut u64, is_cut: bool, now_us: u64) -> Option<u64> {
    if now_us >= *until_us && is_cut {
        *until_us = now_us + RETRANSMIT_US;
    }
    (now_us < *until_us).then_some(*until_us)
}

impl ServerStream {
    fn next(&mut self, waker: &Waker) -> Option<FromCoordinator> {
        match self {
            Self::Agent(stream) => {
                let message = stream.poll_receive(waker);
                message.map(|message| {
                    message.map_or_else(FromCoordinator::Ended, FromCoordinator::Agent)
                })
            }
            Self::Worker(stream) => {
                let message = stream.poll_receive(waker);
                let worker = |message| FromCoordinator::Worker(Box::new(message));
                message.map(|message| message.map_or_else(FromCoordinator::Ended, worker))
            }
            Self::Connecting | Self::Closed => None,
        }
    }
}
