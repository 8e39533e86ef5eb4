//! Runs one worker process for the agent: stages its inputs, launches and supervises it, and
//! reports how it exited.

use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use convoy_access::TOKEN_VARIABLE;
use convoy_client::Endpoints;
use convoy_common::ids::{ClusterEpoch, WorkerRef};
use convoy_common::spec::{JobSpec, SpecErrors};
use convoy_data::MEMORY_VARIABLE;
use convoy_inputs::Store;
use convoy_process::python::{find_python, python_worker_command};
use convoy_process::{
    Child, ExitDescription, SLOT_CPUS_VARIABLE, SiblingError, Signal, SpawnError, Spawner,
    sibling_binary,
};
use convoy_session::agent::{Assignment, ExitReport, StartedWorker};
use tokio::sync::oneshot;

use crate::confinement::{Confinement, CredentialFiles};
use crate::environment::base_environment;
use crate::exit_cause::ExitEvidence;
use crate::folders::{Folders, JobFolders};
use crate::gpus::{GpuLease, GpuLeaseError, Gpus};
use crate::inputs::{Inputs, StagedInputs, error_chain};
use crate::log_file::LogFile;
use crate::memory::{MemoryExcess, wait_until_exceeded};
use crate::oom_kills::OomKills;
use crate::preflight::{Check, CheckFailure, Environment, GPU_FLAG, Preflight};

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
    /// Absolute; logs are below `work_dir` if this is not set.
    pub(crate) log_dir: Option<PathBuf>,
    pub(crate) folders: Folders,
    pub(crate) store: Store,
    pub(crate) confinement: Confinement,
    pub(crate) credential_files: CredentialFiles,
    pub(crate) endpoints: Endpoints,
    pub(crate) data_plane: DataPlane,
    pub(crate) worker_binary: Option<PathBuf>,
    /// As configured. It is looked up for each worker, so installing it needs no restart.
    pub(crate) python: Option<PathBuf>,
    pub(crate) memory_limit_mib: Option<u64>,
    /// The memory that each worker may plan to use, even without `memory_limit_mib`.
    pub(crate) memory_share_bytes: u64,
    pub(crate) cpus_per_slot: u32,
    /// The delay between SIGTERM and SIGKILL.
    pub(crate) stop_grace: Duration,
    /// One per slot. Empty if workers run on CPUs.
    pub(crate) gpus: Gpus,
    pub(crate) preflight: Preflight,
}

impl WorkerContext {
    pub(crate) fn worker_program(&self) -> Result<PathBuf, SiblingError> {
        match &self.worker_binary {
            Some(path) => Ok(path.clone()),
            None => sibling_binary(WORKER_BINARY),
        }
    }

    pub(crate) fn python(&self) -> Result<PathBuf, CheckFailure> {
        Ok(find_python(self.python.as_deref())?)
    }

    /// The worker of a script. It has no preflight check, since importing torch takes seconds.
    fn script_command(&self, working_dir: &Path) -> Result<Command, LaunchError> {
        let mut command = python_worker_command(&self.python()?)?;
        command.current_dir(working_dir);
        Ok(command)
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
        convoy_documents::expand_home(&mut spec, "job spec")?;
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

/// Why a worker process could not be started.
#[derive(Debug, thiserror::Error)]
enum LaunchError {
    #[error("its job spec is invalid: {0}")]
    Spec(#[from] SpecErrors),
    #[error("{}", error_chain(.0))]
    Inputs(anyhow::Error),
    #[error(transparent)]
    Files(#[from] convoy_files::FileError),
    #[error("cannot open its log in {folder}: {source}")]
    Log { folder: PathBuf, source: io::Error },
    #[error(transparent)]
    Missing(#[from] SiblingError),
    #[error(transparent)]
    Check(#[from] CheckFailure),
    #[error("{0}; use --worker-binary to choose another worker binary")]
    Spawn(#[from] SpawnError),
    #[error(transparent)]
    NoGpu(#[from] GpuLeaseError),
    #[error("it was stopped before it ran")]
    Stopped,
}

struct RunningWorker {
    child: Child,
    log: LogFile,
    exited: oneshot::Receiver<ExitDescription>,
    /// Released when the process has exited.
    gpu: Option<GpuLease>,
    /// Keeps the job's inputs from being evicted while the process runs.
    _inputs: Arc<StagedInputs>,
}

/// Starts the worker, calls `on_started`, and waits for it to exit. Sending on `stop` or dropping
/// its sender starts a graceful shutdown at any time, even during the launch.
pub(crate) async fn run_worker(
    context: &WorkerContext,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
    mut stop: oneshot::Receiver<()>,
    on_started: impl FnOnce(StartedWorker, Child),
) -> ExitReport {
    let worker = &assignment.worker;
    let launched = tokio::select! {
        biased;
        _ = &mut stop => Err(LaunchError::Stopped),
        launched = launch(context, inputs, assignment) => launched,
    };
    let mut running = match launched {
        Ok(running) => running,
        Err(error) => return launch_failure_report(worker, error),
    };
    let pid = running.child.pid();
    let start_report = StartedWorker {
        worker: worker.clone(),
        pid,
        log_path: running.log.path.clone(),
    };
    on_started(start_report, running.child.clone());
    let (mut excess, mut oom_kills) = (None, OomKills::new());
    let exit = tokio::select! {
        biased;
        exit = &mut running.exited => exit,
        _ = stop => {
            running.child.begin_stop(context.stop_grace);
            running.exited.await
        }
        never = running.log.trim_periodically() => match never {},
        never = oom_kills.watch() => match never {},
        exceeded = wait_until_exceeded(pid, context.memory_limit_mib) => {
            excess = kill_over_limit(exceeded, worker, &running.child);
            running.exited.await
        }
    };
    // The channel closes without a value only if the thread that waits for the child died.
    let exit = exit.unwrap_or_else(|_| running.child.wait());
    match running.gpu {
        // Releases the GPUs and schedules them for a test, since they may have caused the failure.
        Some(lease) if !exit.success => lease.mark_suspect(),
        lease => drop(lease),
    }
    let last_lines = running.log.last_lines();
    let evidence = ExitEvidence {
        exit: &exit,
        excess,
        follows_oom_kill: oom_kills.explains_kill(Instant::now()),
        last_lines: &last_lines,
    };
    let (cause, description) = evidence.explain();
    ExitReport {
        worker: worker.clone(),
        pid: Some(pid),
        description,
        cause,
        last_lines,
        log_path: Some(running.log.path),
    }
}

/// Kills a worker that is over its memory limit; after SIGTERM it would keep running until its next
/// step. Returns `excess`, or `None` if the worker had already exited.
fn kill_over_limit(
    excess: MemoryExcess,
    worker: &WorkerRef,
    child: &Child,
) -> Option<MemoryExcess> {
    match child.signal(Signal::KILL) {
        Ok(true) => {
            tracing::warn!(%worker, %excess, "killed");
            Some(excess)
        }
        Ok(false) => None,
        Err(error) => {
            tracing::error!(%worker, %excess, %error, "cannot kill the worker");
            Some(excess)
        }
    }
}

fn launch_failure_report(worker: &WorkerRef, error: LaunchError) -> ExitReport {
    let description = format!("could not be started: {error}");
    let mut report = ExitReport::not_started(worker.clone(), description);
    // Only the preflight check has written a log at this point.
    if let LaunchError::Check(failure) = error {
        match failure {
            CheckFailure::Failed {
                last_lines, log, ..
            } => (report.last_lines, report.log_path) = (last_lines, Some(log)),
            CheckFailure::TimedOut { log, .. } => report.log_path = Some(log),
            CheckFailure::Log { .. }
            | CheckFailure::Spawn(_)
            | CheckFailure::Libtorch(_)
            | CheckFailure::Python(_) => {}
        }
    }
    report
}

/// Stages the inputs, claims folders and GPUs, checks the worker binary, and spawns the process.
async fn launch(
    context: &WorkerContext,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
) -> Result<RunningWorker, LaunchError> {
    let mut spec = context.unresolved_spec(&assignment.spec_json)?;
    let (job, owner) = (&assignment.worker.job, assignment.owner);
    let staged = inputs
        .stage(assignment, &spec)
        .await
        .map_err(LaunchError::Inputs)?;
    spec.resolve_paths(&context.spec_base_dir);
    staged.apply(&mut spec);
    let claimed = context.folders.claim_async(job, owner, spec).await?;
    let spec_file = claimed.spec_file();
    let JobFolders { work, logs, spec } = claimed;
    let gpu_count = spec.training.gpus_per_worker();
    let gpu = context.gpus.lease(assignment.slot, gpu_count)?;
    let on_gpu = gpu.is_some();
    let environment = environment(&spec, gpu.as_ref(), &context.data_plane);
    convoy_files::ensure_folder(&work)?;
    convoy_files::ensure_folder(&logs)?;
    let mut command = if let Some(folder) = &staged.working_dir {
        context.script_command(folder)?
    } else {
        let program = context.worker_program()?;
        let check = Check {
            program: &program,
            job_env: &spec.env,
            environment: &environment,
            on_gpu,
            folder: &logs,
        };
        context.preflight.ensure(&context.spawner, check).await?;
        crate::preflight::worker_command(&program)?
    };
    crate::spec_file::write(&spec_file, &spec.to_json()?)?;

    // No `await` below this line, so that a cancelled launch can't leak a process.
    let log_error = |source| LaunchError::Log {
        folder: logs.clone(),
        source,
    };
    let log = LogFile::open(&logs, &assignment.worker).map_err(log_error)?;
    command
        .args(arguments(context, assignment, &spec_file))
        .args(on_gpu.then_some(GPU_FLAG))
        .envs(environment)
        .envs(staged.environment.iter().cloned())
        .env(TOKEN_VARIABLE, &assignment.token)
        .env(MEMORY_VARIABLE, context.memory_share_bytes.to_string())
        .env(SLOT_CPUS_VARIABLE, context.cpus_per_slot.to_string())
        .stdout(log.writer().map_err(log_error)?)
        .stderr(log.writer().map_err(log_error)?);
    let (sender, exited) = oneshot::channel();
    let child = context.spawner.spawn(command, move |exit| {
        // `run_worker` keeps the receiver until it gets this message.
        let _ = sender.send(exit.clone());
    })?;
    Ok(RunningWorker {
        child,
        log,
        exited,
        gpu,
        _inputs: staged,
    })
}

fn arguments(context: &WorkerContext, assignment: &Assignment, spec_file: &Path) -> Vec<OsString> {
    let worker = &assignment.worker;
    let mut arguments: Vec<OsString> = vec![
        "--coordinator".into(),
        context.endpoints.current_list().into(),
        "--job".into(),
        worker.job.as_str().into(),
        "--worker-id".into(),
        worker.worker.to_string().into(),
        "--incarnation".into(),
        worker.incarnation.to_string().into(),
        "--spec-file".into(),
        spec_file.into(),
    ];
    let epoch = context.endpoints.epoch();
    if epoch > ClusterEpoch::default() {
        arguments.extend(["--cluster-epoch".into(), epoch.to_string().into()]);
    }
    arguments.extend(context.data_plane.arguments());
    // The cluster key would give a non-admin's job admin rights.
    if !assignment.is_confined
        && let Some(key) = &context.data_plane.cluster_key
    {
        arguments.extend(["--cluster-key".into(), key.into()]);
    }
    arguments
}

impl DataPlane {
    fn arguments(&self) -> Vec<OsString> {
        let (listen, advertised) = (self.listen, self.advertised);
        let mut arguments: Vec<OsString> =
            vec!["--advertised-host".into(), advertised.to_string().into()];
        if let Some(relay) = self.relay {
            // The relay listens on the worker's behalf.
            arguments.extend(["--relay".into(), relay.to_string().into()]);
        } else {
            if listen != advertised {
                arguments.extend(["--listen-host".into(), listen.to_string().into()]);
            }
            if let Some(ports) = &self.ports {
                let ports = format!("{}-{}", ports.start(), ports.end());
                arguments.extend(["--data-ports".into(), ports.into()]);
            }
        }
        if self.insecure {
            arguments.push("--insecure".into());
        }
        arguments
    }
}

/// The variables that the worker gets in addition to the agent's environment.
fn environment(spec: &JobSpec, gpu: Option<&GpuLease>, plane: &DataPlane) -> Environment {
    let mut environment = base_environment(plane, gpu.is_some());
    environment.extend(spec.env.clone());
    environment.extend(gpu.into_iter().flat_map(GpuLease::environment));
    // `training.threads_per_worker` takes precedence over the spec's `env`.
    environment.insert(
        "OMP_NUM_THREADS".to_owned(),
        spec.training.threads_per_worker.to_string(),
    );
    environment
}
