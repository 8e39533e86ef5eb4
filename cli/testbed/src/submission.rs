//! The job that a scenario or a benchmark submits. Who is interrupted before the answer came must still learn its name: it may run already.

use convoy_client::{ClientError, JobsClient};
use convoy_common::ids::JobId;
use convoy_common::scheduling::JobRequest;
use futures::future::LocalBoxFuture;

type Submitted = Result<JobId, ClientError>;

/// A job that was submitted here, and is not over as far as is known.
#[derive(Default)]
pub(crate) struct Submission {
    /// Stays when nobody waits for it any more.
    answer: Option<LocalBoxFuture<'static, Submitted>>,
    job: Option<JobId>,
}

impl Submission {
    pub(crate) async fn submit(
        &mut self,
        jobs: &JobsClient,
        spec_json: String,
        workers: u32,
        request: JobRequest,
    ) -> Submitted {
        let jobs = jobs.clone();
        self.wait_for(async move { jobs.submit_with(spec_json, workers, &request).await })
            .await
    }

    async fn wait_for(&mut self, answer: impl Future<Output = Submitted> + 'static) -> Submitted {
        let submitted = self.answer.insert(Box::pin(answer)).await;
        self.answer = None;
        let job = submitted?;
        self.job = Some(job.clone());
        Ok(job)
    }

    /// The job; waits for the answer where nobody did.
    pub(crate) async fn job(&mut self) -> Result<Option<JobId>, ClientError> {
        match self.answer.take() {
            Some(answer) => answer.await.map(Some),
            None => Ok(self.job.clone()),
        }
    }

    /// It is over.
    pub(crate) fn forget(&mut self) {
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
        let (answer, answered) = oneshot::channel();
        let mut submission = Submission::default();
        let submit = submission.wait_for(async { Ok(answered.await.unwrap()) });
        assert!(submit.now_or_never().is_none());
        let job = JobId::try_from("toy-1".to_owned()).unwrap();
        answer.send(job.clone()).unwrap();
        let known = submission.job().now_or_never().unwrap();
        assert_eq!(known.unwrap(), Some(job));
    }
}
