//! `convoy run`: a coordinator, an agent and its workers on this machine, from the first check to the last process gone.
//!
//! The coordinator keeps its log below the job's folder until the job is finished or cancelled. If the process ends before that, or the job failed after it began to
//! train, the log stays, and `--resume` opens it again, with the same version of Convoy. A finished run leaves a summary in its place ([`finished`]). An interrupted run drains its
//! only node first, so that all workers save the state and leave.

mod agent;
mod closing;
mod conduct;
mod finished;
mod follow;
mod job_number;
mod leftover;
mod log_tail;
mod preflight;

pub(crate) use closing::conclude;
pub(crate) use finished::best_step;
pub(crate) use follow::{Run, WorkersAt};

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use convoy_cli::display::Screen;
use convoy_cli::{result_file, summary};
use convoy_telemetry::LogTarget;
use tokio::runtime::Runtime;

use self::conduct::NeverBegan;
use self::preflight::Checked;
use crate::arguments::RunArguments;

/// Where the coordinator of a run logs to; its agent and workers log beside their job.
const COORDINATOR_LOG: &str = "coordinator.log";

/// Runs the job to its end, whatever that is.
pub(crate) fn run(arguments: &RunArguments) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let summary = arguments.summary.as_deref();
    if let Some(file) = summary {
        result_file::check("--summary", file)?;
        summary::forget(file)?;
    }
    let finished = if arguments.resume_or_start {
        finished::newest(arguments)
    } else {
        Ok(None)
    };
    let prepared = match finished {
        Ok(Some(finished)) => return closing::repeat(&finished, summary),
        Ok(None) => prepare(arguments),
        Err(error) => Err(error),
    };
    let (mut checked, runtime) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => {
            closing::refuse(&error, summary, started.elapsed());
            return Err(error);
        }
    };
    let mut screen = Screen::new(arguments.plain, checked.folder.clone(), started);
    for line in preflight::summary(&checked) {
        screen.say(&line);
    }
    let mut ending = runtime.block_on(conduct::conduct(&checked, &mut screen, started));
    if let Err(error) = &ending
        && error.is::<NeverBegan>()
        && checked.may_start
    {
        let job = checked.job();
        screen.say(&format!(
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
fn prepare(arguments: &RunArguments) -> anyhow::Result<(Checked, Runtime)> {
    let checked = preflight::check(arguments)?;
    convoy_telemetry::init(
        &LogTarget::File(checked.work_dir.join(COORDINATOR_LOG)),
        convoy_coordinator::LOG_FILTER,
    )?;
    // The coordinator has a thread of its own.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    Ok((checked, runtime))
}
