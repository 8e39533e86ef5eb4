//! Jobs of high priority that a scenario submits to displace its own, and how soon they train.

use std::time::Duration;

use convoy_client::{ClientError, JobsClient};
use convoy_common::ids::JobId;
use convoy_common::scheduling::{JobRequest, Priority};
use convoy_output::eprint_line;
use convoy_status::JobState;
use tokio::time::Instant;

const REASON: &str = "its chaos scenario is done with it";

/// At most one is open at a time.
#[derive(Debug, Default)]
pub(super) struct UrgentJobs {
    open: Option<Open>,
    /// Seconds from each submission to the first report of a step; none while there was none.
    pub(super) starts_s: Vec<Option<f64>>,
}

#[derive(Debug)]
struct Open {
    job: JobId,
    submitted: Instant,
    lasts: Duration,
    /// Once it trains.
    end: Option<Instant>,
}

impl UrgentJobs {
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Submits the spec of `like` again. The new job is cancelled once it has trained for `lasts`.
    pub(super) async fn submit(
        &mut self,
        jobs: &JobsClient,
        like: &JobId,
        workers: u32,
        lasts: Duration,
    ) -> Result<JobId, ClientError> {
        let spec = jobs.spec(like).await?;
        let request = JobRequest {
            priority: Priority::High,
            required_labels: spec.request.unwrap_or_default().required_labels,
            min_workers: None,
        };
        let submitted = Instant::now();
        let job = jobs.submit_with(spec.spec_json, workers, &request).await?;
        self.open = Some(Open {
            job: job.clone(),
            submitted,
            lasts,
            end: None,
        });
        self.starts_s.push(None);
        Ok(job)
    }

    /// Notes when the open one trains, and cancels it when that is due. What fails is tried again.
    pub(super) async fn tend(&mut self, jobs: &JobsClient) {
        let Some(open) = &mut self.open else {
            return;
        };
        if open.end.is_none()
            && let Ok(view) = jobs.describe(&open.job).await
        {
            if view
                .progress
                .as_ref()
                .is_some_and(|progress| progress.samples > 0)
            {
                open.end = Some(Instant::now() + open.lasts);
                self.starts_s.pop();
                self.starts_s
                    .push(Some(open.submitted.elapsed().as_secs_f64()));
            } else if JobState::from(view.state()).has_ended() {
                open.end = Some(Instant::now());
            }
        }
        if open.end.is_some_and(|end| end <= Instant::now()) {
            self.end(jobs).await;
        }
    }

    /// Cancels the open one, unless it has ended by itself.
    pub(super) async fn end(&mut self, jobs: &JobsClient) {
        let Some(Open { job, .. }) = &self.open else {
            return;
        };
        match jobs.cancel(job, REASON).await {
            Err(error) if error.is_connection_loss() => {
                eprint_line(format_args!("job {job} goes on: {error}"))
            }
            Ok(()) | Err(_) => self.open = None,
        }
    }
}
