//! `convoy pause` and `convoy resume`: stop a job after saving its state, and continue it later.

use std::process::ExitCode;

use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_output::print_line;

use super::block_on;
use super::queue::for_each_job;
use crate::arguments::{PauseArguments, ResumeArguments};
use crate::not_found::explain_job_error;

/// Pauses jobs. Returns at once: `convoy ps` shows when their workers are gone.
pub(crate) fn pause(arguments: &PauseArguments) -> anyhow::Result<ExitCode> {
    let work_dir = arguments.control.locator.work_dir.as_ref();
    let flag = work_dir.map(|folder| format!(" --work-dir {}", folder.display()));
    let flag = flag.unwrap_or_default();
    let pause = async |job: &JobId| {
        let pause = async |jobs: &JobsClient| {
            explain_job_error(jobs, job, jobs.pause(job, &arguments.reason).await).await?;
            Ok(jobs.describe(job).await.unwrap_or_default())
        };
        let view = arguments.control.with_client(job, pause).await?;
        let effect = match view.command {
            Some(_) => "its processes get SIGTERM",
            None => "its workers save its state and leave",
        };
        Ok(format!(
            "job {job} pauses: {effect}; `convoy resume {job}{flag}` continues it"
        ))
    };
    block_on(async { Ok(for_each_job(&arguments.jobs, pause).await) })
}

/// Continues a job that was paused or cancelled, or failed.
pub(crate) fn resume(arguments: &ResumeArguments) -> anyhow::Result<ExitCode> {
    let ResumeArguments {
        job, from_start, ..
    } = arguments;
    let view = block_on(arguments.control.with_client(job, async |jobs| {
        explain_job_error(jobs, job, jobs.resume(job, *from_start).await).await?;
        Ok(jobs.describe(job).await.unwrap_or_default())
    }))?;
    let has_lost_checkpoints = !view.lost_checkpoints.is_empty();
    super::print_warnings(&view.warnings);
    print_line(match from_start {
        _ if view.command.is_some() => format!("job {job} runs again, with the files it has"),
        true => format!("job {job} begins again from its first step"),
        // No checkpoint is left to continue from, so print the job's own explanation.
        false if has_lost_checkpoints && view.checkpoints.is_empty() => {
            format!(
                "job {job} {}",
                convoy_cli::formatting::one_line(&view.reason)
            )
        }
        false => format!(
            "job {job} continues from its newest checkpoint, or from its start if there is none"
        ),
    });
    Ok(ExitCode::SUCCESS)
}
