//! Starts a worker's process: stages its inputs, claims its folders and GPUs, and puts it into its
//! cgroup and sandbox.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use convoy_access::TOKEN_VARIABLE;
use convoy_client::inputs::run_on_thread;
use convoy_common::ids::{ClusterEpoch, WorkerRef};
use convoy_common::spec::{JobSpec, SpecErrors};
use convoy_data::MEMORY_VARIABLE;
use convoy_process::python::python_worker_command;
use convoy_process::{
    Child, Environment, PROCESS_LIMIT_VARIABLE, SLOT_CPUS_VARIABLE, SiblingError, SpawnError,
    job_environment,
};
use convoy_session::OUTPUT_VARIABLE;
use convoy_session::agent::{Assignment, ExitReport};
use tokio::sync::oneshot;

use super::{DataPlane, WorkerContext};
use crate::environment::network_environment;
use crate::folders::JobFolders;
use crate::gpus::{Admission, GpuLease, GpuLeaseError};
use crate::inputs::{Inputs, StagedInputs, error_chain};
use crate::limits::{DiskMonitor, WorkerCgroup, WorkerLimits};
use crate::log_file::LogFile;
use crate::preflight::{Check, CheckFailure, GPU_FLAG};
use crate::sandbox::{PythonInstallation, SandboxProcess, WorkerNeeds};

/// Why a worker process could not be started.
#[derive(Debug, thiserror::Error)]
pub(super) enum LaunchError {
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
    #[error("cannot prepare its sandbox: {0:#}")]
    Sandbox(anyhow::Error),
    #[error("it was stopped before it ran")]
    Stopped,
}

pub(super) struct RunningWorker {
    /// The worker, or the launcher of its sandbox.
    pub(super) child: Child,
    pub(super) log: LogFile,
    pub(super) exited: oneshot::Receiver<()>,
    /// Released when the process has exited.
    pub(super) gpu: Option<GpuLease>,
    pub(super) sandbox: Option<SandboxProcess>,
    pub(super) cgroup: Option<WorkerCgroup>,
    pub(super) disks: DiskMonitor,
    /// Keeps the job's inputs from being evicted while the process runs.
    _inputs: Arc<StagedInputs>,
    _admission: Admission,
}

/// What a worker has been given before its process starts.
struct Resources {
    staged: Arc<StagedInputs>,
    folders: JobFolders,
    gpu: Option<GpuLease>,
    admission: Admission,
}

pub(super) fn launch_failure_report(worker: &WorkerRef, error: LaunchError) -> ExitReport {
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

/// Dropping the future leaves no process behind.
pub(super) async fn launch(
    context: &WorkerContext,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
    may_use_whole_node: bool,
) -> Result<RunningWorker, LaunchError> {
    let sandboxes = context.sandboxes_for(assignment);
    let resources = acquire(context, inputs, assignment, may_use_whole_node).await?;
    let (worker, folders) = (&assignment.worker, &resources.folders);
    let python = match sandboxes.and(folders.spec.python.as_ref()) {
        Some(_) => Some(query_python(context).await?),
        None => None,
    };
    let mut command = worker_command(context, assignment, &resources, python.as_ref()).await?;
    let limits = (context.limits).for_worker(folders.spec.training.gpus_per_worker());
    if sandboxes.is_some() || context.limits.cgroups.is_some() {
        command.env(PROCESS_LIMIT_VARIABLE, limits.processes.to_string());
    }
    let (mut outputs, mut sandbox) = (folders.outputs(&worker.job), None);
    if let Some(sandboxes) = sandboxes {
        let needs = WorkerNeeds {
            assignment,
            command: &command,
            python: python.as_ref(),
            inputs: readable_inputs(assignment, &resources),
            outputs: &outputs,
            data: folders.spec.data_locations(),
            gpus: &device_files(context, &resources),
            has_all_gpus: resources.admission.has_all_gpus,
            limits,
        };
        let prepared = sandboxes.prepare(context, &needs);
        let (process, launcher) = prepared.map_err(LaunchError::Sandbox)?;
        outputs.extend(process.temporary_folders());
        (command, sandbox) = (launcher, Some(process));
    }
    outputs.push(folders.logs.clone());
    let disks = monitor_disks(context, assignment, limits, outputs).await;

    // No `await` below this line, so that a cancelled launch can't leak a process.
    let cgroups = context.limits.cgroups.as_ref();
    let cgroup = cgroups
        .map(|cgroups| cgroups.create(worker, limits))
        .transpose()?;
    let log = redirect_output(&mut command, &folders.logs, worker)?;
    let (sender, exited) = oneshot::channel();
    let child = context.spawner.spawn_with_input(command, move |_| {
        // `run_worker` keeps the receiver until it gets this message.
        let _ = sender.send(());
    })?;
    if let Some(Err(error)) = cgroup.as_ref().map(|cgroup| cgroup.add(child.pid())) {
        tracing::warn!(%worker, %error, "ending a worker that can't join its cgroup");
        child.begin_stop(std::time::Duration::ZERO);
    }
    Ok(RunningWorker {
        child,
        log,
        exited,
        gpu: resources.gpu,
        sandbox,
        cgroup,
        disks,
        _inputs: resources.staged,
        _admission: resources.admission,
    })
}

fn readable_inputs(assignment: &Assignment, resources: &Resources) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(resources.staged.paths());
    paths.push(resources.folders.spec_file());
    // An admin's script works in its original folder, wherever that is.
    if !assignment.is_confined {
        paths.extend(resources.staged.working_dir.clone());
    }
    paths
}

fn device_files(context: &WorkerContext, resources: &Resources) -> Vec<PathBuf> {
    match &resources.gpu {
        Some(_) if resources.admission.has_all_gpus => context.gpus.device_files(),
        Some(lease) => lease.device_files.clone(),
        None => Vec::new(),
    }
}

async fn query_python(context: &WorkerContext) -> Result<PythonInstallation, LaunchError> {
    let program = context.python()?;
    let python = run_on_thread(move || PythonInstallation::query(&program)).await;
    python.map_err(LaunchError::Sandbox)
}

/// An admin's job without neighbours may use the whole disk, and waits if that is full.
async fn monitor_disks(
    context: &WorkerContext,
    assignment: &Assignment,
    limits: WorkerLimits,
    folders: Vec<PathBuf>,
) -> DiskMonitor {
    let is_alone = context.folders.is_under_convoy_run || limits.slots >= context.limits.slots;
    if is_alone && !assignment.is_confined {
        return DiskMonitor::default();
    }
    run_on_thread(move || DiskMonitor::new(&folders)).await
}

async fn acquire(
    context: &WorkerContext,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
    may_use_whole_node: bool,
) -> Result<Resources, LaunchError> {
    let mut spec = context.unresolved_spec(&assignment.spec_json)?;
    let worker = &assignment.worker;
    let (job, owner) = (&worker.job, assignment.owner);
    let staged = inputs
        .stage(assignment, &spec)
        .await
        .map_err(LaunchError::Inputs)?;
    spec.resolve_paths(&context.spec_base_dir);
    staged.apply(&mut spec);
    let folders = context.folders.claim_async(job, owner, spec).await?;
    let is_sandboxed = context.sandboxes_for(assignment).is_some();
    let is_member = is_sandboxed && assignment.is_confined;
    let wants_all = may_use_whole_node && is_member && context.gpus.count() > 0;
    let admission = context
        .peer_access
        .admit(worker, owner.token, wants_all)
        .await;
    let gpu_count = folders.spec.training.gpus_per_worker();
    let gpu = context.gpus.lease(assignment.slot, gpu_count)?;
    if let Some(lease) = &gpu {
        lease.set_holder(worker, is_sandboxed && !admission.has_all_gpus);
    }
    convoy_files::ensure_folder(&folders.work)?;
    convoy_files::ensure_folder(&folders.logs)?;
    Ok(Resources {
        staged,
        folders,
        gpu,
        admission,
    })
}

/// Checks the worker's program, writes its spec file, and returns its command.
async fn worker_command(
    context: &WorkerContext,
    assignment: &Assignment,
    Resources {
        staged,
        folders,
        gpu,
        ..
    }: &Resources,
    python: Option<&PythonInstallation>,
) -> Result<Command, LaunchError> {
    let (spec, on_gpu) = (&folders.spec, gpu.is_some());
    let environment = environment(spec, gpu.as_ref(), &context.data_plane);
    let mut command = if let Some(folder) = &staged.working_dir {
        // A script has no preflight check, since importing torch takes seconds.
        let mut command = match python {
            Some(python) => python_worker_command(&python.executable)?,
            None => python_worker_command(&context.python()?)?,
        };
        let output = spec.checkpoints.folder.join(assignment.worker.job.as_str());
        command.current_dir(folder).env(OUTPUT_VARIABLE, output);
        command
    } else {
        let program = context.worker_program()?;
        let check = Check {
            program: &program,
            job_env: &spec.env,
            environment: &environment,
            on_gpu,
            folder: &folders.logs,
        };
        context.preflight.ensure(&context.spawner, check).await?;
        crate::preflight::worker_command(&program)?
    };
    crate::spec_file::write(&folders.spec_file(), &spec.to_json()?)?;
    command
        .stdin(Stdio::null())
        .args(arguments(context, assignment, &folders.spec_file()))
        .args(on_gpu.then_some(GPU_FLAG))
        .envs(environment)
        .envs(staged.environment.iter().cloned())
        .env(TOKEN_VARIABLE, &assignment.token)
        .env(MEMORY_VARIABLE, context.memory_share_bytes.to_string())
        .env(SLOT_CPUS_VARIABLE, context.cpus_per_slot.to_string());
    Ok(command)
}

fn redirect_output(
    command: &mut Command,
    logs: &Path,
    worker: &WorkerRef,
) -> Result<LogFile, LaunchError> {
    let mut open = || {
        let log = LogFile::open(logs, worker)?;
        command.stdout(log.writer()?).stderr(log.writer()?);
        Ok(log)
    };
    open().map_err(|source| LaunchError::Log {
        folder: logs.to_owned(),
        source,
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
    let on_gpu = gpu.is_some();
    let threads = spec.training.threads_per_worker;
    let mut environment = network_environment(plane, on_gpu);
    environment.extend(job_environment(&spec.env, threads, on_gpu));
    environment.extend(gpu.into_iter().flat_map(GpuLease::environment));
    environment
}
