//! `convoy run`: runs one job with a coordinator, an agent and workers on this machine.
//!
//! The coordinator keeps its log in the job's folder until the job is finished or cancelled. If the
//! process exits earlier, or the job fails after training started, the log stays and `--resume`
//! reopens it (with the same Convoy version). A finished run replaces the log with a summary
//! ([`finished`]). An interrupted run first drains its node, so that the workers save their state.
//!
//! Under `srun` or with `--nnodes`, this machine is one node of an *allocation* ([`multi_node`]).

mod agent;
mod data_digest;
mod finished;
mod follow;
mod job_number;
mod leftover;
mod log_tail;
mod multi_node;
mod origin;
mod preflight;
mod report;
mod run_result;
mod single_node;
mod worker_host;

pub(crate) use agent::{AgentCommand, AgentPeers, LocalAgent, VISIBLE_GPUS};
pub(crate) use data_digest::hash_local_data;
pub(crate) use finished::best_step;
pub(crate) use follow::JobFollower;
pub(crate) use job_number::find_running;
pub(crate) use report::report_result;
pub(crate) use worker_host::WorkerHost;

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use convoy_cli::display::Screen;
use convoy_cli::failure::UsageError;
use convoy_cli::{result_file, summary};
use convoy_output::eprint_line;
use convoy_process::{cpus_per_slot, memory_limit_bytes};
use convoy_telemetry::LogTarget;
use tokio::runtime::Runtime;

use self::preflight::PreparedRun;
use self::single_node::NeverStartedError;
use crate::allocation::{LaunchConfig, LaunchFlags, SlurmStep};
use crate::arguments::RunArguments;
use crate::checks::{self, Finding, Severity};

/// The coordinator's log file in the work folder. The agent and workers log to the job's folder.
const COORDINATOR_LOG: &str = "coordinator.log";

enum Mode {
    SingleNode { workers: u32 },
    Allocation(Box<LaunchConfig>),
}

/// Runs the job until it finishes, fails or is interrupted.
pub(crate) fn run(arguments: &RunArguments) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let summary = arguments.summary.as_deref();
    let mode = select_mode(arguments)?;
    let is_secondary = matches!(&mode, Mode::Allocation(launch) if launch.is_secondary_task());
    if let Some(file) = summary.filter(|_| !is_secondary) {
        result_file::check("--summary", file)?;
        summary::remove_stale_summary(file)?;
    }
    let finished = if arguments.resume_or_start {
        finished::newest_summary(arguments)
    } else if matches!(mode, Mode::Allocation(_)) {
        Ok(finished::summary_before_requeue(arguments))
    } else {
        Ok(None)
    };
    let preparation = match (finished, mode) {
        (Ok(Some(_)), _) if is_secondary => return Ok(ExitCode::SUCCESS),
        (Ok(Some(finished)), _) => return report::already_finished(&finished, summary),
        (Ok(None), Mode::SingleNode { workers }) => prepare(arguments, workers),
        (Err(error), Mode::SingleNode { .. }) => Err(error),
        (prepared, Mode::Allocation(launch)) => {
            let node = multi_node::run(arguments, *launch, prepared.map(drop), started);
            return build_runtime()?.block_on(node);
        }
    };
    let (mut prepared, runtime) = match preparation {
        Ok(preparation) => preparation,
        Err(error) => {
            report::write_startup_failure(&error, summary, started.elapsed());
            return Err(error);
        }
    };
    let mut screen = Screen::new(arguments.plain, prepared.setup.folder.clone(), started);
    for line in preflight::summary(&prepared) {
        screen.print_line(&line);
    }
    let mut result = runtime.block_on(single_node::run_job(&prepared, &mut screen, started));
    if let Err(error) = &result
        && error.is::<NeverStartedError>()
        && prepared.may_start_over
    {
        let job = prepared.job();
        screen.print_line(&format!(
            "the run of job {job} ended before it began to train: starts over"
        ));
        result = prepared
            .start_over()
            .and_then(|()| runtime.block_on(single_node::run_job(&prepared, &mut screen, started)));
    }
    screen.close();
    report::finish(&prepared, result, summary, started.elapsed())
}

/// Runs all checks that need no coordinator, and initializes logging.
fn prepare(arguments: &RunArguments, workers: u32) -> anyhow::Result<(PreparedRun, Runtime)> {
    require_locks(arguments)?;
    let prepared = preflight::check(arguments, workers)?;
    let slots = workers * prepared.setup.spec.training.gpus_per_worker();
    let bytes = memory_limit_bytes() / u64::from(slots);
    let mut findings = checks::node(&prepared.setup.work_dir, arguments.gpus);
    findings.extend(checks::slot(cpus_per_slot(slots), bytes, arguments.gpus));
    findings.iter().for_each(Finding::warn);
    convoy_telemetry::init(
        &LogTarget::File(prepared.setup.work_dir.join(COORDINATOR_LOG)),
        convoy_coordinator::LOG_FILTER,
    )?;
    Ok((prepared, build_runtime()?))
}

/// A coordinator needs file locks, so check for them before spending time on the data.
fn require_locks(arguments: &RunArguments) -> anyhow::Result<()> {
    match checks::locks(&arguments.work_dir).filter(|locks| locks.severity == Severity::Problem) {
        Some(Finding { message, hint, .. }) => anyhow::bail!("{message}; {hint}"),
        None => Ok(()),
    }
}

/// One thread suffices, since the coordinator runs on its own.
fn build_runtime() -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_all()
        .build()
        .context("cannot start the runtime")
}

/// Returns 1 for an invalid spec; the error is reported later.
fn slots_per_worker(arguments: &RunArguments) -> u32 {
    let spec = arguments.spec.read(&arguments.job_location());
    spec.map_or(1, |spec| spec.training.gpus_per_worker())
}

fn select_mode(arguments: &RunArguments) -> anyhow::Result<Mode> {
    let flags = LaunchFlags {
        rendezvous: &arguments.rendezvous,
        gpus: arguments.gpus,
        cluster_key: arguments.cluster_key.as_deref(),
        insecure: arguments.insecure,
        port: arguments.listen.port(),
        work_dir: &arguments.work_dir,
    };
    let Some(workers) = arguments.workers else {
        let launch = LaunchConfig::detect(&flags)?.ok_or_else(|| {
            UsageError("add --workers N to train on this machine; on several, start this command with srun, or add --nnodes".to_owned())
        })?;
        return Ok(Mode::Allocation(Box::new(launch)));
    };
    if let Some(step) = SlurmStep::from_env().filter(|step| step.task == 0 && step.tasks > 1) {
        eprint_line(format_args!(
            "warning: with --workers, each of the {} tasks trains a job of its own; leave it out for one job on all",
            step.tasks
        ));
    }
    Ok(match origin::resumes_allocation(arguments) {
        true => Mode::Allocation(Box::new(LaunchConfig::single_node(
            &flags,
            workers * slots_per_worker(arguments),
        )?)),
        false => Mode::SingleNode { workers },
    })
}
