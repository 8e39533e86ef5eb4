//! Cancel-safe job submission for scenarios and benchmarks. A caller that is interrupted before the
//! response arrives can still get the id of the job, which may already be running.

use convoy_client::{ClientError, JobsClient};
use convoy_common::ids::JobId;
use convoy_common::scheduling::JobRequest;
use futures::future::LocalBoxFuture;

type SubmitResult = Result<JobId, ClientError>;

/// Tracks a submitted job until it is known to have ended.
#[derive(Default)]
pub struct Submission {
    /// Stored here so that the request survives if `submit` is cancelled.
    in_flight: Option<LocalBoxFuture<'static, SubmitResult>>,
    job: Option<JobId>,
}

impl Submission {
    pub async fn submit(
        &mut self,
        jobs: &JobsClient,
        spec_json: String,
        workers: u32,
        request: JobRequest,
    ) -> SubmitResult {
        let jobs = jobs.clone();
        self.wait_for(async move { jobs.submit_with(spec_json, workers, &request).await })
            .await
    }

    async fn wait_for(
        &mut self,
        request: impl Future<Output = SubmitResult> + 'static,
    ) -> SubmitResult {
        let result = self.in_flight.insert(Box::pin(request)).await;
        self.in_flight = None;
        let job = result?;
        self.job = Some(job.clone());
        Ok(job)
    }

    /// Returns the job's id, first completing an interrupted submission if there is one.
    pub async fn job(&mut self) -> Result<Option<JobId>, ClientError> {
        match self.in_flight.take() {
            Some(request) => request.await.map(Some),
            None => Ok(self.job.clone()),
        }
    }

    /// Call when the job has ended.
    pub fn clear(&mut self) {
        self.job = None;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::channel::oneshot;

    use super::*;

    #[test]
    fn job_whose_submission_was_interrupted_is_still_known() {
        let (sender, receiver) = oneshot::channel();
        let mut submission = Submission::default();
        let submit = submission.wait_for(async { Ok(receiver.await.unwrap()) });
        assert!(submit.now_or_never().is_none());
        let job = JobId::try_from("toy-1".to_owned()).unwrap();
        sender.send(job.clone()).unwrap();
        let result = submission.job().now_or_never().unwrap();
        assert_eq!(result.unwrap(), Some(job));
    }
}
