//! `convoy cancel`.

use std::process::ExitCode;

use convoy_cli::words::one_line;
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_status::JobState;

use super::block_on;
use super::queue::for_each_job;
use super::unknown::explained;
use crate::arguments::CancelArguments;

/// Cancels jobs; one that is over stays as it is, which is said.
pub(crate) fn cancel(arguments: &CancelArguments) -> anyhow::Result<ExitCode> {
    let jobs = JobsClient::of(arguments.coordinators.caller()?);
    block_on(async {
        let cancel = async |job: &JobId| match cancelled(&jobs, job, &arguments.reason).await {
            Ok(view) => Ok(outcome(&view)),
            Err(error) => Err(explained(&jobs, job, error).await),
        };
        Ok(for_each_job(&arguments.jobs, cancel).await)
    })
}

async fn cancelled(
    jobs: &JobsClient,
    job: &JobId,
    reason: &str,
) -> Result<v1::JobView, convoy_client::ClientError> {
    jobs.cancel(job, reason).await?;
    jobs.describe(job).await
}

fn outcome(view: &v1::JobView) -> String {
    let (job, reason) = (&view.job_id, one_line(&view.reason));
    match JobState::from(view.state()) {
        // The reason goes on: "cancelled: ...".
        JobState::Cancelled => format!("job {job} is {reason}"),
        before @ (JobState::Unknown
        | JobState::Waiting
        | JobState::Forming
        | JobState::Training
        | JobState::Paused
        | JobState::Finished
        | JobState::Failed) => {
            format!("job {job} was {before} before, and stays so: {reason}")
        }
    }
}
