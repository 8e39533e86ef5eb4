//! Polls a job through changes of leader, and a local run into its archive.

use std::time::Duration;

use convoy_client::ClientError;
use convoy_common::ids::JobId;
use convoy_output::eprint_line;
use convoy_status::JobState;

use crate::job_locator::{JobLocator, LocatedJob};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Calls `poll` with a fresh view of the job until it returns true. Its second argument is whether
/// the job has ended or, for a local run, whether `convoy run` has, if only for a pause.
pub(crate) async fn poll_job(
    locator: &JobLocator,
    id: &JobId,
    mut poll: impl AsyncFnMut(&LocatedJob, bool) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    // Returns the work folder of a run that has to be found again.
    let mut follow = async |job: &LocatedJob| {
        let (mut job, had_stopped, mut has_warned) = (job.clone(), job.has_stopped(), false);
        while job.has_stopped() == had_stopped {
            let polled = async {
                job.view = job.jobs.describe(id).await?;
                let has_ended = JobState::from(job.view.state()).has_ended();
                poll(&job, had_stopped || (has_ended && job.work_dir.is_none())).await
            };
            match polled.await {
                Ok(true) => return Ok(None),
                Ok(false) => has_warned = false,
                Err(error) if !is_connection_loss(&error) => return Err(error),
                // A run that was resumed meanwhile has another address.
                Err(_) if job.work_dir.is_some() => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    break;
                }
                Err(_) if std::mem::replace(&mut has_warned, true) => {}
                Err(error) => {
                    eprint_line(format_args!("warning: retrying after an error: {error:#}"))
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(job.work_dir)
    };
    let mut locator = locator.clone();
    while let work_dir @ Some(_) = locator.with_job(id, &mut follow).await? {
        locator.work_dir = work_dir;
    }
    Ok(())
}

fn is_connection_loss(error: &anyhow::Error) -> bool {
    (error.downcast_ref()).is_some_and(ClientError::is_connection_loss)
}
