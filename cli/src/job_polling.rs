//! Polls a job once a second, for commands that follow it. Polling survives lost connections, such
//! as when the cluster's leader changes. When a local run stops, polling continues with the state
//! saved in its work folder.

use std::time::Duration;

use convoy_cli::failure::{emit, error_text};
use convoy_client::ClientError;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_status::JobState;

use crate::job_locator::{JobLocator, LocatedJob};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Calls `poll` with a fresh view of the job until it returns true. The second argument of `poll`
/// says whether the job has ended. For a local run it says whether the `convoy run` process has
/// exited, even if the job is only paused.
pub(crate) async fn poll_job(
    locator: &JobLocator,
    id: &JobId,
    mut poll: impl AsyncFnMut(&LocatedJob, bool) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    // Returns `None` when polling is done. Returns the work folder if a local run has stopped,
    // restarted or lost its connection, and must be looked up again.
    let mut follow = async |job: &LocatedJob| {
        let (mut job, had_stopped, mut has_warned) = (job.clone(), job.has_stopped(), false);
        while job.has_stopped() == had_stopped {
            let polled = async {
                job.view = job.jobs.describe(id).await?;
                let has_ended = JobState::from(job.view.state()).has_ended();
                // A local run counts as over only if it had stopped before it was looked up.
                poll(&job, had_stopped || (has_ended && job.work_dir.is_none())).await
            };
            match polled.await {
                Ok(true) => return Ok(None),
                Ok(false) => has_warned = false,
                Err(error) if !is_connection_loss(&error) => return Err(error),
                // A local run that was resumed in the meantime listens on a new address, so look it
                // up again.
                Err(_) if job.work_dir.is_some() => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    break;
                }
                // The connection to the cluster was lost. Warn only at the first of consecutive
                // failures.
                Err(_) if std::mem::replace(&mut has_warned, true) => {}
                Err(error) => emit(&Diagnostic::warning(
                    Code::NO_CLUSTER,
                    format!("retrying after an error: {}", error_text(&error)),
                )),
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
