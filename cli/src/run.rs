//! `convoy run`: a coordinator, an agent and its workers on this machine, from the first check to the last process gone.
//!
//! The coordinator keeps its log below the job's folder until the job is finished or cancelled. If the process ends before that, or the job failed after it began to
//! train, the log stays, and `--resume` opens it again, with the same version of Convoy. A finished run leaves a summary in its place ([`finished`]). An interrupted run drains its
//! only node first, so that all workers save the state and leave.
//!
//! Under `srun` or with `--nnodes`, this machine is one node of several ([`spread`]).

mod agent;
mod closing;
mod conduct;
mod ending;
mod finished;
mod follow;
mod job_number;
mod leftover;
mod log_tail;
mod origin;
mod preflight;
mod same_data;
mod spread;
mod workers_at;

pub(crate) use agent::{AgentCommand, AgentPeers, LocalAgent, VISIBLE_GPUS};
pub(crate) use closing::conclude;
pub(crate) use finished::best_step;
pub(crate) use follow::Run;
pub(crate) use job_number::running;
pub(crate) use same_data::hash_local_data;
pub(crate) use workers_at::WorkersAt;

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

use self::conduct::NeverBegan;
use self::preflight::Checked;
use crate::allocation::{Launch, LaunchFlags, Step};
use crate::arguments::RunArguments;
use crate::checks::{self, Finding, Severity};

/// Where the coordinator of a run logs to; its agent and workers log beside their job.
const COORDINATOR_LOG: &str = "coordinator.log";

enum Mode {
    Machine { workers: u32 },
    Allocation(Box<Launch>),
}

/// Runs the job to its end, whatever that is.
pub(crate) fn run(arguments: &RunArguments) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let summary = arguments.summary.as_deref();
    let mode = mode(arguments)?;
    let is_secondary = matches!(&mode, Mode::Allocation(launch) if launch.is_secondary_task());
    if let Some(file) = summary.filter(|_| !is_secondary) {
        result_file::check("--summary", file)?;
        summary::remove_stale_summary(file)?;
    }
    let finished = if arguments.resume_or_start {
        finished::newest(arguments)
    } else if matches!(mode, Mode::Allocation(_)) {
        Ok(finished::before_requeue(arguments))
    } else {
        Ok(None)
    };
    let prepared = match (finished, mode) {
        (Ok(Some(_)), _) if is_secondary => return Ok(ExitCode::SUCCESS),
        (Ok(Some(finished)), _) => return closing::repeat(&finished, summary),
        (Ok(None), Mode::Machine { workers }) => prepare(arguments, workers),
        (Err(error), Mode::Machine { .. }) => Err(error),
        (checked, Mode::Allocation(launch)) => {
            let node = spread::run(arguments, *launch, checked.map(drop), started);
            return runtime()?.block_on(node);
        }
    };
    let (mut checked, runtime) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => {
            closing::refuse(&error, summary, started.elapsed());
            return Err(error);
        }
    };
    let mut screen = Screen::new(arguments.plain, checked.setup.folder.clone(), started);
    for line in preflight::summary(&checked) {
        screen.print_line(&line);
    }
    let mut ending = runtime.block_on(conduct::conduct(&checked, &mut screen, started));
    if let Err(error) = &ending
        && error.is::<NeverBegan>()
        && checked.may_start
    {
        let job = checked.job();
        screen.print_line(&format!(
            "the run of job {job} ended before it began to train: starts over"
        ));
        ending = checked
            .begin_anew()
            .and_then(|()| runtime.block_on(conduct::conduct(&checked, &mut screen, started)));
    }
    screen.close();
    closing::close(&checked, ending, summary, started.elapsed())
}

/// All that can be wrong before there is a coordinator.
fn prepare(arguments: &RunArguments, workers: u32) -> anyhow::Result<(Checked, Runtime)> {
    require_locks(arguments)?;
    let checked = preflight::check(arguments, workers)?;
    let slots = workers * checked.setup.spec.training.gpus_per_worker();
    let bytes = memory_limit_bytes() / u64::from(slots);
    let mut findings = checks::node(&checked.setup.work_dir, arguments.gpus);
    findings.extend(checks::slot(cpus_per_slot(slots), bytes, arguments.gpus));
    findings.iter().for_each(Finding::warn);
    convoy_telemetry::init(
        &LogTarget::File(checked.setup.work_dir.join(COORDINATOR_LOG)),
        convoy_coordinator::LOG_FILTER,
    )?;
    Ok((checked, runtime()?))
}

/// No coordinator starts without its lock, so this is checked before the data are read.
fn require_locks(arguments: &RunArguments) -> anyhow::Result<()> {
    match checks::locks(&arguments.work_dir).filter(|locks| locks.severity == Severity::Problem) {
        Some(Finding { found, hint, .. }) => anyhow::bail!("{found}; {hint}"),
        None => Ok(()),
    }
}

/// The coordinator has a thread of its own.
fn runtime() -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_all()
        .build()
        .context("cannot start the runtime")
}

/// What is wrong with the spec is reported later.
fn slots_per_worker(arguments: &RunArguments) -> u32 {
    let spec = arguments.spec.read(&arguments.place());
    spec.map_or(1, |spec| spec.training.gpus_per_worker())
}

fn mode(arguments: &RunArguments) -> anyhow::Result<Mode> {
    let flags = LaunchFlags {
        rendezvous: &arguments.rendezvous,
        gpus: arguments.gpus,
        cluster_key: arguments.cluster_key.as_deref(),
        insecure: arguments.insecure,
        port: arguments.listen.port(),
        work_dir: &arguments.work_dir,
    };
    let Some(workers) = arguments.workers else {
        let launch = Launch::detect(&flags)?.ok_or_else(|| {
            UsageError("add --workers N to train on this machine; on several, start this command with srun, or add --nnodes".to_owned())
        })?;
        return Ok(Mode::Allocation(Box::new(launch)));
    };
    if let Some(step) = Step::from_env().filter(|step| step.task == 0 && step.tasks > 1) {
        eprint_line(format_args!(
            "warning: with --workers, each of the {} tasks trains a job of its own; leave it out for one job on all",
            step.tasks
        ));
    }
    Ok(match origin::resumes_allocation(arguments) {
        true => Mode::Allocation(Box::new(Launch::alone(
            &flags,
            workers * slots_per_worker(arguments),
        )?)),
        false => Mode::Machine { workers },
    })
}
