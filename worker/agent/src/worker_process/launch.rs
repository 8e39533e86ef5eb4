//! Starts a worker's process: copies the job's inputs to this node (*staging*), claims the worker's
//! folders and GPUs, and puts the process into its cgroup and sandbox.

mod disk_errors;
mod errors;
mod program;
mod python;
mod standby;

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use convoy_client::inputs::run_on_thread;
use convoy_common::ids::WorkerRef;
use convoy_process::{Child, PROCESS_LIMIT_VARIABLE};
use convoy_session::agent::Assignment;
use tokio::net::UnixStream;
use tokio::sync::oneshot;

use super::WorkerContext;
use super::standbys::StandbyKeeper;
use crate::commands::SupervisedCommand;
use crate::folders::JobFolders;
use crate::gpus::{Admission, GpuLease, NCCL_HOST};
use crate::inputs::{Inputs, StagedInputs};
use crate::limits::{DiskMonitor, WorkerCgroup, WorkerLimits};
use crate::log_file::LogFile;
use crate::sandbox::{SandboxProcess, WorkerNeeds};
use errors::log_error;
pub(super) use errors::{LaunchError, launch_failure_report};
use program::Program;
use python::JobPython;
pub(super) use standby::{Standby, StandbyPlan};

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
    /// Set for a script, which asks for a standby through it.
    pub(super) socket: Option<UnixStream>,
    /// Keeps the job's inputs from being evicted while the process runs.
    job: Arc<JobResources>,
    _admission: Option<Admission>,
}

/// What all workers of a job on this node have in common.
struct JobResources {
    staged: Arc<StagedInputs>,
    folders: JobFolders,
    python: JobPython,
}

/// What a worker has been given before its process starts. A standby has only `job`.
struct Resources {
    job: Arc<JobResources>,
    gpu: Option<GpuLease>,
    admission: Option<Admission>,
}

impl Resources {
    fn has_all_gpus(&self) -> bool {
        let admission = self.admission.as_ref();
        admission.is_some_and(|admission| admission.has_all_gpus)
    }
}

/// A process that is ready to start, in its sandbox if it needs one.
struct Prepared {
    command: Command,
    supervised: Option<SupervisedCommand>,
    sandbox: Option<SandboxProcess>,
    socket: Option<UnixStream>,
    limits: WorkerLimits,
}

/// Acquires the worker's resources, and activates the job's standby or spawns a process. Dropping
/// the future leaves no process behind.
pub(super) async fn launch(
    context: &WorkerContext,
    inputs: &Arc<Inputs>,
    assignment: &Assignment,
    may_use_whole_node: bool,
    keeper: &StandbyKeeper,
) -> Result<RunningWorker, LaunchError> {
    let resources = acquire(context, inputs, assignment, may_use_whole_node).await?;
    let program = Program::new(context, inputs, assignment, &resources).await?;
    if let Some(mut standby) = keeper.take().await {
        if standby.suits(&resources) && standby.rename_log(&assignment.worker).is_ok() {
            return Ok(standby.activate(context, assignment, resources).await);
        }
        standby.dismiss(context).await;
    }
    let prepared = prepare(context, assignment, &resources, program)?;
    let sandbox = prepared.sandbox.as_ref();
    let disks = monitor_disks(context, assignment, &resources.job.folders, sandbox).await;

    // No `await` below this line, so that a cancelled launch can't leak a process.
    let worker = &assignment.worker;
    let cgroups = context.limits.cgroups.as_ref();
    let cgroup = cgroups
        .map(|cgroups| cgroups.create(worker, prepared.limits))
        .transpose()?;
    let logs = &resources.job.folders.logs;
    let log = LogFile::open(logs, worker).map_err(log_error(logs))?;
    let mut running = spawn(context, prepared, resources, cgroup, log)?;
    running.disks = disks;
    Ok(running)
}

fn prepare(
    context: &WorkerContext,
    assignment: &Assignment,
    resources: &Resources,
    program: Program,
) -> Result<Prepared, LaunchError> {
    let Program {
        mut command,
        supervised,
    } = program;
    let JobResources {
        folders, python, ..
    } = &*resources.job;
    let sandboxes = context.sandboxes_for(assignment);
    let limits = (context.limits).for_worker(folders.spec.slots_per_worker());
    if sandboxes.is_some() || context.limits.cgroups.is_some() {
        command.env(PROCESS_LIMIT_VARIABLE, limits.processes.to_string());
    }
    let has_socket = supervised.is_none() && folders.spec.python.is_some();
    let mut sandbox = None;
    if let Some(sandboxes) = sandboxes {
        let host = separate_nccl_host(&assignment.worker, resources);
        command.envs(host.as_ref().map(|host| (NCCL_HOST, host)));
        let needs = WorkerNeeds {
            assignment,
            command: &command,
            python: python.installation.as_ref(),
            packages: python.package_folders(),
            inputs: readable_inputs(assignment, &resources.job),
            outputs: &folders.outputs(&assignment.worker.job),
            data: folders.spec.data_locations(),
            gpus: &device_files(context, resources),
            can_open_peers: resources.has_all_gpus() || host.is_some(),
            has_socket,
            limits,
        };
        let prepared = sandboxes.prepare(context, &needs);
        let (process, launcher) = prepared.map_err(LaunchError::Sandbox)?;
        // From here on, `command` starts the sandbox's launcher, which then runs the worker.
        (command, sandbox) = (launcher, Some(process));
    }
    let socket = has_socket.then(|| connect(&mut command, sandbox.as_ref()));
    Ok(Prepared {
        socket: socket.transpose().map_err(LaunchError::Socket)?,
        command,
        supervised,
        sandbox,
        limits,
    })
}

/// Returns a socket whose other end is the worker's standard input.
fn connect(command: &mut Command, sandbox: Option<&SandboxProcess>) -> io::Result<UnixStream> {
    if let Some(sandbox) = sandbox {
        return sandbox.worker_socket();
    }
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    command.stdin(OwnedFd::from(theirs));
    ours.set_nonblocking(true)?;
    UnixStream::from_std(ours)
}

fn spawn(
    context: &WorkerContext,
    prepared: Prepared,
    resources: Resources,
    cgroup: Option<WorkerCgroup>,
    log: LogFile,
) -> Result<RunningWorker, LaunchError> {
    let mut command = prepared.command;
    let writer = || log.writer().map_err(log_error(&resources.job.folders.logs));
    command.stdout(writer()?).stderr(writer()?);
    let (sender, exited) = oneshot::channel();
    let child = context.spawner.spawn_with_input(command, move |_| {
        // The receiver is gone only if a standby has been dismissed.
        let _ = sender.send(());
    })?;
    join_cgroup(&child, cgroup.as_ref());
    Ok(RunningWorker {
        child,
        log,
        exited,
        gpu: resources.gpu,
        sandbox: prepared.sandbox,
        cgroup,
        disks: DiskMonitor::default(),
        supervised: prepared.supervised,
        socket: prepared.socket,
        job: resources.job,
        _admission: resources.admission,
    })
}

/// The processes of a multi-GPU command share one sandbox, so they can access each other's GPUs,
/// but not those of the job's other workers. NCCL tries such access only within a host, so each of
/// these sandboxes gets a host name of its own.
fn separate_nccl_host(worker: &WorkerRef, resources: &Resources) -> Option<String> {
    let spec = &resources.job.folders.spec;
    let is_group = spec.command.is_some() && spec.slots_per_worker() > 1;
    let has_only_own_gpus = resources.gpu.is_some() && !resources.has_all_gpus();
    (is_group && has_only_own_gpus).then(|| format!("{}-{}", worker.job, worker.worker))
}

fn join_cgroup(child: &Child, cgroup: Option<&WorkerCgroup>) {
    if let Some(Err(error)) = cgroup.map(|cgroup| cgroup.add(child.pid())) {
        tracing::warn!(pid = child.pid(), %error, "stopping a worker because it cannot be added to its cgroup");
        child.begin_stop(std::time::Duration::ZERO);
    }
}

/// The job's files that a sandboxed worker may read.
fn readable_inputs(assignment: &Assignment, job: &JobResources) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(job.staged.paths());
    paths.push(job.folders.spec_file());
    // An admin's script runs in its original folder, so that folder must be readable too.
    if !assignment.is_confined {
        paths.extend(job.staged.working_dir.clone());
    }
    paths
}

fn device_files(context: &WorkerContext, resources: &Resources) -> Vec<PathBuf> {
    match &resources.gpu {
        Some(_) if resources.has_all_gpus() => context.gpus.device_files(),
        Some(lease) => lease.device_files.clone(),
        None => Vec::new(),
    }
}

/// Creates the monitor that detects a worker filling up a disk. An admin's worker that has the node
/// to itself is not monitored: it may use the whole disk, and waits if the disk is full.
async fn monitor_disks(
    context: &WorkerContext,
    assignment: &Assignment,
    folders: &JobFolders,
    sandbox: Option<&SandboxProcess>,
) -> DiskMonitor {
    let has_all_slots = folders.spec.slots_per_worker() >= context.limits.slots;
    let is_alone = context.folders.is_under_convoy_run || has_all_slots;
    if is_alone && !assignment.is_confined {
        return DiskMonitor::default();
    }
    let mut written = folders.outputs(&assignment.worker.job);
    written.extend(
        sandbox
            .into_iter()
            .flat_map(SandboxProcess::temporary_folders),
    );
    written.push(folders.logs.clone());
    let mut monitor = run_on_thread(move || DiskMonitor::new(&written)).await;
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
    let job = JobResources {
        staged,
        folders,
        python,
    };
    Ok(Resources {
        job: Arc::new(job),
        gpu,
        admission: Some(admission),
    })
}
