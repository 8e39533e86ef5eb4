//! Runs one worker process for the agent: copies the job's inputs (code, weights and data) to this
//! node, launches and monitors the process, and reports how it exited.

mod launch;
mod standbys;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use convoy_client::Endpoints;
use convoy_client::inputs::run_on_thread;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::{JobSpec, SpecErrors};
use convoy_inputs::Store;
use convoy_process::python::find_python;
use convoy_process::{Child, SiblingError, Signal, Spawner, sibling_binary};
use convoy_session::agent::{Assignment, ExitReport, StartedWorker};
use tokio::sync::oneshot;

use crate::commands::{RendezvousTable, SUPERVISOR_GRACE, SupervisedCommand, WatchedWorkers};
use crate::confinement::{Confinement, CredentialFiles};
use crate::exit_cause::ExitEvidence;
use crate::folders::Folders;
use crate::gpus::{Gpus, PeerAccess};
use crate::inputs::Inputs;
use crate::limits::{DiskHistories, NodeLimits, Violation, WorkerCgroup, wait_until_exceeded};
use crate::oom_kills::OomKills;
use crate::preflight::{CheckFailure, Preflight};
use crate::sandbox::{NoSandbox, Sandboxes};

use launch::{LaunchError, RunningWorker, StandbyPlan, launch, launch_failure_report};
use standbys::StandbyKeeper;
pub(crate) use standbys::Standbys;

/// The worker executable, which is installed next to the agent's.
const WORKER_BINARY: &str = "convoy-worker";

/// Settings and services needed to start any worker on this node.
#[derive(Debug)]
pub(crate) struct WorkerContext {
    pub(crate) spawner: Spawner,
    /// Absolute, since paths under it are passed to workers.
    pub(crate) work_dir: PathBuf,
    /// The absolute folder against which relative paths in job specs are resolved.
    pub(crate) spec_base_dir: PathBuf,
    /// Under `convoy run`, the network file that the spec names by its hash.
    pub(crate) network_file: Option<PathBuf>,
    /// Absolute; logs are below `work_dir` if this is not set.
    pub(crate) log_dir: Option<PathBuf>,
    pub(crate) folders: Folders,
    pub(crate) store: Store,
    pub(crate) confinement: Confinement,
    pub(crate) credential_files: CredentialFiles,
    pub(crate) endpoints: Endpoints,
    pub(crate) data_plane: DataPlane,
    pub(crate) worker_binary: Option<PathBuf>,
    /// The Python named in the agent's configuration. It is resolved anew for each worker, so that
    /// installing it needs no agent restart.
    pub(crate) python: Option<PathBuf>,
    /// Python interpreters that a job can select by name.
    pub(crate) environments: BTreeMap<String, PathBuf>,
    pub(crate) sandboxes: Result<Sandboxes, NoSandbox>,
    /// See [`convoy_session::SANDBOX_ALL_VARIABLE`].
    pub(crate) sandboxes_all: bool,
    pub(crate) limits: NodeLimits,
    pub(crate) disk_histories: DiskHistories,
    /// The memory that each worker may plan to use, even if nothing enforces it.
    pub(crate) memory_share_bytes: u64,
    pub(crate) cpus_per_slot: u32,
    /// The delay between SIGTERM and SIGKILL.
    pub(crate) stop_grace: Duration,
    /// One per slot. Empty if workers run on CPUs.
    pub(crate) gpus: Gpus,
    pub(crate) peer_access: PeerAccess,
    pub(crate) preflight: Preflight,
    pub(crate) rendezvous: RendezvousTable,
    pub(crate) watched: WatchedWorkers,
    pub(crate) standbys: Standbys,
}

impl WorkerContext {
    pub(crate) fn worker_program(&self) -> Result<PathBuf, SiblingError> {
        match &self.worker_binary {
            Some(path) => Ok(path.clone()),
            None => sibling_binary(WORKER_BINARY),
        }
    }

    /// `None` if this worker runs without a sandbox.
    pub(crate) fn sandboxes_for(&self, assignment: &Assignment) -> Option<&Sandboxes> {
        let needs_sandbox = assignment.is_confined || self.sandboxes_all;
        self.sandboxes.as_ref().ok().filter(|_| needs_sandbox)
    }

    pub(crate) fn python(&self) -> Result<PathBuf, CheckFailure> {
        Ok(find_python(self.python.as_deref())?)
    }

    /// Parses a job spec and makes its paths absolute for this node.
    pub(crate) fn spec(&self, json: &str) -> Result<JobSpec, SpecErrors> {
        let mut spec = self.unresolved_spec(json)?;
        spec.resolve_paths(&self.spec_base_dir);
        Ok(spec)
    }

    /// Parses a job spec, leaving relative paths unresolved.
    pub(crate) fn unresolved_spec(&self, json: &str) -> Result<JobSpec, SpecErrors> {
        let mut spec = JobSpec::from_json(json)?;
        convoy_toml_files::expand_home(&mut spec, "job spec")?;
        Ok(spec)
    }
}

/// How workers reach each other.
#[derive(Clone, Debug)]
pub(crate) struct DataPlane {
    /// The address on which workers listen.
    pub(crate) listen: IpAddr,
    /// The address that workers advertise to their peers.
    pub(crate) advertised: IpAddr,
    /// Which of `listen` and `advertised` this host had at startup. If one disappears, workers are
    /// unreachable.
    pub(crate) local_addresses: Vec<IpAddr>,
    /// `None` allows any port.
    pub(crate) ports: Option<RangeInclusive<u16>>,
    /// The absolute path of the key file.
    pub(crate) cluster_key: Option<PathBuf>,
    pub(crate) insecure: bool,
    /// If chaos testing is allowed, the proxy for all traffic between this node and others.
    pub(crate) relay: Option<SocketAddr>,
}

/// Starts the worker, calls `on_started`, and waits for it to exit. Sending on `stop` or dropping
/// its sender starts a graceful shutdown at any time, even during the launch.
/// `may_use_whole_node` is set if the worker's job holds every slot of this node and the leading
/// coordinator supports restarting workers. A sandboxed worker may then get access to all GPUs.
pub(crate) async fn run_worker(
    context: &Arc<WorkerContext>,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
    may_use_whole_node: bool,
    mut stop: oneshot::Receiver<()>,
    on_started: impl FnOnce(StartedWorker, Child),
) -> ExitReport {
    let worker = &assignment.worker;
    let keeper = StandbyKeeper::new(context, assignment);
    let launched = tokio::select! {
        biased;
        _ = &mut stop => Err(LaunchError::Stopped),
        launched = launch(context, inputs, assignment, may_use_whole_node, &keeper) => launched,
    };
    let mut running = match launched {
        Ok(running) => running,
        Err(error) => return launch_failure_report(worker, error),
    };
    let (mut pid, mut is_stopped) = (running.child.pid(), false);
    // With a sandbox, `child` is the launcher. Start the sandbox to learn the worker's own pid.
    if let Some(sandbox) = &mut running.sandbox {
        tokio::select! {
            worker_pid = sandbox.start(pid) => pid = worker_pid.unwrap_or(pid),
            _ = &mut stop => is_stopped = true,
        }
    }
    let start_report = StartedWorker {
        worker: worker.clone(),
        pid,
        log_path: running.log.path.clone(),
        master_port: running
            .supervised
            .as_ref()
            .and_then(SupervisedCommand::master_port),
    };
    on_started(start_report.clone(), running.child.clone());
    // A receiver that has already completed above must not be awaited again.
    let stop = async {
        if !is_stopped {
            let _ = stop.await;
        }
    };
    let mut oom_kills = OomKills::new(running.cgroup.as_ref());
    let watch_files = running
        .supervised
        .as_ref()
        .and_then(SupervisedCommand::watch_files);
    let (socket, plan) = (
        running.socket.take(),
        StandbyPlan::new(assignment, &running),
    );
    let violation = tokio::select! {
        violation = supervise(context, &mut running, pid, stop) => violation,
        never = keeper.serve(pid, socket, plan) => match never {},
        never = context.watched.follow(worker, watch_files) => match never {},
        never = oom_kills.watch() => match never {},
    };
    if let Some(violation) = &violation {
        tracing::warn!(%worker, %violation, "a worker was killed");
    }
    if running.child.exit().is_some_and(|exit| !exit.success) {
        keeper.await_replacement();
    }
    report_exit(context, running, start_report, violation, oom_kills).await
}

/// Frees what a worker held, once its process has ended, and explains the exit.
async fn report_exit(
    context: &WorkerContext,
    running: RunningWorker,
    started: StartedWorker,
    violation: Option<Violation>,
    mut oom_kills: OomKills,
) -> ExitReport {
    // This returns at once: the process has been reaped, unless the thread that waits for it died.
    let exit = running.child.wait();
    if let Some(sandbox) = running.sandbox {
        sandbox.finish(context.store.clone()).await;
    }
    let kind = JobKind::from(running.supervised.as_ref().map(|_| ()));
    let recorded = match running.supervised {
        Some(supervised) => run_on_thread(|| supervised.finish()).await,
        None => None,
    };
    match running.gpu {
        // Releases the GPUs and schedules them for a test, since they may have caused the failure.
        Some(lease) if !exit.success => lease.mark_suspect(),
        lease => drop(lease),
    }
    let last_lines = running.log.last_lines();
    let evidence = ExitEvidence {
        exit: &exit,
        kind,
        // A limit that was reached does not matter if the worker succeeded anyway.
        violation: violation.filter(|_| !exit.success),
        follows_oom_kill: oom_kills.explains_kill(Instant::now()),
        last_lines: &last_lines,
    };
    let (cause, description) = evidence.explain();
    let mut report = ExitReport {
        worker: started.worker,
        pid: Some(started.pid),
        description,
        cause,
        last_lines,
        log_path: Some(started.log_path),
        rank_failure: None,
    };
    if let Some(recorded) = recorded {
        recorded.add_to(&mut report);
    }
    report
}

/// Waits for the process to exit. Terminates it when `stop` completes, when it exceeds a resource
/// limit, or when its GPU fails. Returns the exceeded limit or the GPU fault, if any.
async fn supervise(
    context: &WorkerContext,
    running: &mut RunningWorker,
    worker_pid: u32,
    stop: impl Future<Output = ()>,
) -> Option<Violation> {
    let (child, cgroup) = (&running.child, running.cgroup.as_ref());
    let disks = std::mem::take(&mut running.disks);
    let gpu_fault = async {
        match &running.gpu {
            Some(lease) => lease.wait_for_fatal_fault().await,
            None => std::future::pending().await,
        }
    };
    let first_violation = async {
        tokio::select! {
            violation = wait_until_exceeded(child.pid(), cgroup, context.limits.memory_mib) => {
                violation
            }
            violation = disks.wait_until_filling(child.pid()) => violation,
            fault = gpu_fault => Violation::GpuFault(fault),
        }
    };
    // This never completes, so that the limits also apply during the grace period.
    let stop_when_asked = async {
        stop.await;
        // A supervisor or a sandbox's launcher forwards SIGTERM to its children itself.
        if running.supervised.is_some() {
            child.begin_relayed_stop(SUPERVISOR_GRACE);
        } else if stays_suspended(worker_pid).await {
            // It can't handle SIGTERM, so its replacement would wait for the whole grace period.
            child.begin_stop(Duration::ZERO);
        } else if running.sandbox.is_some() {
            child.begin_relayed_stop(context.stop_grace);
        } else {
            child.begin_stop(context.stop_grace);
        }
        std::future::pending::<!>().await
    };
    let violation = tokio::select! {
        biased;
        _ = &mut running.exited => return cgroup.and_then(WorkerCgroup::violation),
        never = stop_when_asked => match never {},
        never = running.log.trim_periodically() => match never {},
        violation = first_violation => violation,
    };
    // Use SIGKILL, because after SIGTERM the worker would keep running until its next step.
    if let Err(error) = child.signal(Signal::KILL) {
        tracing::error!(%error, "cannot kill a worker that is over a limit");
    }
    let _ = (&mut running.exited).await;
    Some(violation)
}

/// Whether the process is stopped by a signal or a debugger, and not only throttled by chaos.
async fn stays_suspended(pid: u32) -> bool {
    const SAMPLES: u32 = 100;
    const SAMPLE_PERIOD: Duration = Duration::from_millis(1);
    for _ in 0..SAMPLES {
        let process = procfs::process::Process::new(pid.cast_signed());
        let status = process.and_then(|process| process.stat());
        if !status.is_ok_and(|status| matches!(status.state, 'T' | 't')) {
            return false;
        }
        tokio::time::sleep(SAMPLE_PERIOD).await;
    }
    true
}
