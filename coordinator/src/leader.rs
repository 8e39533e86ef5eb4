//! The leader loop: one task owns the state, and everything that happens reaches it as an [`Event`].
//!
//! [`Leader::handle`] is a plain function of the event and the time: it applies committed commands, and while this
//! coordinator leads it decides what follows, serves sessions and tells peers what the state owes them. It never waits;
//! [`run`] around it does.
//!
//! Each part of the [`Leader`] owns what it knows, in a file or folder of its name, and is handed what else it needs. What no part can do
//! alone is done here, in [`decide`], and where words are handed to whom they concern: [`peers`], [`clients`] and [`log_events`].
//!
//! **Invariant:** only a leader that has applied an entry of its own term acts ([`leadership`]); what it knows beyond the
//! state ends with its term.

mod clients;
mod clock;
mod coordinators;
mod copies;
mod decide;
mod event;
mod inputs;
mod jobs;
mod leadership;
mod log_events;
mod members;
mod peers;
mod planner;
mod proposals;
mod queue;
mod refused;
mod searches;
mod sessions;
mod views;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use convoy_common::accounts::Accounts;
use convoy_common::ids::{JobId, ReplicaId};
use convoy_state_machine::replica::Replica;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinSet, yield_now};
use tokio::time::MissedTickBehavior;

use crate::command_log::{Log, LogEvent};
use crate::config::{Timings, ms};
use crate::replication::{Directory, Failure};

use clients::Clients;
pub(crate) use clients::{
    Clean, CleanOptions, CleanWanted, EventPage, EventsWanted, JobsWanted, ListedNode, LogFrom,
    LogPart, LogWanted, Page, RemovedJob, Selection, SliceFile, SliceWanted, SubmittedSpec,
    WireFault,
};
use clock::{PatientClock, Reading};
use coordinators::Coordinators;
use copies::Copies;
pub(crate) use copies::{Copied, CopyOutcome, CopySource, ExpectedCopy, KeptCheckpoint};
use decide::Duty;
pub(crate) use event::{
    AgentAttach, AgentDirective, AgentHello, AgentReport, ClientRequest, CoordinatorRequest,
    DesiredWorker, Detached, Event, JobOrder, KnownCoordinators, Note, ReplaceProgress, Reply,
    SliceWritten, Submission, WireLoad, WorkerAttach, WorkerDirective, WorkerHello, WorkerReport,
};
use inputs::Inputs;
use jobs::LiveJob;
pub(crate) use jobs::{Activity, ShardComputed, StateHeld, SwitchReport};
use leadership::Leadership;
use proposals::Proposals;
use queue::Queue;
pub(crate) use refused::Refused;
pub(crate) use searches::CheckpointQuery;
use searches::Searches;
use sessions::Sessions;
pub(crate) use sessions::{Next, Outbound, Outgoing, SessionId, channel};
pub(crate) use views::NumberedView;
use views::Views;

/// Owner of the state and of everything a leader knows beyond it.
pub(crate) struct Leader<L> {
    cluster: Cluster,
    /// The state is the one after this entry.
    applied: u64,
    /// The log, and who waits for what was proposed to it.
    proposals: Proposals<L>,
    leadership: Leadership,
    /// Who belongs to the cluster, and who joins and leaves.
    coordinators: Coordinators,
    /// Agents and workers that are there.
    sessions: Sessions,
    /// What is known about jobs beyond the state.
    jobs: BTreeMap<JobId, LiveJob>,
    /// Which job gets which slots.
    queue: Queue,
    /// Second copies of checkpoints, which agents make.
    copies: Copies,
    /// Which agents were asked for checkpoints after a recovery.
    searches: Searches,
    /// Who holds and fetches which input.
    inputs: Inputs,
    /// What clients wait for.
    clients: Clients,
    /// What watchers of jobs see.
    views: Views,
    /// The number of the newest event, for whoever waits for the next.
    newest_event: watch::Sender<u64>,
    /// Those of the state, for the gate.
    accounts: watch::Sender<Accounts>,
    /// Where the coordinators are, and which of them leads.
    directory: Directory,
    failure: Failure,
    timings: Timings,
    clock: PatientClock,
    /// See [`Beginning::is_run`].
    is_run: bool,
    /// Whether decisions and what is owed must be looked at again: not after every heartbeat.
    attention: bool,
    /// What is left of the present look. In a large cluster, events are handled in between.
    round: VecDeque<Duty>,
}

/// What a leader loop begins with.
pub(crate) struct Beginning<L> {
    pub(crate) log: L,
    pub(crate) cluster: Cluster,
    pub(crate) directory: Directory,
    /// This coordinator, as the others should know it.
    pub(crate) introduction: (ReplicaId, Replica),
    pub(crate) timings: Timings,
    pub(crate) shutdown_ends_agents: bool,
    /// Whether the cluster lives only as long as a `convoy run`. Nobody would add or repair a node,
    /// so no job waits for that, and single copies are no warning.
    pub(crate) is_run: bool,
    pub(crate) failure: Failure,
    /// Told the number of the newest event, also where another leads.
    pub(crate) newest_event: watch::Sender<u64>,
    /// Kept equal to those of the state.
    pub(crate) accounts: watch::Sender<Accounts>,
}

/// Drives `leader` until it is told to shut down, or log or peers can't reach it any more.
pub(crate) async fn run<L: Log>(
    mut leader: Leader<L>,
    mut log: mpsc::Receiver<Vec<LogEvent>>,
    mut inbox: mpsc::Receiver<Event>,
) {
    let began = Instant::now();
    let mut ticks = tokio::time::interval(leader.timings.tick);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut planner = JoinSet::new();
    loop {
        if let Some(task) = leader.queue.task.take() {
            planner.spawn_blocking(|| Box::new(task.run()));
        }
        let event = tokio::select! {
            biased;
            // What is committed comes first: answers wait for it.
            events = log.recv() => match events {
                None => return leader.sessions.shutdown(),
                Some(events) => Event::Log(events),
            },
            _ = ticks.tick() => Event::Tick,
            Some(planned) = planner.join_next() => match planned.map_err(JoinError::try_into_panic) {
                Ok(planned) => Event::Planned(planned),
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime shuts down.
                Err(Err(_)) => return leader.sessions.shutdown(),
            },
            event = inbox.recv() => match event {
                None | Some(Event::Shutdown) => return leader.sessions.shutdown(),
                Some(event) => event,
            },
            () = yield_now(), if !leader.round.is_empty() => Event::Idle,
        };
        leader.handle(event, Reading::since(began));
    }
}

impl<L: Log> Leader<L> {
    /// A coordinator that has not heard yet who leads.
    pub(crate) fn new(beginning: Beginning<L>) -> Self {
        let Beginning {
            mut log,
            cluster,
            directory,
            introduction,
            timings,
            shutdown_ends_agents,
            is_run,
            failure,
            newest_event,
            accounts,
        } = beginning;
        log.publish_addresses(&cluster);
        accounts.send_replace(cluster.accounts().clone());
        Self {
            cluster,
            applied: 0,
            proposals: Proposals::to(log),
            leadership: Leadership::default(),
            coordinators: Coordinators::of(introduction),
            sessions: Sessions::new(ms(timings.silence), shutdown_ends_agents),
            jobs: BTreeMap::new(),
            queue: Queue::default(),
            copies: Copies::default(),
            searches: Searches::default(),
            inputs: Inputs::default(),
            clients: Clients::default(),
            views: Views::default(),
            newest_event,
            accounts,
            directory,
            failure,
            clock: PatientClock::new(ms(timings.tick)),
            timings,
            is_run,
            attention: false,
            round: VecDeque::new(),
        }
    }

    /// Takes one event at `now`, and does everything that follows from it. Ticks come regularly; a gap means that this process
    /// did not run.
    pub(crate) fn handle(&mut self, event: Event, now: impl Into<Reading>) {
        let Reading { moment, unix_ms } = now.into();
        self.clock.at(moment);
        self.proposals.set_unix_ms(unix_ms);
        self.hear_log();
        self.take(event);
        self.settle();
    }

    fn take(&mut self, event: Event) {
        let Some(event) = self.leadership.admit(event, &self.directory) else {
            return;
        };
        match event {
            Event::Log(events) => {
                for event in events {
                    self.log_says(event);
                }
            }
            Event::Client(request) => self.client(request),
            Event::StaleRead(request) => self.serve_stale(request),
            Event::Coordinator(request) => {
                let (cluster, directory) = (&self.cluster, &self.directory);
                let proposals = &mut self.proposals;
                self.coordinators
                    .requested(request, cluster, directory, proposals);
            }
            Event::Introduced { id, replica, reply } => {
                self.proposals
                    .log
                    .introduce(id, &replica.raft_address, &self.cluster);
                reply.give(self.coordinators.introduced(id, replica, &self.cluster));
            }
            Event::AgentAttach(attach) => self.agent_attaches(attach),
            Event::AgentReport {
                node,
                session,
                report,
            } => self.agent_reports(&node, session, report),
            Event::AgentDetached { node, session, why } => {
                let proposals = &mut self.proposals;
                self.sessions
                    .agent_detached(&node, session, &why, proposals);
            }
            Event::WorkerAttach(attach) => self.worker_attaches(attach),
            Event::WorkerReport {
                worker,
                session,
                report,
            } => self.worker_reports(&worker, session, report),
            Event::WorkerDetached {
                worker,
                session,
                why,
            } => self.worker_detached(&worker, session, &why),
            Event::Tick => self.tick(),
            Event::Planned(planned) => self.plan_arrived(*planned),
            Event::Idle | Event::Shutdown => {}
        }
    }

    fn hear_log(&mut self) {
        while let Some(event) = self.proposals.log.next_event() {
            self.log_says(event);
        }
    }

    /// Applies what is committed and decides what follows, until nothing does; then tells everyone.
    fn settle(&mut self) {
        loop {
            self.hear_log();
            if !self.leadership.leads() {
                break;
            }
            if self.round.is_empty() {
                if !std::mem::take(&mut self.attention) {
                    break;
                }
                self.begin_round();
            }
            self.continue_round();
            if !self.round.is_empty() {
                break;
            }
        }
        self.publish_changed();
        self.announce_events();
    }

    fn tick(&mut self) {
        let now = self.clock.now();
        if self.sessions.must_part(now) {
            self.sessions.part(&Refused::NotLeader { leader: None });
        }
        if !self.leadership.leads() {
            return;
        }
        self.proposals.propose_again();
        self.sessions.adjust_slowdown(&self.cluster);
        self.coordinators
            .tick(&self.cluster, &self.directory, &mut self.proposals);
        self.clients.give_up(&self.cluster, &self.sessions, now);
        for (peer, silent_ms) in self.sessions.lost(now) {
            self.lost(peer, silent_ms);
        }
        for attach in self.sessions.admit_waiting(&self.cluster, now) {
            self.register(attach);
        }
        let jobs = self.jobs.iter().filter(|(_, job)| job.needs_ticks());
        for id in jobs.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            if let Some((job, mut cx)) = self.job(&id) {
                job.tick(&mut cx);
            }
        }
        self.copies.sweep(&self.cluster, &self.sessions, now);
        if self.verifies_copies() {
            self.copies
                .inventory
                .poll(&self.cluster, &self.sessions, now);
        }
        self.views.mark_slow();
        self.attention = true;
    }

    fn verifies_copies(&self) -> bool {
        !self.is_run && self.cluster.version() >= ClusterVersion::DURABLE
    }

    /// The state that this coordinator holds.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Commands that are on their way into the state, and would not come again by themselves.
    pub(crate) fn commands_under_way(&self) -> impl Iterator<Item = &Command> {
        self.proposals.under_way()
    }
}
