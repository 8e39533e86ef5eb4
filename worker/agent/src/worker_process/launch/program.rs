//! Builds the command line and environment of a worker. The program depends on the job: the worker
//! binary for a built-in or exported model, Python for a user's training script, or the agent's
//! supervisor for an arbitrary command.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};

use convoy_access::TOKEN_VARIABLE;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::ClusterEpoch;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::JobSpec;
use convoy_data::MEMORY_VARIABLE;
use convoy_process::python::python_worker_command;
use convoy_process::{Environment, SLOT_CPUS_VARIABLE, job_environment};
use convoy_session::OUTPUT_VARIABLE;
use convoy_session::agent::Assignment;

use super::{JobResources, LaunchError, Resources};
use crate::commands::SupervisedCommand;
use crate::environment::network_environment;
use crate::gpus::GpuLease;
use crate::inputs::Inputs;
use crate::preflight::{Check, GPU_FLAG};
use crate::worker_process::{DataPlane, WorkerContext};

/// Timeouts and aborts need NCCL's calls not to block, but this variable overrides what a worker
/// asks for. NCCL ignores values other than 0 and 1, and its configuration files can't replace one.
/// 0 would break a script's own communicators, which expect to block.
const NCCL_BLOCKING_AS_REQUESTED: (&str, &str) = ("NCCL_COMM_BLOCKING", "-1");

/// Makes libtorch detach CUPTI, NVIDIA's tracing library, after a profile. Otherwise it slows every
/// later call of CUDA. A script's worker decides this itself, by its version of CUDA.
const TEARDOWN_CUPTI: &str = "TEARDOWN_CUPTI";

/// The command that starts the worker. If the worker needs a sandbox, the caller wraps it in one.
pub(super) struct Program {
    pub(super) command: Command,
    pub(super) supervised: Option<SupervisedCommand>,
}

impl Program {
    pub(super) async fn new(
        context: &WorkerContext,
        inputs: &Inputs,
        assignment: &Assignment,
        resources: &Resources,
    ) -> Result<Self, LaunchError> {
        match resources.job.folders.spec.kind() {
            JobKind::Training => Ok(Self {
                command: worker_command(context, assignment, resources).await?,
                supervised: None,
            }),
            JobKind::Command(_) => {
                let program = Self::for_command(context, inputs, assignment, resources);
                program.await.map_err(LaunchError::Supervisor)
            }
        }
    }

    /// Builds the command that starts a supervisor. The job's variables reach the user's command
    /// through the spec file, which the supervisor reads.
    async fn for_command(
        context: &WorkerContext,
        inputs: &Inputs,
        assignment: &Assignment,
        Resources { job, gpu, .. }: &Resources,
    ) -> anyhow::Result<Self> {
        let JobResources {
            staged,
            folders,
            python,
        } = &**job;
        let mut spec = folders.spec.clone();
        spec.env.extend(python.variables(&folders.spec));
        crate::spec_file::write(&folders.spec_file(), &spec.to_json()?)?;
        let code = staged
            .code
            .as_ref()
            .ok_or_else(|| Diagnostic::bug("the job's code was not copied to this node"))?;
        let executable = python.executable.clone();
        let supervised =
            SupervisedCommand::prepare(context, inputs, assignment, folders, code, executable)
                .await?;
        Ok(Self {
            command: supervised.command(&context.data_plane, gpu.as_ref())?,
            supervised: Some(supervised),
        })
    }
}

/// Checks the worker's program, writes its spec file, and returns its command.
async fn worker_command(
    context: &WorkerContext,
    assignment: &Assignment,
    Resources { job, gpu, .. }: &Resources,
) -> Result<Command, LaunchError> {
    let (folders, on_gpu) = (&job.folders, gpu.is_some());
    let mut environment = environment(&folders.spec, on_gpu, &context.data_plane);
    environment.extend(gpu.iter().flat_map(GpuLease::environment));
    // Scripts skip the preflight check, because importing torch takes seconds.
    let mut command = if let Some(command) = script_command(assignment, job)? {
        command
    } else {
        let program = context.worker_program()?;
        let check = Check {
            program: &program,
            job_env: &folders.spec.env,
            environment: &environment,
            on_gpu,
            folder: &folders.logs,
        };
        context.preflight.ensure(&context.spawner, check).await?;
        crate::preflight::worker_command(&program)?
    };
    crate::spec_file::write(&folders.spec_file(), &folders.spec.to_json()?)?;
    command
        .stdin(Stdio::null())
        .args(arguments(context, assignment, &folders.spec_file()))
        .args(on_gpu.then_some(GPU_FLAG))
        .envs(environment)
        .env(TOKEN_VARIABLE, &assignment.token);
    add_job_variables(&mut command, context, job, on_gpu);
    Ok(command)
}

/// Like a script's [`worker_command`], without all that belongs to one worker.
pub(super) fn standby_command(
    context: &WorkerContext,
    assignment: &Assignment,
    job: &JobResources,
    on_gpu: bool,
    only_imports: bool,
) -> Result<Option<Command>, LaunchError> {
    let Some(mut command) = script_command(assignment, job)? else {
        return Ok(None);
    };
    command
        .args(["stand-by", "--spec-file"])
        .arg(job.folders.spec_file())
        .args(only_imports.then_some("--only-imports"))
        .envs(environment(&job.folders.spec, on_gpu, &context.data_plane))
        .envs(on_gpu.then_some(("CUDA_VISIBLE_DEVICES", "")));
    add_job_variables(&mut command, context, job, on_gpu);
    Ok(Some(command))
}

/// `None` unless the job runs a script.
fn script_command(
    assignment: &Assignment,
    job: &JobResources,
) -> Result<Option<Command>, LaunchError> {
    // Commands don't get here, so a working folder means that the job runs a script.
    let (Some(folder), Some(executable)) = (&job.staged.working_dir, &job.python.executable) else {
        return Ok(None);
    };
    let mut command = python_worker_command(executable)?;
    let checkpoints = &job.folders.spec.checkpoints.folder;
    let output = checkpoints.join(assignment.worker.job.as_str());
    command.current_dir(folder).env(OUTPUT_VARIABLE, output);
    Ok(Some(command))
}

fn add_job_variables(
    command: &mut Command,
    context: &WorkerContext,
    job: &JobResources,
    on_gpu: bool,
) {
    command
        .envs(job.python.variables(&job.folders.spec))
        .envs(job.staged.environment.iter().cloned())
        .envs(on_gpu.then_some(NCCL_BLOCKING_AS_REQUESTED))
        .env(MEMORY_VARIABLE, context.memory_share_bytes.to_string())
        .env(SLOT_CPUS_VARIABLE, context.cpus_per_slot.to_string());
}

pub(super) fn arguments(
    context: &WorkerContext,
    assignment: &Assignment,
    spec_file: &Path,
) -> Vec<OsString> {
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
            // The relay, a proxy for chaos tests, listens on the worker's behalf, so the worker
            // needs no listen address or ports.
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

/// The variables that the worker gets in addition to the agent's and those of its GPUs.
fn environment(spec: &JobSpec, on_gpu: bool, plane: &DataPlane) -> Environment {
    let threads = spec.training.threads_per_worker;
    let mut environment = network_environment(plane, on_gpu);
    if on_gpu && spec.python.is_none() {
        environment.insert(TEARDOWN_CUPTI.to_owned(), "1".to_owned());
    }
    environment.extend(job_environment(&spec.env, threads, on_gpu));
    environment
}
