//! One worker process from its start to its exit.

use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use convoy_access::TOKEN_VARIABLE;
use convoy_client::Endpoints;
use convoy_common::exit::ExitCause;
use convoy_common::ids::{ClusterEpoch, WorkerRef};
use convoy_common::spec::{JobSpec, SpecErrors};
use convoy_data::MEMORY_VARIABLE;
use convoy_inputs::Store;
use convoy_process::{
    Child, ExitDescription, SLOT_CPUS_VARIABLE, SiblingError, Signal, SpawnError, Spawner,
    sibling_binary,
};
use convoy_session::agent::{Assignment, ExitReport, StartedWorker};
use tokio::sync::oneshot;

use crate::confinement::{Confinement, CredentialFiles};
use crate::environment::shared;
use crate::exit_cause::Observed;
use crate::folders::{Folders, JobFolders};
use crate::gpus::{Gpus, LentGpu, NoGpu};
use crate::inputs::{Inputs, Staged, sentence};
use crate::log_file::LogFile;
use crate::memory::{Excess, exceeded};
use crate::oom_kills::OomKills;
use crate::preflight::{Check, CheckFailure, Environment, GPU_FLAG, Preflight};

/// The worker's name beside the agent's.
const WORKER_BINARY: &str = "convoy-worker";

/// What all lives share.
#[derive(Debug)]
pub(crate) struct Workplace {
    pub(crate) spawner: Spawner,
    /// Absolute, since workers are told paths below it.
    pub(crate) work_dir: PathBuf,
    /// Absolute; relative paths of a job's spec start here.
    pub(crate) specs_from: PathBuf,
    /// Absolute; logs are below `work_dir` if this is not set.
    pub(crate) log_dir: Option<PathBuf>,
    pub(crate) folders: Folders,
    pub(crate) store: Store,
    pub(crate) confinement: Confinement,
    pub(crate) credential_files: CredentialFiles,
    pub(crate) endpoints: Endpoints,
    pub(crate) data_plane: DataPlane,
    pub(crate) worker_binary: Option<PathBuf>,
    pub(crate) memory_limit_mib: Option<u64>,
    /// What each worker can count on, with or without that limit.
    pub(crate) memory_share_bytes: u64,
    pub(crate) cpus_per_slot: u32,
    /// Between SIGTERM and SIGKILL.
    pub(crate) stop_grace: Duration,
    /// One for each slot; none where workers compute on processors.
    pub(crate) gpus: Gpus,
    pub(crate) preflight: Preflight,
}

impl Workplace {
    pub(crate) fn worker_program(&self) -> Result<PathBuf, SiblingError> {
        match &self.worker_binary {
            Some(named) => Ok(named.clone()),
            None => sibling_binary(WORKER_BINARY),
        }
    }

    /// The spec of a job as it is meant on this node, with absolute paths.
    pub(crate) fn spec(&self, json: &str) -> Result<JobSpec, SpecErrors> {
        let mut spec = self.spec_as_written(json)?;
        spec.resolve_paths(&self.specs_from);
        Ok(spec)
    }

    /// The same with relative paths as they are.
    pub(crate) fn spec_as_written(&self, json: &str) -> Result<JobSpec, SpecErrors> {
        let mut spec = JobSpec::from_json(json)?;
        convoy_documents::expand_home(&mut spec, "job spec")?;
        Ok(spec)
    }
}

/// How workers reach each other.
#[derive(Clone, Debug)]
pub(crate) struct DataPlane {
    /// Where they listen.
    pub(crate) listen: IpAddr,
    /// What they tell others.
    pub(crate) advertised: IpAddr,
    /// Of these, those that this host had when the agent started: without one of them nobody reaches its workers.
    pub(crate) own: Vec<IpAddr>,
    /// Any, if not said.
    pub(crate) ports: Option<RangeInclusive<u16>>,
    /// Absolute.
    pub(crate) cluster_key: Option<PathBuf>,
    pub(crate) insecure: bool,
    /// Through which everything passes between this node and others, where chaos is allowed.
    pub(crate) relay: Option<SocketAddr>,
}

/// Why there is no process.
#[derive(Debug, thiserror::Error)]
enum LaunchError {
    #[error("its job spec is no good: {0}")]
    Spec(#[from] SpecErrors),
    #[error("{}", sentence(.0))]
    Inputs(anyhow::Error),
    #[error(transparent)]
    Files(#[from] convoy_files::FileError),
    #[error("cannot open its log in {folder}: {source}")]
    Log { folder: PathBuf, source: io::Error },
    #[error(transparent)]
    Missing(#[from] SiblingError),
    #[error(transparent)]
    Check(#[from] CheckFailure),
    #[error("{0}; another worker binary is named with --worker-binary")]
    Spawn(#[from] SpawnError),
    #[error(transparent)]
    NoGpu(#[from] NoGpu),
    #[error("it was stopped before it ran")]
    Stopped,
}

/// A process that runs.
struct Running {
    child: Child,
    log: LogFile,
    exited: oneshot::Receiver<ExitDescription>,
    /// Free again once the process is gone.
    gpu: Option<LentGpu>,
    /// Not evicted while the process runs.
    _inputs: Arc<Staged>,
}

/// Starts the worker, tells `started`, waits for its exit and returns how it ended. `stop` (sent or dropped) begins the
/// orderly end at any time, also while the worker is still being started.
pub(crate) async fn live(
    workplace: &Workplace,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
    mut stop: oneshot::Receiver<()>,
    started: impl FnOnce(StartedWorker, Child),
) -> ExitReport {
    let worker = &assignment.worker;
    let launched = tokio::select! {
        biased;
        _ = &mut stop => Err(LaunchError::Stopped),
        launched = launch(workplace, inputs, assignment) => launched,
    };
    let mut running = match launched {
        Ok(running) => running,
        Err(error) => return stillborn(worker, error),
    };
    let pid = running.child.pid();
    let begun = StartedWorker {
        worker: worker.clone(),
        pid,
        log_path: running.log.path.clone(),
    };
    started(begun, running.child.clone());
    let (mut excess, mut oom_kills) = (None, OomKills::new());
    let exit = tokio::select! {
        biased;
        exit = &mut running.exited => exit,
        _ = stop => {
            running.child.begin_stop(workplace.stop_grace);
            running.exited.await
        }
        never = running.log.kept_short() => match never {},
        never = oom_kills.watch() => match never {},
        exceeded = exceeded(pid, workplace.memory_limit_mib) => {
            excess = end_for(exceeded, worker, &running.child);
            running.exited.await
        }
    };
    // The sender is dropped unsent only when the thread that waits died.
    let exit = exit.unwrap_or_else(|_| running.child.wait());
    if let Some(gpu) = running.gpu.filter(|_| !exit.success) {
        gpu.suspect();
    }
    let last_lines = running.log.last_lines();
    let observed = Observed {
        exit: &exit,
        excess,
        follows_oom_kill: oom_kills.explains_kill(Instant::now()),
        last_lines: &last_lines,
    };
    let (cause, how) = observed.explain();
    ExitReport {
        worker: worker.clone(),
        pid: Some(pid),
        description: how,
        cause,
        last_lines,
        log_path: Some(running.log.path),
    }
}

/// Kills a worker that uses too much memory; asked to end, it would go on until its next step. Returns the reason, unless
/// it had ended for another.
fn end_for(excess: Excess, worker: &WorkerRef, child: &Child) -> Option<Excess> {
    match child.signal(Signal::KILL) {
        Ok(true) => {
            tracing::warn!(%worker, %excess, "killed");
            Some(excess)
        }
        Ok(false) => None,
        Err(error) => {
            tracing::error!(%worker, %excess, %error, "not killed");
            Some(excess)
        }
    }
}

fn stillborn(worker: &WorkerRef, error: LaunchError) -> ExitReport {
    let how = format!("could not be started: {error}");
    let (last_lines, log_path) = match error {
        LaunchError::Check(CheckFailure::Failed {
            last_lines, log, ..
        }) => (last_lines, Some(log)),
        LaunchError::Check(CheckFailure::Silent { log, .. }) => (Vec::new(), Some(log)),
        LaunchError::Check(
            CheckFailure::Log { .. } | CheckFailure::Spawn(_) | CheckFailure::Libtorch(_),
        )
        | LaunchError::Spec(_)
        | LaunchError::Inputs(_)
        | LaunchError::Files(_)
        | LaunchError::Log { .. }
        | LaunchError::Missing(_)
        | LaunchError::NoGpu(_)
        | LaunchError::Spawn(_)
        | LaunchError::Stopped => (Vec::new(), None),
    };
    ExitReport {
        worker: worker.clone(),
        pid: None,
        description: how,
        cause: ExitCause::NotStarted,
        last_lines,
        log_path,
    }
}

async fn launch(
    workplace: &Workplace,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
) -> Result<Running, LaunchError> {
    let mut spec = workplace.spec_as_written(&assignment.spec_json)?;
    let (job, owner) = (&assignment.worker.job, assignment.owner);
    let staged = inputs
        .stage(assignment, &spec)
        .await
        .map_err(LaunchError::Inputs)?;
    spec.resolve_paths(&workplace.specs_from);
    staged.apply(&mut spec);
    let claimed = workplace.folders.claim_aside(job, owner, spec).await?;
    let spec_file = claimed.spec_file();
    let JobFolders { work, logs, spec } = claimed;
    let slots = spec.training.gpus_per_worker();
    let gpu = workplace.gpus.lend(assignment.slot, slots)?;
    let on_gpu = gpu.is_some();
    let environment = environment(&spec, gpu.as_ref(), &workplace.data_plane);
    convoy_files::ensure_folder(&work)?;
    convoy_files::ensure_folder(&logs)?;
    let program = workplace.worker_program()?;
    let check = Check {
        program: &program,
        given: &spec.env,
        environment: &environment,
        on_gpu,
        folder: &logs,
    };
    workplace
        .preflight
        .ensure(&workplace.spawner, check)
        .await?;
    crate::spec_file::write(&spec_file, &spec.to_json()?)?;

    // From here on nothing waits: a cancelled launch can't leave a process that nobody knows of.
    let no_log = |source| LaunchError::Log {
        folder: logs.clone(),
        source,
    };
    let log = LogFile::open(&logs, &assignment.worker).map_err(no_log)?;
    let mut command = crate::preflight::worker_command(&program)?;
    command
        .args(arguments(workplace, assignment, &spec_file))
        .args(on_gpu.then_some(GPU_FLAG))
        .envs(environment)
        .envs(staged.environment.iter().cloned())
        .env(TOKEN_VARIABLE, &assignment.token)
        .env(MEMORY_VARIABLE, workplace.memory_share_bytes.to_string())
        .env(SLOT_CPUS_VARIABLE, workplace.cpus_per_slot.to_string())
        .stdout(log.writer().map_err(no_log)?)
        .stderr(log.writer().map_err(no_log)?);
    let (sender, exited) = oneshot::channel();
    let child = workplace.spawner.spawn(command, move |exit| {
        // The life listens until it has heard this.
        let _ = sender.send(exit.clone());
    })?;
    Ok(Running {
        child,
        log,
        exited,
        gpu,
        _inputs: staged,
    })
}

fn arguments(workplace: &Workplace, assignment: &Assignment, spec_file: &Path) -> Vec<OsString> {
    let worker = &assignment.worker;
    let mut arguments: Vec<OsString> = vec![
        "--coordinator".into(),
        workplace.endpoints.current_list().into(),
        "--job".into(),
        worker.job.as_str().into(),
        "--worker-id".into(),
        worker.worker.to_string().into(),
        "--incarnation".into(),
        worker.incarnation.to_string().into(),
        "--spec-file".into(),
        spec_file.into(),
    ];
    let epoch = workplace.endpoints.epoch();
    if epoch > ClusterEpoch::default() {
        arguments.extend(["--cluster-epoch".into(), epoch.to_string().into()]);
    }
    arguments.extend(workplace.data_plane.arguments());
    // The key would make a member an admin.
    if let Some(key) = workplace
        .data_plane
        .cluster_key
        .as_ref()
        .filter(|_| !assignment.is_confined)
    {
        arguments.extend(["--cluster-key".into(), key.into()]);
    }
    arguments
}

impl DataPlane {
    fn arguments(&self) -> Vec<OsString> {
        let Self {
            listen,
            advertised,
            own: _,
            ports,
            cluster_key: _,
            insecure,
            relay,
        } = self;
        let mut arguments: Vec<OsString> =
            vec!["--advertised-host".into(), advertised.to_string().into()];
        if let Some(relay) = relay {
            // Which listens for it.
            arguments.extend(["--relay".into(), relay.to_string().into()]);
        } else {
            if listen != advertised {
                arguments.extend(["--listen-host".into(), listen.to_string().into()]);
            }
            if let Some(ports) = ports {
                let ports = format!("{}-{}", ports.start(), ports.end());
                arguments.extend(["--data-ports".into(), ports.into()]);
            }
        }
        if *insecure {
            arguments.push("--insecure".into());
        }
        arguments
    }
}

/// What the worker's environment has beyond the agent's own.
fn environment(spec: &JobSpec, gpu: Option<&LentGpu>, plane: &DataPlane) -> Environment {
    let mut environment = shared(plane, gpu.is_some());
    environment.extend(spec.env.clone());
    environment.extend(gpu.into_iter().flat_map(LentGpu::environment));
    // The spec has a key of its own for this one.
    environment.insert(
        "OMP_NUM_THREADS".to_owned(),
        spec.training.threads_per_worker.to_string(),
    );
    environment
}
