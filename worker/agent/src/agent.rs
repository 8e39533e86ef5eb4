//! The agent itself: events in, the roster decides, actions out.

mod answers;
mod directives;
mod doors;
mod offering;
mod recovery;
mod stock;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use convoy_client::{AgentSide, Link, LinkEvent, Reporter};
use convoy_common::exit::ExitCause;
use convoy_common::ids::WorkerRef;
use convoy_common::inputs::InputReport;
use convoy_common::limits::MAX_LOG_READS;
use convoy_process::{Child, ShutdownSignal, force_exit_after};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_session::agent::{
    Assignment, Drain, ExitReport, RecentCopies, Roster, RosterAction, StartedWorker,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

use crate::chaos::{Chaos, Processes};
use crate::fitness::{Fitness, Withheld};
use crate::inputs::Inputs;
use crate::life::{Workplace, live};
use crate::load::{LOOK_PERIOD, Meter, NodeLoad};
use crate::members::MemberFile;
use crate::settings::Settings;
use crate::status::{Board, Seen};

pub(crate) use doors::Doors;
use doors::with_chaos;
use stock::Stock;

/// Beyond the workers' grace, how long leaving may take at most: the last reports, and slack.
const LEAVE_SLACK: Duration = Duration::from_secs(5);

enum Event {
    Link(LinkEvent<AgentSide>),
    Started(StartedWorker, Child),
    Ended(ExitReport),
    /// A part of a log was read, or could not be. No other takes its place before it is on its way.
    LogRead {
        report: Report,
        reading: OwnedSemaphorePermit,
    },
    /// It is time to look how busy the node is.
    LoadDue,
    Measured(NodeLoad),
    /// A checkpoint was copied or a copy deleted, or could not be.
    Copied(Report),
    /// A question that took a while has this answer.
    Answered(Report),
    /// What the input store holds or does has changed.
    Inputs(InputReport),
    /// A worker was started to see whether it can.
    Tried(Result<(), String>),
    DisksChecked(crate::disk::DiskStatus),
    /// It is to end. The first signal leaves jobs the time to go on without this node's workers, unless it is Ctrl-C.
    End(ShutdownSignal),
    Leave(Departure),
}

/// Why the agent leaves, and whether that is a failure.
struct Departure {
    reason: String,
    failed: bool,
}

struct Agent {
    workplace: Arc<Workplace>,
    roster: Roster,
    /// None where it is not allowed.
    chaos: Option<Arc<Chaos>>,
    /// Of the workers that run.
    processes: Processes,
    /// How to begin the end of each life.
    stops: BTreeMap<WorkerRef, oneshot::Sender<()>>,
    reporter: Option<Reporter<AgentSide>>,
    /// What happens to lives and reads of logs.
    events: mpsc::UnboundedSender<Event>,
    /// One for each read of a log that may be under way.
    log_reads: Arc<Semaphore>,
    drain: Drain<Instant>,
    copies: RecentCopies,
    stock: Stock,
    departure: Option<Departure>,
    meter: Meter,
    fitness: Fitness,
    /// The slots that the coordinator was told not to use.
    withheld: Option<Withheld>,
    /// What the next session begins with.
    hello: watch::Sender<v1::AgentHello>,
    /// What others may see of all this.
    board: Board,
    doors: Doors,
    /// None inside `convoy run`, whose cluster is a new one each time.
    members: Option<MemberFile>,
}

/// Runs the agent until one of `ends` or the coordinator ends it, and all its workers have ended. Fails with the reason when
/// the coordinator refuses it or is gone.
pub(crate) async fn run(
    settings: Settings,
    ends: mpsc::UnboundedReceiver<ShutdownSignal>,
) -> anyhow::Result<()> {
    let Settings {
        hello,
        slots,
        reach_limit,
        drain_limit,
        workplace,
        doors,
        tries_workers,
        allow_chaos,
    } = settings;
    let board = Board::new(Seen::new(hello.node_id.clone(), slots));
    doors.serve_metrics(&board).await?;
    let (chaos, workplace) = with_chaos(allow_chaos, workplace).await?;
    let inputs = Inputs::new(Arc::clone(&workplace), hello.node_id.clone().try_into()?);
    let mut hello = doors.serve_copies(hello, &inputs).await?;
    let (events, inbox) = mpsc::unbounded_channel();
    let (fitness, withheld) = offering::begin(slots, tries_workers, &mut hello, &board);
    let members = recovery::load_members(&workplace, &mut hello)?;
    doors.start_renewal(&workplace.endpoints);
    let link = Link::start(workplace.endpoints.clone(), hello, reach_limit);
    let agent = Agent {
        workplace,
        roster: Roster::new(slots),
        chaos,
        processes: Processes::new(),
        stops: BTreeMap::new(),
        reporter: None,
        meter: meter(events.clone())?,
        stock: Stock::start(inputs, events.clone()),
        fitness,
        withheld,
        hello: link.hello(),
        events,
        log_reads: Arc::new(Semaphore::new(MAX_LOG_READS)),
        drain: Drain::new(drain_limit, Instant::now()),
        copies: RecentCopies::default(),
        departure: None,
        board,
        doors,
        members,
    };
    handle_events(agent, link, inbox, ends).await
}

async fn handle_events(
    mut agent: Agent,
    mut link: Link<AgentSide>,
    mut inbox: mpsc::UnboundedReceiver<Event>,
    mut ends: mpsc::UnboundedReceiver<ShutdownSignal>,
) -> anyhow::Result<()> {
    let mut loads = load_ticks();
    agent.begin_trial();
    let departure = loop {
        let event = tokio::select! {
            Some(event) = inbox.recv() => event,
            event = link.next() => Event::Link(event),
            _ = loads.tick() => Event::LoadDue,
            Some(signal) = ends.recv() => Event::End(signal),
            departure = agent.patience_ends() => Event::Leave(departure),
        };
        agent.handle(event).await;
        agent.leave_if_drained().await;
        if let Some(departure) = agent.departure.take_if(|_| agent.roster.is_empty()) {
            break departure;
        }
    };
    link.close().await;
    anyhow::ensure!(!departure.failed, departure.reason);
    Ok(())
}

fn load_ticks() -> Interval {
    let mut ticks = interval_at(Instant::now() + LOOK_PERIOD, LOOK_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Its thread tells the agent what it measures, for as long as that receives.
fn meter(events: mpsc::UnboundedSender<Event>) -> anyhow::Result<Meter> {
    let tell = move |load| drop(events.send(Event::Measured(load)));
    Meter::start(tell).context("there is no thread to measure the load")
}

/// SIGTERM is also what the kernel sends when the process that started the agent is gone.
fn signalled(signal: ShutdownSignal) -> Departure {
    Departure {
        reason: format!("the agent received {signal}"),
        failed: false,
    }
}

impl Agent {
    async fn handle(&mut self, event: Event) {
        let actions = match event {
            Event::Link(event) => self.hear(event).await,
            Event::Started(started, process) => {
                tracing::info!(worker = %started.worker, pid = started.pid, log = %started.log_path.display(), "started");
                self.board.note(|seen| seen.workers_started += 1);
                self.processes.insert(started.worker.clone(), process);
                self.roster.on_started(started)
            }
            Event::Ended(obituary) => {
                tracing::info!(worker = %obituary.worker, pid = obituary.pid, how = obituary.description, "ended");
                self.processes.remove(&obituary.worker);
                self.board.note(|seen| seen.worker_ended(&obituary));
                if self.stops.remove(&obituary.worker).is_some() {
                    self.doubt_after(&obituary);
                }
                self.roster.on_exited(obituary)
            }
            Event::LogRead { report, reading } => {
                self.report_log_read(report);
                drop(reading);
                Vec::new()
            }
            Event::LoadDue => {
                let pid = |(worker, process): (&WorkerRef, &Child)| (worker.clone(), process.pid());
                self.meter.look(self.processes.iter().map(pid).collect());
                self.board.note(|_| ());
                self.remember_cluster().await;
                self.begin_disk_check();
                self.offer_what_is_fit().await;
                Vec::new()
            }
            Event::Measured(load) => {
                self.workplace.gpus.note_faults(&load.devices);
                self.board.note(|seen| seen.load = Some(load.clone()));
                self.report_load(load);
                Vec::new()
            }
            Event::Copied(report) => {
                self.copies.record(&report);
                self.report(report).await;
                Vec::new()
            }
            Event::Answered(report) => {
                self.report(report).await;
                Vec::new()
            }
            Event::Inputs(report) => self.inputs_changed(report).await,
            Event::Tried(found) => {
                self.tried(found).await;
                Vec::new()
            }
            Event::DisksChecked(status) => self.disks_checked(status).await,
            Event::End(signal) => self.end(signal).await,
            Event::Leave(departure) => self.leave(departure).await,
        };
        for action in actions {
            self.perform(action).await;
        }
    }

    async fn hear(&mut self, event: LinkEvent<AgentSide>) -> Vec<RosterAction> {
        match event {
            LinkEvent::Opened {
                coordinator,
                reporter,
            } => {
                tracing::info!(%coordinator, "session opened");
                self.reporter = Some(reporter);
                self.drain.session_opened();
                self.stock.is_asked_for = false;
                self.stock.inputs.session_opened();
                self.board.note(|seen| seen.no_session = None);
                self.report_again().await;
                self.roster.session_opened()
            }
            LinkEvent::Directive(directive) => self.obey(directive).await,
            LinkEvent::Lost { reason } => {
                tracing::warn!(reason, "session lost, trying again");
                self.reporter = None;
                self.drain.session_lost(Instant::now());
                self.board.note(|seen| seen.session_lost(reason));
                Vec::new()
            }
            LinkEvent::Failed { reason } => {
                self.reporter = None;
                self.leave(Departure {
                    reason,
                    failed: true,
                })
                .await
            }
        }
    }

    /// Lets the jobs of this node go on without its workers, which are ended as the coordinator says. Told a second time, leaves
    /// at once, and so at Ctrl-C.
    async fn end(&mut self, signal: ShutdownSignal) -> Vec<RosterAction> {
        let departure = signalled(signal);
        let may_wait = match signal {
            ShutdownSignal::Interrupt => false,
            ShutdownSignal::Terminate | ShutdownSignal::HangUp => true,
        };
        if !may_wait || !self.drain.start(&departure.reason, Instant::now()) {
            return self.leave(departure).await;
        }
        tracing::info!("waits until the jobs of its workers go on without them");
        self.board.note(|seen| seen.leaves = Some(departure.reason));
        self.report_leaving().await;
        Vec::new()
    }

    /// Ends when the agent has waited long enough for its workers to leave their jobs.
    async fn patience_ends(&self) -> Departure {
        match self.drain.deadline().filter(|_| self.departure.is_none()) {
            None => std::future::pending().await,
            Some(deadline) => sleep_until(deadline).await,
        }
        let reason = self.drain.reason().unwrap_or_default();
        Departure {
            reason: format!("{reason}, and jobs did not go on without this node in time"),
            failed: false,
        }
    }

    /// Nobody works here any more, and the agent was to go then.
    async fn leave_if_drained(&mut self) {
        let reason = self.drain.exit_reason(!self.roster.is_empty());
        if let Some(reason) = reason.map(str::to_owned) {
            let failed = false;
            self.leave(Departure { reason, failed }).await;
        }
    }

    async fn leave(&mut self, departure: Departure) -> Vec<RosterAction> {
        if self.departure.is_some() {
            return Vec::new();
        }
        tracing::info!(reason = departure.reason, "leaving");
        self.board
            .note(|seen| seen.leaves = Some(departure.reason.clone()));
        if let Err(error) = force_exit_after(self.workplace.stop_grace + LEAVE_SLACK) {
            tracing::warn!(%error, "the shutdown is not bounded");
        }
        if let Some(chaos) = &self.chaos {
            // Who stands still could not end in order.
            chaos.mend().await;
        }
        if self.drain.reason().is_none() {
            let reason = departure.reason.clone();
            self.report(Report::Leaving(v1::AgentLeaving { reason }))
                .await;
        }
        self.departure = Some(departure);
        self.roster.shut_down()
    }

    async fn perform(&mut self, action: RosterAction) {
        match action {
            RosterAction::Start(assignment) => self.begin_life(assignment),
            RosterAction::Stop(worker) => {
                tracing::info!(%worker, "stopping");
                // Dropping is telling.
                self.stops.remove(&worker);
            }
            RosterAction::ReportStarted(started) => {
                self.report(self.roster.start_report(&started)).await
            }
            RosterAction::ReportExited(obituary) => {
                self.report(self.roster.exit_report(obituary)).await
            }
        }
    }

    fn begin_life(&mut self, assignment: Assignment) {
        let (stop, stopped) = oneshot::channel();
        self.stops.insert(assignment.worker.clone(), stop);
        let workplace = Arc::clone(&self.workplace);
        let (events, inputs) = (self.events.clone(), Arc::clone(&self.stock.inputs));
        tokio::spawn(async move {
            // The agent receives until every life has ended.
            let tell = |event| drop(events.send(event));
            let obituary = live(
                &workplace,
                &inputs,
                &assignment,
                stopped,
                |started, process| tell(Event::Started(started, process)),
            )
            .await;
            if matches!(obituary.cause, ExitCause::NotStarted | ExitCause::Failed) {
                // First, so that the leader does not blame the job for a bad disk.
                offering::check_disks(&workplace, &events).await;
            }
            tell(Event::Ended(obituary));
        });
    }
}
