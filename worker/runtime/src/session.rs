//! The worker's main loop. It receives the coordinator's directives, feeds them to the membership
//! state machine, has the training thread carry out the results, and sends reports
//! back.

pub(crate) mod failures;
mod groups;
mod last_save;
pub(crate) mod loading;
mod perform;
mod ring_keys;
mod stacks;

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_checkpoint::{CheckpointError, Manifest};
use convoy_client::{Link, LinkEvent, Reporter, WorkerSide};
use convoy_collective::RingListener;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::ElasticSpec;
use convoy_common::stacks::ProcessStack;
use convoy_engine::EngineLoader;
use convoy_membership::Membership;
use convoy_process::ShutdownSignal;
use convoy_proto::v1;
use convoy_session::{Instruction, PROGRESS_PERIOD, SentReports};
use convoy_telemetry::Label;
use convoy_wire as common_wire;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::BUILD;
use crate::arguments::WorkerConfig;
use crate::convert;
use crate::relay_port::RelayPort;
use crate::training_thread::{
    Checkpoint, Event, Liveness, Progress, TrainingOutputs, TrainingThread,
};
use crate::write_retry::WriteErrors;
use groups::GroupHandle;
use last_save::LastSave;
use loading::{Loading, LoadingMonitor};
use ring_keys::RingKeys;

/// How long to retry connecting to the coordinators. It is long because training continues without
/// them; the node's agent decides when to give up, and then terminates this process.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3600);

/// A manifest and the result of writing it: its path, or an error.
type WrittenManifest = (Manifest, Result<PathBuf, CheckpointError>);

/// Why the main loop ended.
enum ExitReason {
    /// The coordinator ordered the worker to finish.
    Finished { reason: String },
    /// The process received a signal.
    Terminated(ShutdownSignal),
    /// A local failure, which must be reported to the coordinator.
    Failed(Diagnostic),
    /// Like `Failed`, but caused by the user's code or streamed data.
    ScriptFailed(Diagnostic),
    /// The coordinators are unreachable, or reject this worker.
    SessionLost { reason: String },
}

/// Runs the worker until the coordinator orders it to finish or a signal arrives. A standby passes
/// its `loading`; other workers start that once a coordinator has accepted them.
///
/// # Errors
/// If the coordinators are unreachable or reject this worker, or if the worker fails.
pub(crate) async fn run(
    args: WorkerConfig,
    loader: Arc<dyn EngineLoader>,
    loading: Option<Loading>,
    mut signals: mpsc::UnboundedReceiver<ShutdownSignal>,
    label: &Label,
) -> anyhow::Result<()> {
    let (listener, relay_port) = listen(&args).await?;
    let port = relay_port
        .as_ref()
        .map_or(listener.local_addr().port(), |relay_port| relay_port.port);
    let data_address = SocketAddr::new(args.advertised_host, port);
    let hello = hello(&args, data_address);
    let mut link = Link::<WorkerSide>::start(args.coordinators.clone(), hello, RECONNECT_TIMEOUT);
    let reporter = tokio::select! {
        opened = first_session(&mut link) => opened?,
        Some(signal) = signals.recv() => {
            tracing::info!(%signal, "ended by a signal before any coordinator answered");
            return Ok(());
        }
    };
    let ring_keys = RingKeys::new(&listener, &args.access, args.advertised_host);
    let membership = Membership::new(args.me.clone());
    let checkpoint_root = args.spec.checkpoints.folder.clone();
    let elastic = args.spec.elastic.clone();
    let loading = match loading {
        Some(loading) => loading,
        None => Loading::start(args.spec, Arc::clone(&loader))?,
    };
    let training_thread = loading.thread.assign(args.me, listener);
    let TrainingOutputs {
        events,
        progress,
        liveness,
        write_errors,
    } = loading.outputs;
    let mut worker = Worker {
        membership,
        training_thread,
        ring_keys,
        progress,
        liveness,
        elastic,
        write_errors,
        reported_write_errors: Vec::new(),
        checkpoint_root,
        manifest_writes: JoinSet::new(),
        loader,
        stack_reads: JoinSet::new(),
        reporter,
        sent_reports: SentReports::default(),
        dataset: None,
        loading: loading.monitor,
        label,
        current_group: GroupHandle::default(),
        next_group: GroupHandle::default(),
        last_save: LastSave::default(),
    };
    let exit_reason = worker.event_loop(&mut link, events, signals).await?;
    worker.finish(exit_reason, link).await
}

/// Binds the port for other workers. The relay's port, if any, stays open until it is dropped.
async fn listen(args: &WorkerConfig) -> anyhow::Result<(RingListener, Option<RelayPort>)> {
    let listener =
        RingListener::bind_within(args.listen_host, args.data_ports.clone(), &args.access)
            .context("cannot start the worker")?;
    let Some(relay) = args.relay else {
        return Ok((listener, None));
    };
    let relay_port = RelayPort::open(relay, listener.local_addr()).await?;
    crate::injected_faults::subscribe(relay, args.me.clone());
    Ok((listener.with_relay(relay), Some(relay_port)))
}

fn hello(args: &WorkerConfig, data_address: SocketAddr) -> v1::WorkerHello {
    v1::WorkerHello {
        build: BUILD.to_owned(),
        worker: Some(common_wire::worker_ref(&args.me)),
        pid: std::process::id(),
        data_address: data_address.to_string(),
        // Spare workers don't call `loss`, whose side effects a script may rely on. So a script
        // supports spares only if its spec asks for them.
        supports_spares: args.spec.python.is_none() || args.spec.elastic.spares > 0,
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
        LinkEvent::Directive(_) => {
            bail!(Diagnostic::bug(
                "the coordinator sent a request before the session was open"
            ))
        }
    }
}

/// The state of the main loop.
struct Worker<'a> {
    membership: Membership,
    training_thread: TrainingThread,
    ring_keys: RingKeys,
    /// Written by the training thread at every step.
    progress: watch::Receiver<Progress>,
    /// Written by the training thread, also between steps.
    liveness: Arc<Liveness>,
    elastic: ElasticSpec,
    write_errors: WriteErrors,
    /// The write errors last sent in the current session.
    reported_write_errors: Vec<String>,
    /// The folder that contains the checkpoints of all jobs.
    checkpoint_root: PathBuf,
    manifest_writes: JoinSet<WrittenManifest>,
    loader: Arc<dyn EngineLoader>,
    /// The task that is reading the stacks, if any.
    stack_reads: JoinSet<Vec<ProcessStack>>,
    /// Sends reports in the latest session, which may have been lost.
    reporter: Reporter<WorkerSide>,
    sent_reports: SentReports,
    /// Set once the dataset is loaded.
    dataset: Option<v1::DatasetFingerprint>,
    loading: LoadingMonitor,
    label: &'a Label,
    /// The group that is running or being built.
    current_group: GroupHandle,
    /// The group that will replace the current one.
    next_group: GroupHandle,
    last_save: LastSave,
}

impl Worker<'_> {
    async fn event_loop(
        &mut self,
        link: &mut Link<WorkerSide>,
        mut events: mpsc::Receiver<Event>,
        mut signals: mpsc::UnboundedReceiver<ShutdownSignal>,
    ) -> anyhow::Result<ExitReason> {
        let mut ticks = interval(PROGRESS_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let flow = tokio::select! {
                event = link.next() => self.on_link_event(event).await?,
                event = events.recv() => match event {
                    Some(event) => self.on_training_event(event).await,
                    None => {
                        let bug = Diagnostic::bug("the training thread exited unexpectedly");
                        ControlFlow::Break(ExitReason::Failed(bug))
                    }
                },
                _ = ticks.tick() => {
                    self.report_progress().await;
                    self.report_liveness().await;
                    self.report_write_errors().await;
                    self.report_data_wait().await;
                    self.report_loading().await;
                    self.supervise_last_save().await
                }
                Some(written) = self.manifest_writes.join_next() => match written {
                    Ok(written) => self.on_manifest_written(written).await,
                    Err(panic) => {
                        let bug = Diagnostic::bug("cannot write the checkpoint manifest");
                        ControlFlow::Break(ExitReason::Failed(bug.cause(panic)))
                    }
                },
                Some(stacks) = self.stack_reads.join_next() => {
                    self.report_stacks(stacks.unwrap_or_default()).await;
                    ControlFlow::Continue(())
                }
                Some(signal) = signals.recv() => ControlFlow::Break(ExitReason::Terminated(signal)),
            };
            if let ControlFlow::Break(exit_reason) = flow {
                return Ok(exit_reason);
            }
        }
    }

    async fn on_link_event(
        &mut self,
        event: LinkEvent<WorkerSide>,
    ) -> anyhow::Result<ControlFlow<ExitReason>> {
        match event {
            LinkEvent::Directive(mut wire) => {
                self.ring_keys.apply(&mut wire);
                let checkpoint = |stored| convert::checkpoint(stored, &self.checkpoint_root);
                let instruction = convoy_session::parse_instruction(wire, checkpoint)?;
                return Ok(self.on_instruction(instruction).await);
            }
            LinkEvent::Opened {
                coordinator,
                reporter,
            } => {
                tracing::info!(%coordinator, "reconnected to the coordinator");
                self.reporter = reporter;
                self.reported_write_errors.clear();
                for report in self.sent_reports.to_resend() {
                    self.send(report).await;
                }
                // Resend the progress: a new leader knows only a stale step, and the next step may
                // take long.
                // `total_steps` is 0 until the training thread has published any progress.
                if self.progress.borrow().total_steps > 0 {
                    self.progress.mark_changed();
                    self.report_progress().await;
                }
            }
            LinkEvent::Lost { reason } => tracing::warn!(
                reason,
                "lost the connection to the coordinator; reconnecting"
            ),
            LinkEvent::Failed { reason } => {
                return Ok(ControlFlow::Break(ExitReason::SessionLost { reason }));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn on_instruction(
        &mut self,
        instruction: Instruction<Checkpoint>,
    ) -> ControlFlow<ExitReason> {
        match instruction {
            Instruction::Welcome => {}
            Instruction::Membership(input) => return self.step(input).await,
            Instruction::WriteManifest(checkpoint) => self.write_manifest(checkpoint),
            Instruction::DeleteCheckpoint(checkpoint) => self.delete_checkpoint(checkpoint).await,
            Instruction::SaveState(checkpoint) => self.start_last_save(checkpoint),
            Instruction::ReportStacks => self.read_stacks(),
            Instruction::RecordProfile(request) => self.training_thread.record_profile(request),
        }
        ControlFlow::Continue(())
    }

    async fn on_training_event(&mut self, event: Event) -> ControlFlow<ExitReason> {
        match event {
            Event::Loaded { dataset, numerics } => {
                let dataset = convert::fingerprint(&dataset);
                self.dataset = Some(dataset.clone());
                self.report(convert::loaded(dataset, numerics)).await;
            }
            Event::Membership(input) => return self.step(input).await,
            Event::Evaluated(evaluated) => self.report(convert::evaluated(*evaluated)).await,
            Event::StateDigest(report) => self.report(convert::state_digest(&report)).await,
            Event::ShardDigest(report) => self.report(convert::shard_digest(&report)).await,
            Event::SliceWritten(written) => self.report(convert::slice_written(written)).await,
            Event::NotFinite(diagnosis) => self.report(convert::not_finite(*diagnosis)).await,
            Event::Profiled(recording) => self.send(convert::recording(recording)).await,
            Event::AwaitsSave => self.last_save.expect_failure(),
            Event::SaveStarted => self.last_save.on_started(),
            Event::StateSaved(step) => self.report_saved_step(step).await,
            Event::ScriptFailed(failure) => return self.on_failure(failure, true).await,
            Event::Failed(failure) => return self.on_failure(failure, false).await,
        }
        ControlFlow::Continue(())
    }

    /// Whether the training thread has made no progress for its timeout, without waiting for other
    /// workers or a disk.
    fn is_hung(&self) -> bool {
        let sample = self.liveness.sample();
        let is_busy = sample.is_some_and(|now| !now.waits_for_others && !now.waits_for_disk);
        is_busy && convoy_step::pauses::is_overdue(&self.elastic)
    }

    /// Reports a failure, if any, closes the session and then stops the training thread. In this
    /// order, the coordinator learns the reason without waiting for the training thread to stop.
    async fn finish(
        mut self,
        exit_reason: ExitReason,
        link: Link<WorkerSide>,
    ) -> anyhow::Result<()> {
        let is_hung = self.is_hung();
        self.leave_groups("the worker is shutting down");
        self.loading.cancel_waits();
        self.report_failure(&exit_reason).await;
        let exit_reason = self.last_save.take_failure().unwrap_or(exit_reason);
        drop(self.reporter);
        link.close().await;
        failures::mark_closed();
        if is_hung {
            // The replacement needs this slot, and would otherwise wait for the agent's SIGKILL.
            tracing::warn!(
                "the training thread hangs, so this worker exits without waiting for it"
            );
            convoy_process::force_exit();
        }
        self.training_thread.shut_down();
        match exit_reason {
            ExitReason::Finished { reason } => {
                tracing::info!(reason, "finished");
                Ok(())
            }
            ExitReason::Terminated(signal) => {
                tracing::info!(%signal, "ended by a signal");
                Ok(())
            }
            ExitReason::Failed(failure) | ExitReason::ScriptFailed(failure) => bail!(failure),
            ExitReason::SessionLost { reason } => {
                bail!("lost the connection to the coordinators: {reason}")
            }
        }
    }
}
