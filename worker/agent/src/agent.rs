//! The event loop of the agent, which runs a node's worker processes on behalf of the coordinator.
//! It feeds events to the [`Roster`], the list of this node's workers, which decides what to start
//! and stop, and performs the resulting actions.

mod commands;
mod directives;
mod health;
mod input_reports;
mod listeners;
mod recovery;
mod reports;
mod shutdown;
mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use convoy_client::{AgentSide, Link, LinkEvent, Reporter};
use convoy_common::config::SpotCloud;
use convoy_common::ids::WorkerRef;
use convoy_common::inputs::InputReport;
use convoy_common::limits::MAX_LOG_READS;
use convoy_process::{Child, ShutdownSignal};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_session::agent::{Assignment, Drain, ExitReport, RecentCopies, Roster, StartedWorker};
use convoy_stores::Cancellation;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::chaos::{Chaos, Processes};
use crate::cluster_file::ClusterFile;
use crate::commands::ExitsFile;
use crate::inputs::Inputs;
use crate::load::{Meter, NodeLoad, SAMPLE_PERIOD};
use crate::node_health::{NodeHealth, WithheldSlots};
use crate::settings::Settings;
use crate::status::{AgentStatus, SharedStatus};
use crate::worker_process::WorkerContext;

use input_reports::InputState;
pub(crate) use listeners::Listeners;
use listeners::with_chaos;
use shutdown::ShutdownCause;

enum Event {
    Link(LinkEvent<AgentSide>),
    WorkerStarted(StartedWorker, Child),
    WorkerExited(ExitReport),
    /// A log read finished or failed. It holds its permit until the report is queued.
    LogRead {
        report: Report,
        permit: OwnedSemaphorePermit,
    },
    /// It is time to sample the node's load.
    LoadTick,
    LoadMeasured(NodeLoad),
    /// Copying a checkpoint, or deleting a copy, finished or failed.
    CopyFinished(Report),
    /// The search for a job's newest checkpoint finished with this response.
    QueryFinished(Report),
    /// The content or activity of the input store changed.
    InputsChanged(InputReport),
    /// A trial, which checks that a worker can start on this node, finished.
    TrialFinished(Result<(), String>),
    HealthChecked(Result<(), String>),
    DisksChecked(crate::disk::DiskStatus),
    /// A termination signal arrived; see [`Agent::handle_signal`].
    Signal(ShutdownSignal),
    /// The cloud is about to reclaim this machine.
    SpotNotice(SpotCloud),
    Shutdown(ShutdownCause),
}

struct Agent {
    context: Arc<WorkerContext>,
    roster: Roster,
    /// `None` unless chaos tests are allowed.
    chaos: Option<Arc<Chaos>>,
    /// The processes of the running workers.
    processes: Processes,
    /// The pids of the running workers. They are stored separately, because the child process of a
    /// sandboxed worker is only its launcher.
    pids: BTreeMap<WorkerRef, u32>,
    /// The workers of jobs that run an arbitrary command, until they have exited.
    supervisors: BTreeMap<WorkerRef, Assignment>,
    /// Dropping a worker's sender stops that worker.
    stop_senders: BTreeMap<WorkerRef, oneshot::Sender<()>>,
    reporter: Option<Reporter<AgentSide>>,
    /// Lets background tasks send events to the loop.
    events: mpsc::UnboundedSender<Event>,
    /// Limits concurrent log reads.
    log_reads: Arc<Semaphore>,
    drain: Drain<Instant>,
    last_command_exit: Option<Instant>,
    copies: RecentCopies,
    /// Shared by the uploads that began since the last cancellation.
    upload_cancellation: Cancellation,
    input_state: InputState,
    shutdown: Option<ShutdownCause>,
    meter: Meter,
    node_health: NodeHealth,
    /// The health check command that the admin has configured, if any.
    health_check: Option<String>,
    /// When the last session ended. It is cleared when a leader again sends the list of this node's
    /// workers.
    leader_lost_at: Option<Instant>,
    /// The slots last reported to the coordinator as unusable.
    withheld: Option<WithheldSlots>,
    /// The first message of every session. Kept up to date, so that a reconnect sends the current
    /// state.
    hello: watch::Sender<v1::AgentHello>,
    /// Shared with the metrics endpoint.
    shared_status: SharedStatus,
    listeners: Listeners,
    /// `None` inside `convoy run`, which creates a new cluster each time.
    cluster_file: Option<ClusterFile>,
    exits_file: ExitsFile,
}

/// Runs the agent until a signal or the coordinator stops it and all its workers have exited. Fails
/// if the coordinator rejects the agent or is gone.
pub(crate) async fn run(
    settings: Settings,
    signals: mpsc::UnboundedReceiver<ShutdownSignal>,
) -> anyhow::Result<()> {
    let Settings {
        hello,
        slots,
        coordinator_timeout,
        drain_timeout,
        spot,
        context,
        listeners,
        runs_trials,
        gpu_busy_mib,
        health_check,
        allow_chaos,
    } = settings;
    let shared_status = SharedStatus::new(AgentStatus::new(hello.node_id.clone(), slots));
    listeners.serve_metrics(&shared_status).await?;
    recovery::remove_leftovers(&context);
    let (events, inbox) = mpsc::unbounded_channel();
    let (chaos, context) = with_chaos(allow_chaos, context, spot, events.clone()).await?;
    health::watch_gpus(&context, gpu_busy_mib)?;
    let inputs = Inputs::new(Arc::clone(&context), hello.node_id.clone().try_into()?);
    let mut hello = listeners.serve_copies(hello, &inputs).await?;
    shutdown::watch_for_spot_notice(spot, events.clone())?;
    let (node_health, withheld) = health::init(slots, runs_trials, &mut hello, &shared_status);
    let cluster_file = recovery::load_cluster_file(&context, &mut hello)?;
    let exits_file = recovery::load_exits(&context, &mut hello);
    listeners.start_renewal(&context.endpoints);
    let drain = shutdown::new_drain(drain_timeout, &hello);
    let link = Link::start(context.endpoints.clone(), hello, coordinator_timeout);
    let agent = Agent {
        context,
        roster: Roster::new(slots),
        chaos,
        processes: Processes::new(),
        pids: BTreeMap::new(),
        supervisors: BTreeMap::new(),
        stop_senders: BTreeMap::new(),
        reporter: None,
        meter: start_meter(events.clone())?,
        input_state: InputState::start(inputs, events.clone()),
        node_health,
        health_check,
        leader_lost_at: None,
        withheld,
        hello: link.hello(),
        events,
        log_reads: Arc::new(Semaphore::new(MAX_LOG_READS)),
        drain,
        last_command_exit: None,
        copies: RecentCopies::default(),
        upload_cancellation: Cancellation::default(),
        shutdown: None,
        shared_status,
        listeners,
        cluster_file,
        exits_file,
    };
    handle_events(agent, link, inbox, signals).await
}

async fn handle_events(
    mut agent: Agent,
    mut link: Link<AgentSide>,
    mut inbox: mpsc::UnboundedReceiver<Event>,
    mut signals: mpsc::UnboundedReceiver<ShutdownSignal>,
) -> anyhow::Result<()> {
    let mut ticks = load_ticks();
    agent.start_trial();
    agent.start_health_checks();
    let shutdown = loop {
        let event = tokio::select! {
            Some(event) = inbox.recv() => event,
            event = link.next() => Event::Link(event),
            _ = ticks.tick() => Event::LoadTick,
            Some(signal) = signals.recv() => Event::Signal(signal),
            shutdown = agent.drain_timeout() => Event::Shutdown(shutdown),
        };
        agent.handle(event).await;
        agent.stop_commands_for_drain();
        agent.shut_down_if_drained().await;
        if agent.roster.is_empty()
            && let Some(shutdown) = agent.shutdown.take()
        {
            break shutdown;
        }
    };
    agent.context.standbys.dismiss_all().await;
    link.close().await;
    anyhow::ensure!(!shutdown.failed, shutdown.reason);
    Ok(())
}

fn load_ticks() -> Interval {
    let mut ticks = interval_at(Instant::now() + SAMPLE_PERIOD, SAMPLE_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Starts a thread that sends load measurements to the event loop.
fn start_meter(events: mpsc::UnboundedSender<Event>) -> anyhow::Result<Meter> {
    let send = move |load| drop(events.send(Event::LoadMeasured(load)));
    Meter::start(send).context("cannot start the thread that measures the load")
}

impl Agent {
    async fn handle(&mut self, event: Event) {
        match event {
            Event::Link(event) => self.handle_link_event(event).await,
            Event::WorkerStarted(started, process) => {
                self.on_worker_started(started, process).await
            }
            Event::WorkerExited(exit_report) => self.on_worker_exited(exit_report).await,
            Event::LogRead { report, permit } => {
                self.report_log_read(report);
                drop(permit);
            }
            Event::LoadTick => {
                self.meter
                    .request_sample(self.pids.clone().into_iter().collect());
                // An empty update shows the liveness check that this loop is running.
                self.shared_status.update(|_| ());
                self.persist_cluster().await;
                self.start_disk_check();
                self.stop_commands_without_lease();
                self.update_withheld_slots().await;
            }
            Event::LoadMeasured(load) => {
                self.context.gpus.record_faults(&load.devices);
                self.shared_status
                    .update(|status| status.load = Some(load.clone()));
                self.report_load(load);
            }
            Event::CopyFinished(report) => {
                self.copies.record(&report);
                self.report(report).await;
            }
            Event::QueryFinished(report) => self.report(report).await,
            Event::InputsChanged(report) => self.on_inputs_changed(report).await,
            Event::TrialFinished(result) => self.on_trial_finished(result).await,
            Event::HealthChecked(result) => self.on_health_checked(result).await,
            Event::DisksChecked(disk_status) => self.on_disks_checked(disk_status).await,
            Event::Signal(signal) => self.handle_signal(signal).await,
            Event::SpotNotice(cloud) => self.handle_spot_notice(cloud).await,
            Event::Shutdown(shutdown) => self.start_shutdown(shutdown).await,
        }
    }

    async fn handle_link_event(&mut self, event: LinkEvent<AgentSide>) {
        match event {
            LinkEvent::Opened {
                coordinator,
                reporter,
            } => {
                tracing::info!(%coordinator, "session opened");
                self.reporter = Some(reporter);
                self.drain.session_opened();
                self.input_state.inputs.on_session_opened();
                self.shared_status
                    .update(|status| status.session_error = None);
                self.resend_reports().await;
                self.perform(self.roster.session_opened()).await;
            }
            LinkEvent::Directive(directive) => self.handle_directive(directive).await,
            LinkEvent::Lost { reason } => {
                tracing::warn!(
                    reason,
                    "lost the connection to the coordinator; reconnecting"
                );
                self.reporter = None;
                self.drain.session_lost(Instant::now());
                self.leader_lost_at.get_or_insert_with(Instant::now);
                self.shared_status
                    .update(|status| status.record_session_loss(reason));
            }
            LinkEvent::Failed { reason } => {
                self.reporter = None;
                self.start_shutdown(ShutdownCause::failure(reason)).await;
            }
        }
    }

    /// Runs `work` on a blocking thread, and sends the resulting event to the loop.
    fn spawn_blocking(&self, work: impl FnOnce(&WorkerContext) -> Event + Send + 'static) {
        let (context, events) = (Arc::clone(&self.context), self.events.clone());
        // The send fails only if the agent has exited.
        tokio::task::spawn_blocking(move || drop(events.send(work(&context))));
    }
}
