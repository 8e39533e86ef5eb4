//! The leader loop: one task owns the state, and everything that happens reaches it as an
//! [`Event`].
//!
//! [`Leader::handle`] depends only on the event and the time, and never blocks; [`run`] does the
//! waiting. It applies committed commands on every coordinator. On the Raft leader it also makes
//! decisions, serves the sessions of agents and workers, and sends them directives (instructions).
//!
//! Each component of [`Leader`] owns its data, has a module of the same name, and receives its
//! other dependencies as arguments. Work that spans components is done here, in [`decide`], and in
//! the dispatchers [`peers`], [`clients`] and [`log_events`].
//!
//! **Invariant:** a leader acts only after it has applied an entry of its own term, and the
//! state has this build's cluster version ([`leadership`]). Its volatile (unreplicated) state is
//! dropped when the term ends.

mod checkpoint_search;
mod clients;
mod clock;
mod coordinators;
mod copies;
mod decide;
mod error;
mod event;
mod inputs;
mod jobs;
mod leadership;
mod load_reports;
mod log_events;
mod lost_commands;
mod members;
mod peers;
mod planner;
mod processes;
mod profiles;
mod proposals;
mod scheduler;
mod sessions;
mod tick;
mod usage_reports;
mod views;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use convoy_common::accounts::Accounts;
use convoy_common::ids::{JobId, ReplicaId};
use convoy_state_machine::replica::Replica;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinSet, yield_now};
use tokio::time::MissedTickBehavior;

use crate::command_log::{Log, LogEvent};
use crate::config::{Timings, ms};
use crate::replication::{Directory, FatalErrorHandler};
use lost_commands::LostCommands;
use usage_reports::UsageReports;

pub(crate) use checkpoint_search::CheckpointQuery;
use checkpoint_search::CheckpointSearches;
use clients::Clients;
pub(crate) use clients::{
    CleanDirective, CleanOptions, CleanupRequest, EventPage, EventQuery, FolderPart, FolderQuery,
    FolderRead, JobFilter, JobQuery, ListedNode, LogPart, LogQuery, LogStart, Page, RemovedJob,
    SliceFile, SliceQuery, SubmittedSpec, WireFault,
};
use clock::{ClockReading, LeaderClock};
use coordinators::Coordinators;
use copies::Copies;
pub(crate) use copies::{
    CheckpointRef, CopyOutcome, CopyReport, CopySource, DeleteAbandonedSlices, ExpectedCopy,
    KeepCopy, SyncBucket, SyncResult, SyncedBucket,
};
use decide::RoundTask;
pub(crate) use error::LeaderError;
pub(crate) use event::{
    AgentAttach, AgentDirective, AgentHello, AgentReport, ClientRequest, ClusterInfo,
    CoordinatorRequest, DesiredWorker, DetachReason, Event, LiveRequest, ReplaceProgress, Reply,
    SliceWritten, StateChange, StateRead, Submission, WorkerAttach, WorkerDirective, WorkerExit,
    WorkerHello, WorkerReport, WriteRequest,
};
use inputs::Inputs;
use jobs::LiveJob;
pub(crate) use jobs::{
    Activity, BreakReport, Extremes, RingSecurity, ShardDigestReport, StateDigestReport,
    SwitchReport,
};
use leadership::Leadership;
pub(crate) use load_reports::{LoadReport, WireLoad, WorkerGpus, WorkerLoad};
use profiles::Profiles;
pub(crate) use profiles::{Profile, ProfileRequest, ProfiledWorker, RecordingState, WireRecording};
use proposals::Proposals;
use scheduler::SchedulerState;
use sessions::Sessions;
pub(crate) use sessions::{DirectiveReceiver, DirectiveSender, SessionId, SessionItem, channel};
pub(crate) use views::NumberedView;
use views::Views;

/// Owns the replicated state (`cluster`) and the leader's volatile state.
pub(crate) struct Leader<L> {
    cluster: Cluster,
    /// The index of the last log entry applied to `cluster`.
    applied: u64,
    /// The log and the proposals in flight.
    proposals: Proposals<L>,
    leadership: Leadership,
    /// Raft membership and changes to it.
    coordinators: Coordinators,
    /// The connected agents and workers.
    sessions: Sessions,
    /// The volatile state of each job.
    jobs: BTreeMap<JobId, LiveJob>,
    /// The scheduler's latest plan, and the progress of the next one.
    scheduler: SchedulerState,
    /// The replication of checkpoints between nodes.
    copies: Copies,
    /// The search for checkpoints on agents after a cluster recovery.
    searches: CheckpointSearches,
    /// Which nodes hold or fetch each input.
    inputs: Inputs,
    lost_commands: LostCommands,
    usage_reports: UsageReports,
    profiles: Profiles,
    /// Client requests in flight.
    clients: Clients,
    /// The job views published to watchers.
    views: Views,
    /// Publishes the number of the newest cluster event to long polls.
    newest_event: watch::Sender<u64>,
    /// Publishes the state's accounts for authentication.
    accounts: watch::Sender<Accounts>,
    /// The coordinators' addresses and the current leader.
    directory: Directory,
    failure: FatalErrorHandler,
    timings: Timings,
    clock: LeaderClock,
    /// See [`LeaderParams::is_single_run`].
    is_single_run: bool,
    /// Set when something changed that calls for a new round: a pass over all jobs and sessions.
    /// Heartbeats don't set it.
    needs_round: bool,
    /// The remaining tasks of the current round. In a large cluster, events are handled in between.
    round: VecDeque<RoundTask>,
    /// No round starts before this time, except at a tick.
    next_round_at: MonotonicTime,
    /// The number of tasks in all rounds so far. Simulation tests use it to measure the leader's
    /// work.
    pub(crate) round_task_count: u64,
}

/// The arguments of [`Leader::new`].
pub(crate) struct LeaderParams<L> {
    pub(crate) log: L,
    pub(crate) cluster: Cluster,
    pub(crate) directory: Directory,
    /// The id and description that this coordinator sends to the others.
    pub(crate) introduction: (ReplicaId, Replica),
    pub(crate) timings: Timings,
    pub(crate) shutdown_stops_agents: bool,
    /// Whether the cluster lasts only as long as a `convoy run`. Then no job waits for a node to be
    /// added or repaired, and a checkpoint with a single copy causes no warning.
    pub(crate) is_single_run: bool,
    pub(crate) failure: FatalErrorHandler,
    /// Receives the number of the newest cluster event, on followers too.
    pub(crate) newest_event: watch::Sender<u64>,
    /// Kept equal to the accounts in the state.
    pub(crate) accounts: watch::Sender<Accounts>,
}

/// Drives `leader` until [`Event::Shutdown`], or until either channel closes.
pub(crate) async fn run<L: Log>(
    mut leader: Leader<L>,
    mut log: mpsc::Receiver<Vec<LogEvent>>,
    mut inbox: mpsc::Receiver<Event>,
) {
    let started_at = Instant::now();
    let mut ticks = tokio::time::interval(leader.timings.tick);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut plan_tasks = JoinSet::new();
    loop {
        if let Some(task) = leader.take_plan_task() {
            plan_tasks.spawn_blocking(|| Box::new(task.run()));
        }
        let event = tokio::select! {
            biased;
            // Log events come first, because responses are waiting for them.
            events = log.recv() => match events {
                None => return leader.sessions.shutdown(),
                Some(events) => Event::Log(events),
            },
            _ = ticks.tick() => Event::Tick,
            // A scheduler plan is ready. If computing it panicked, the panic continues here.
            Some(joined) = plan_tasks.join_next() => match joined.map_err(JoinError::try_into_panic) {
                Ok(plan_result) => Event::Planned(plan_result),
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(Err(_)) => return leader.sessions.shutdown(),
            },
            event = inbox.recv() => match event {
                None | Some(Event::Shutdown) => return leader.sessions.shutdown(),
                Some(event) => event,
            },
            () = wait_ms(leader.idle_work_in_ms()) => Event::Idle,
        };
        leader.handle(event, ClockReading::since(started_at));
    }
}

/// Never completes if `delay_ms` is `None`.
async fn wait_ms(delay_ms: Option<u64>) {
    match delay_ms {
        None => std::future::pending().await,
        Some(0) => yield_now().await,
        Some(delay_ms) => tokio::time::sleep(Duration::from_millis(delay_ms)).await,
    }
}

impl<L: Log> Leader<L> {
    /// Creates the loop's state, as a follower with no known leader.
    pub(crate) fn new(params: LeaderParams<L>) -> Self {
        let LeaderParams {
            mut log,
            cluster,
            timings,
            accounts,
            ..
        } = params;
        log.publish_addresses(&cluster);
        accounts.send_replace(cluster.accounts().clone());
        Self {
            cluster,
            applied: 0,
            proposals: Proposals::new(log),
            leadership: Leadership::default(),
            coordinators: Coordinators::new(params.introduction),
            sessions: Sessions::new(ms(timings.heartbeat_timeout), params.shutdown_stops_agents),
            jobs: BTreeMap::new(),
            scheduler: SchedulerState::default(),
            copies: Copies::default(),
            searches: CheckpointSearches::default(),
            inputs: Inputs::default(),
            lost_commands: LostCommands::default(),
            usage_reports: UsageReports::default(),
            profiles: Profiles::default(),
            clients: Clients::default(),
            views: Views::default(),
            newest_event: params.newest_event,
            accounts,
            directory: params.directory,
            failure: params.failure,
            clock: LeaderClock::new(ms(timings.tick)),
            timings,
            is_single_run: params.is_single_run,
            needs_round: false,
            round: VecDeque::new(),
            next_round_at: MonotonicTime::default(),
            round_task_count: 0,
        }
    }

    /// Handles one event and its consequences. Ticks must arrive regularly: a gap is taken as a
    /// stall of this process.
    pub(crate) fn handle(&mut self, event: Event, now: impl Into<ClockReading>) {
        let ClockReading { monotonic, unix_ms } = now.into();
        self.clock.advance_to(monotonic);
        self.proposals.set_unix_ms(unix_ms);
        self.drain_log_events();
        self.dispatch(event);
        self.reconcile();
    }

    fn dispatch(&mut self, event: Event) {
        // An event that only the leader can handle may be rejected or deferred here.
        let Some(event) = self.leadership.admit(event, &self.directory) else {
            return;
        };
        match event {
            Event::Log(events) => {
                for event in events {
                    self.on_log_event(event);
                }
            }
            Event::Client(request) => self.on_client_request(request),
            Event::StaleRead(read) => self.serve_stale(read),
            Event::Coordinator(request) => {
                let (cluster, directory) = (&self.cluster, &self.directory);
                let proposals = &mut self.proposals;
                self.coordinators
                    .on_request(request, cluster, directory, proposals);
            }
            Event::Introduction { id, replica } => {
                self.proposals
                    .log
                    .introduce(id, &replica.raft_address, &self.cluster);
                self.coordinators.on_introduction(id, replica);
            }
            Event::AgentAttach(attach) => self.on_agent_attach(attach),
            Event::AgentReport {
                node,
                session,
                report,
            } => self.on_agent_report(&node, session, report),
            Event::AgentDetached {
                node,
                session,
                reason,
            } => {
                let proposals = &mut self.proposals;
                self.sessions
                    .on_agent_detached(&node, session, &reason, proposals);
            }
            Event::WorkerAttach(attach) => self.on_worker_attach(attach),
            Event::WorkerReport {
                worker,
                session,
                report,
            } => self.on_worker_report(&worker, session, report),
            Event::WorkerDetached {
                worker,
                session,
                reason,
            } => self.on_worker_detached(&worker, session, &reason),
            Event::Tick => self.tick(),
            Event::Planned(plan_result) => self.on_plan_ready(*plan_result),
            // `Idle` only exists to trigger `reconcile`, and `run` handles `Shutdown`.
            Event::Idle | Event::Shutdown => {}
        }
    }

    fn drain_log_events(&mut self) {
        while let Some(event) = self.proposals.log.next_event() {
            self.on_log_event(event);
        }
    }

    /// Applies committed commands and runs rounds until nothing changes or a long round has to
    /// yield. Then notifies watchers.
    fn reconcile(&mut self) {
        loop {
            self.drain_log_events();
            if self.take_over_if_upgraded() {
                continue;
            }
            if !self.leadership.is_leader() {
                break;
            }
            if self.round.is_empty() {
                // No round is needed, or the next one is not due yet.
                if self.idle_work_in_ms() != Some(0) {
                    break;
                }
                self.start_round();
            }
            self.continue_round();
            // The round is longer than one batch. It continues after the next event.
            if !self.round.is_empty() {
                break;
            }
        }
        self.publish_changed();
        self.publish_newest_event();
    }

    /// This coordinator's copy of the replicated state.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Proposed commands that aren't applied yet and that no peer would resend.
    pub(crate) fn commands_in_flight(&self) -> impl Iterator<Item = &Command> {
        self.proposals.in_flight()
    }
}
