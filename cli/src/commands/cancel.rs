//! `convoy cancel`: cancels the named jobs, or all open jobs of a user.

use std::cmp::Reverse;
use std::process::ExitCode;

use convoy_cli::formatting::one_line;
use convoy_client::JobsClient;
use convoy_common::ids::{InvalidId, JobId, UserName};
use convoy_launch::live;
use convoy_output::print_line;
use convoy_proto::v1;
use convoy_status::JobState;

use super::block_on;
use super::queue::for_each_job;
use crate::arguments::CancelArguments;
use crate::job_locator::with_run;
use crate::not_found::explain_job_error;

/// Cancels the jobs. A job that has already ended is reported and left unchanged.
pub(crate) fn cancel(arguments: &CancelArguments) -> anyhow::Result<ExitCode> {
    block_on(async {
        let cancel = async |job: &JobId| cancel_job(arguments, job).await;
        let Some(owner) = &arguments.owner else {
            return Ok(for_each_job(&arguments.jobs, cancel).await);
        };
        let jobs = JobsClient::new(arguments.control.locator.coordinators.caller()?);
        let ids = cancellation_order(open_jobs(&jobs, owner).await?)?;
        if ids.is_empty() {
            print_line(format_args!(
                "{owner} has no active jobs; `convoy ps` shows the owner of each job"
            ));
        }
        Ok(for_each_job(&ids, cancel).await)
    })
}

async fn cancel_job(arguments: &CancelArguments, job: &JobId) -> anyhow::Result<String> {
    let control = &arguments.control;
    // A local run that is not running can't be cancelled, so only its state is reported.
    if let Some(work_dir) = &control.locator.work_dir
        && !live::is_running(work_dir, job)
    {
        return with_run(work_dir, job, async |run| Ok(format_outcome(&run.view))).await;
    }
    let cancel = async |jobs: &JobsClient| {
        explain_job_error(jobs, job, jobs.cancel(job, &arguments.reason).await).await?;
        Ok(format_outcome(&jobs.describe(job).await?))
    };
    control.with_client(job, cancel).await
}

/// The jobs of `owner` that have not ended, in the order of their submission.
pub(super) async fn open_jobs(
    jobs: &JobsClient,
    owner: &UserName,
) -> anyhow::Result<Vec<v1::JobSummary>> {
    let mut open = jobs.list_jobs(true).await?;
    open.retain(|job| job.owner == owner.as_str());
    Ok(open)
}

/// Orders the jobs so that cancelling one never lets another of them start: first the queued jobs,
/// from the back of the queue, and then the running ones.
fn cancellation_order(mut jobs: Vec<v1::JobSummary>) -> Result<Vec<JobId>, InvalidId> {
    jobs.sort_by_key(|job| {
        let position = job.scheduling.as_ref().and_then(|queue| queue.position);
        (job.workers_live > 0, Reverse(position))
    });
    jobs.into_iter().map(|job| job.job_id.try_into()).collect()
}

fn format_outcome(view: &v1::JobView) -> String {
    let (job, reason) = (&view.job_id, one_line(&view.reason));
    match JobState::from(view.state()) {
        // The reason already starts with "cancelled: ".
        JobState::Cancelled => format!("job {job} is {reason}"),
        state @ (JobState::Unknown
        | JobState::Waiting
        | JobState::Forming
        | JobState::Training
        | JobState::Running
        | JobState::Paused
        | JobState::Finished
        | JobState::Failed) => {
            format!("job {job} was not cancelled; its state is still {state}: {reason}")
        }
    }
}
