//! Starts a worker's process: copies the job's inputs to this node (*staging*), claims the worker's
//! folders and GPUs, and puts the process into its cgroup and sandbox.

mod disk_errors;
mod program;
mod python;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use convoy_client::inputs::run_on_thread;
use convoy_common::exit::ExitCause;
use convoy_common::ids::WorkerRef;
use convoy_common::spec::SpecErrors;
use convoy_process::{Child, PROCESS_LIMIT_VARIABLE, SiblingError, SpawnError};
use convoy_session::agent::{Assignment, ExitReport};
use tokio::sync::oneshot;

use super::WorkerContext;
use crate::commands::SupervisedCommand;
use crate::errors::error_text;
use crate::folders::JobFolders;
use crate::gpus::{Admission, GpuLease, GpuLeaseError, NCCL_HOST};
use crate::inputs::{Inputs, StagedInputs};
use crate::limits::{DiskMonitor, WorkerCgroup, WorkerLimits};
use crate::log_file::LogFile;
use crate::packages::UvFailure;
use crate::preflight::CheckFailure;
use crate::sandbox::{SandboxProcess, WorkerNeeds};
use program::Program;
use python::JobPython;

/// Why a worker process could not be started.
#[derive(Debug, thiserror::Error)]
pub(super) enum LaunchError {
    #[error("the job spec is invalid: {0}")]
    Spec(#[from] SpecErrors),
    #[error("{}", error_text(.0))]
    Inputs(anyhow::Error),
    #[error(transparent)]
    Files(#[from] convoy_files::FileError),
    #[error("cannot open the worker's log in {folder}: {source}")]
    Log { folder: PathBuf, source: io::Error },
    #[error(transparent)]
    Missing(#[from] SiblingError),
    #[error(transparent)]
    Check(#[from] CheckFailure),
    #[error("{0}; use --worker-binary to choose another worker binary")]
    Spawn(#[from] SpawnError),
    #[error(transparent)]
    NoGpu(#[from] GpuLeaseError),
    #[error("cannot prepare the worker's sandbox: {}", error_text(.0))]
    Sandbox(anyhow::Error),
    #[error("{}", error_text(.0))]
    Supervisor(anyhow::Error),
    #[error("cannot install the job's packages: {}", error_text(.0))]
    Packages(anyhow::Error),
    #[error(
        "no Python was found for the environment {0:?} on this node; an admin must correct \
         [environments] in the agent's configuration"
    )]
    NoEnvironment(String),
    #[error("the worker was stopped during startup")]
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
    /// Set if the job runs a user's command, in which case `child` is that command's supervisor.
    pub(super) supervised: Option<SupervisedCommand>,
    /// Keeps the job's inputs from being evicted while the process runs.
    _inputs: Arc<StagedInputs>,
    _python: JobPython,
    _admission: Admission,
}

/// What a worker has been given before its process starts.
struct Resources {
    staged: Arc<StagedInputs>,
    folders: JobFolders,
    python: JobPython,
    gpu: Option<GpuLease>,
    admission: Admission,
}

/// Builds the exit report of a worker that never started, with any log lines that explain why.
pub(super) fn launch_failure_report(worker: &WorkerRef, error: LaunchError) -> ExitReport {
    let description = format!("could not be started: {error}");
    let mut report = ExitReport::not_started(worker.clone(), description);
    if error.is_disk_error() {
        report.cause = ExitCause::DiskUnusable;
    }
    if let LaunchError::Packages(error) = &error
        && let Some(failure) = error.downcast_ref::<UvFailure>()
    {
        report.last_lines.clone_from(&failure.last_lines);
        if failure.is_over_limit {
            report.cause = ExitCause::OverLimit;
        }
    }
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

/// Acquires the worker's resources and spawns its process. Dropping the future leaves no process
/// behind.
pub(super) async fn launch(
    context: &WorkerContext,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
    may_use_whole_node: bool,
) -> Result<RunningWorker, LaunchError> {
    let sandboxes = context.sandboxes_for(assignment);
    let resources = acquire(context, inputs, assignment, may_use_whole_node).await?;
    let worker = &assignment.worker;
    let folders = &resources.folders;
    let Program {
        mut command,
        supervised,
    } = Program::new(context, inputs, assignment, &resources).await?;
    let limits = (context.limits).for_worker(folders.spec.slots_per_worker());
    if sandboxes.is_some() || context.limits.cgroups.is_some() {
        command.env(PROCESS_LIMIT_VARIABLE, limits.processes.to_string());
    }
    // `outputs` collects the folders that the worker writes to. Their disks are monitored below.
    let (mut outputs, mut sandbox) = (folders.outputs(&worker.job), None);
    if let Some(sandboxes) = sandboxes {
        let host = separate_nccl_host(worker, &resources);
        command.envs(host.as_ref().map(|host| (NCCL_HOST, host)));
        let needs = WorkerNeeds {
            assignment,
            command: &command,
            python: resources.python.installation.as_ref(),
            packages: resources.python.package_folders(),
            inputs: readable_inputs(assignment, &resources),
            outputs: &outputs,
            data: folders.spec.data_locations(),
            gpus: &device_files(context, &resources),
            can_open_peers: resources.admission.has_all_gpus || host.is_some(),
            limits,
        };
        let prepared = sandboxes.prepare(context, &needs);
        let (process, launcher) = prepared.map_err(LaunchError::Sandbox)?;
        outputs.extend(process.temporary_folders());
        // From here on, `command` starts the sandbox's launcher, which then runs the worker.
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
    join_cgroup(&child, cgroup.as_ref(), worker);
    Ok(RunningWorker {
        child,
        log,
        exited,
        gpu: resources.gpu,
        sandbox,
        cgroup,
        disks,
        supervised,
        _inputs: resources.staged,
        _python: resources.python,
        _admission: resources.admission,
    })
}

/// The processes of a multi-GPU command share one sandbox, so they can access each other's GPUs,
/// but not those of the job's other workers. NCCL tries such access only within a host, so each of
/// these sandboxes gets a host name of its own.
fn separate_nccl_host(worker: &WorkerRef, resources: &Resources) -> Option<String> {
    let spec = &resources.folders.spec;
    let is_group = spec.command.is_some() && spec.slots_per_worker() > 1;
    let has_only_own_gpus = resources.gpu.is_some() && !resources.admission.has_all_gpus;
    (is_group && has_only_own_gpus).then(|| format!("{}-{}", worker.job, worker.worker))
}

fn join_cgroup(child: &Child, cgroup: Option<&WorkerCgroup>, worker: &WorkerRef) {
    if let Some(Err(error)) = cgroup.map(|cgroup| cgroup.add(child.pid())) {
        tracing::warn!(%worker, %error, "stopping a worker because it cannot be added to its cgroup");
        child.begin_stop(std::time::Duration::ZERO);
    }
}

/// The job's files that a sandboxed worker may read.
fn readable_inputs(assignment: &Assignment, resources: &Resources) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(resources.staged.paths());
    paths.push(resources.folders.spec_file());
    // An admin's script runs in its original folder, so that folder must be readable too.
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

/// Creates the monitor that detects a worker filling up a disk. An admin's worker that has the node
/// to itself is not monitored: it may use the whole disk, and waits if the disk is full.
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
    let mut monitor = run_on_thread(move || DiskMonitor::new(&folders)).await;
    let (job, token) = (&assignment.worker.job, assignment.owner.token);
    context.disk_histories.attach(&mut monitor, job, token);
    monitor
}

/// Stages the job's inputs, and acquires the worker's folders, Python and GPUs.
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
    // Point the spec at this node's copies of the inputs.
    staged.apply(&mut spec);
    let folders = context.folders.claim_async(job, owner, spec).await?;
    convoy_files::ensure_folder(&folders.work)?;
    convoy_files::ensure_folder(&folders.logs)?;
    let python = JobPython::prepare(context, inputs, assignment, &folders, &staged).await?;
    let is_sandboxed = context.sandboxes_for(assignment).is_some();
    let is_member = is_sandboxed && assignment.is_confined;
    // A sandbox normally exposes only the worker's own GPUs. A non-admin job that has the whole
    // node asks for all of them, so that its workers can use direct GPU-to-GPU transfers.
    let wants_all = may_use_whole_node && is_member && context.gpus.count() > 0;
    let admission = context
        .peer_access
        .admit(worker, owner.token, wants_all)
        .await;
    let gpu_count = folders.spec.slots_per_worker();
    let gpu = context.gpus.lease(assignment.slot, gpu_count)?;
    if let Some(lease) = &gpu {
        // The flag says whether the worker lacks access to the GPUs of its peers.
        lease.set_holder(worker, is_sandboxed && !admission.has_all_gpus);
    }
    Ok(Resources {
        staged,
        folders,
        python,
        gpu,
        admission,
    })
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
