//! The session with the coordinator: directives in, membership decides, the replica performs, reports out.

mod groups;
mod loading;
mod perform;
mod ring_keys;

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_checkpoint::{CheckpointError, Manifest};
use convoy_client::{Link, LinkEvent, Reporter, WorkerSide};
use convoy_collective::RingListener;
use convoy_membership::Membership;
use convoy_process::ShutdownSignal;
use convoy_proto::{PROTOCOL_VERSION, v1};
use convoy_session::{Instruction, PROGRESS_PERIOD, SentReports};
use convoy_telemetry::Label;
use convoy_wire as words;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::arguments::Work;
use crate::check::BUILD;
use crate::convert;
use crate::door::Door;
use crate::replica::{Checkpoint, Event, Liveness, Outlets, Progress, Replica};
use crate::room::Unwritten;
use groups::Place;
use loading::Loading;
use ring_keys::RingKeys;

/// Training goes on without a coordinator. How long that makes sense is for the agent to say, which ends this process.
const REACH_LIMIT: Duration = Duration::from_secs(3600);

/// With where it lies.
type WrittenManifest = (Manifest, Result<PathBuf, CheckpointError>);

/// How the work came to its end.
enum End {
    /// Told so.
    Finished { reason: String },
    /// By a signal to this process.
    Terminated(ShutdownSignal),
    /// For a reason of its own, which the coordinator must hear.
    Failed { reason: String },
    /// The coordinators are gone, or refuse this worker.
    SessionLost { reason: String },
}

/// Works until told to finish, or by one of `ends` to end.
///
/// # Errors
/// If the coordinators can't be reached or refuse this worker, or if it can't go on; the error says why.
pub(crate) async fn run(
    work: Work,
    mut ends: mpsc::UnboundedReceiver<ShutdownSignal>,
    label: &Label,
) -> anyhow::Result<()> {
    let (files, loading) = Loading::start()?;
    let mut listener =
        RingListener::bind_within(work.listen_host, work.data_ports.clone(), &work.access)
            .context("cannot listen for other workers")?;
    let door = match work.relay {
        Some(relay) => Some(Door::open(relay, listener.local_addr()).await?),
        None => None,
    };
    if let Some(relay) = work.relay {
        listener = listener.with_relay(relay);
    }
    let port = door
        .as_ref()
        .map_or(listener.local_addr().port(), |door| door.port);
    let data_address = SocketAddr::new(work.advertised_host, port);
    let hello = hello(&work.me, data_address);
    let mut link = Link::<WorkerSide>::start(work.coordinators.clone(), hello, REACH_LIMIT);
    let reporter = tokio::select! {
        opened = first_session(&mut link) => opened?,
        Some(signal) = ends.recv() => {
            tracing::info!(%signal, "ended by a signal before any coordinator answered");
            return Ok(());
        }
    };
    let ring_keys = RingKeys::new(&listener, &work.access);
    let membership = Membership::new(work.me.clone());
    let checkpoints = work.spec.checkpoints.folder.clone();
    let (replica, outlets) = Replica::start(work.spec, files, work.me, listener, work.processor)
        .context("could not start the replica")?;
    let Outlets {
        events,
        progress,
        liveness,
        unwritten,
    } = outlets;
    let mut worker = Worker {
        membership,
        replica,
        ring_keys,
        progress,
        liveness,
        unwritten,
        told_unwritten: Vec::new(),
        checkpoints,
        manifests: JoinSet::new(),
        reporter,
        sent: SentReports::default(),
        dataset: None,
        loading,
        label,
        running: Place::default(),
        next: Place::default(),
    };
    let end = worker.work(&mut link, events, ends).await?;
    worker.finish(end, link).await
}

fn hello(me: &convoy_common::ids::WorkerRef, data_address: SocketAddr) -> v1::WorkerHello {
    v1::WorkerHello {
        protocol_version: PROTOCOL_VERSION,
        build: BUILD.to_owned(),
        worker: Some(words::worker_ref(me)),
        pid: std::process::id(),
        data_address: data_address.to_string(),
    }
}

async fn first_session(link: &mut Link<WorkerSide>) -> anyhow::Result<Reporter<WorkerSide>> {
    match link.next().await {
        LinkEvent::Opened {
            coordinator,
            reporter,
        } => {
            tracing::info!(%coordinator, "session opened");
            Ok(reporter)
        }
        LinkEvent::Lost { reason } | LinkEvent::Failed { reason } => bail!(reason),
        LinkEvent::Directive(_) => bail!("a directive came before the session was open"),
    }
}

/// The parts of a worker at work.
struct Worker<'a> {
    membership: Membership,
    replica: Replica,
    ring_keys: RingKeys,
    /// Written by the replica at every step.
    progress: watch::Receiver<Progress>,
    /// The same, between two steps too.
    liveness: Arc<Liveness>,
    /// What can't be written at the moment.
    unwritten: Unwritten,
    /// What the session was told of that.
    told_unwritten: Vec<String>,
    /// The folder of those of all jobs.
    checkpoints: PathBuf,
    /// Those that are being written.
    manifests: JoinSet<WrittenManifest>,
    /// Of the newest session, which may be lost.
    reporter: Reporter<WorkerSide>,
    sent: SentReports,
    /// What was loaded.
    dataset: Option<v1::DatasetFingerprint>,
    loading: Loading,
    label: &'a Label,
    /// In the group that stands or is being built.
    running: Place,
    /// In the one that is to follow.
    next: Place,
}

impl Worker<'_> {
    async fn work(
        &mut self,
        link: &mut Link<WorkerSide>,
        mut events: mpsc::Receiver<Event>,
        mut ends: mpsc::UnboundedReceiver<ShutdownSignal>,
    ) -> anyhow::Result<End> {
        let mut ticks = interval(PROGRESS_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let flow = tokio::select! {
                event = link.next() => self.link_event(event).await?,
                event = events.recv() => match event {
                    Some(event) => self.event(event).await,
                    None => ControlFlow::Break(End::Failed { reason: "the replica thread ended".to_owned() }),
                },
                _ = ticks.tick() => {
                    self.report_progress().await;
                    self.report_liveness().await;
                    self.report_unwritten().await;
                    if self.dataset.is_none() && self.loading.has_moved() {
                        self.send(convert::loading()).await;
                    }
                    ControlFlow::Continue(())
                }
                Some(written) = self.manifests.join_next() => match written {
                    Ok(written) => self.manifest_written(written).await,
                    Err(error) => ControlFlow::Break(End::Failed { reason: format!("a manifest was not written: {error}") }),
                },
                Some(signal) = ends.recv() => ControlFlow::Break(End::Terminated(signal)),
            };
            if let ControlFlow::Break(end) = flow {
                return Ok(end);
            }
        }
    }

    async fn link_event(
        &mut self,
        event: LinkEvent<WorkerSide>,
    ) -> anyhow::Result<ControlFlow<End>> {
        match event {
            LinkEvent::Directive(wire) => {
                self.ring_keys.follow(&wire);
                let checkpoint = |stored| convert::checkpoint(stored, &self.checkpoints);
                let instruction = convoy_session::parse_instruction(wire, checkpoint)?;
                return Ok(self.obey(instruction).await);
            }
            LinkEvent::Opened {
                coordinator,
                reporter,
            } => {
                tracing::info!(%coordinator, "session opened again");
                self.reporter = reporter;
                self.told_unwritten.clear();
                for report in self.sent.to_resend() {
                    self.send(report).await;
                }
                // A new leader knows only an old step, and the next one may be long in coming.
                if self.progress.borrow().total_steps > 0 {
                    self.progress.mark_changed();
                    self.report_progress().await;
                }
            }
            LinkEvent::Lost { reason } => tracing::warn!(reason, "session lost, trying again"),
            LinkEvent::Failed { reason } => {
                return Ok(ControlFlow::Break(End::SessionLost { reason }));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn obey(&mut self, instruction: Instruction<Checkpoint>) -> ControlFlow<End> {
        match instruction {
            Instruction::Welcome => {}
            Instruction::Membership(input) => return self.step(input).await,
            Instruction::WriteManifest(checkpoint) => self.write_manifest(checkpoint),
            Instruction::DeleteCheckpoint(checkpoint) => self.delete_checkpoint(checkpoint).await,
        }
        ControlFlow::Continue(())
    }

    async fn event(&mut self, event: Event) -> ControlFlow<End> {
        match event {
            Event::Loaded { dataset, numerics } => {
                let dataset = convert::fingerprint(&dataset);
                self.dataset = Some(dataset.clone());
                self.report(convert::loaded(dataset, numerics)).await;
            }
            Event::Group(happened) => return self.step(happened).await,
            Event::Evaluated(evaluated) => self.report(convert::evaluated(*evaluated)).await,
            Event::StateHeld(held) => self.report(convert::state_held(&held)).await,
            Event::ShardComputed(computed) => self.report(convert::shard_computed(&computed)).await,
            Event::SliceWritten(written) => self.report(convert::slice_written(written)).await,
            Event::Failed { reason } => return ControlFlow::Break(End::Failed { reason }),
        }
        ControlFlow::Continue(())
    }
}

impl Worker<'_> {
    /// Ends replica and session, in this order for a worker that is whole and in the other for one that failed: the
    /// coordinator must not wait for its reason.
    async fn finish(mut self, end: End, link: Link<WorkerSide>) -> anyhow::Result<()> {
        self.leave("the worker ends");
        // Lack of memory goes by the exit code and the agent, like a kill for it.
        if let End::Failed { reason } = &end
            && !crate::out_of_memory::is_cause_of(reason)
        {
            self.report(convert::failed(reason.clone())).await;
        }
        drop(self.reporter);
        link.close().await;
        self.replica.end();
        match end {
            End::Finished { reason } => {
                tracing::info!(reason, "finished");
                Ok(())
            }
            End::Terminated(signal) => {
                tracing::info!(%signal, "ended by a signal");
                Ok(())
            }
            End::Failed { reason } => bail!(reason),
            End::SessionLost { reason } => bail!("lost the coordinators: {reason}"),
        }
    }
}
