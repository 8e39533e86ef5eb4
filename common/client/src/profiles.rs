//! Starts and reads profiles of running jobs, for `convoy profile`.

use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_proto::v1::profiles_client::ProfilesClient as Stub;

use crate::error::ClientError;
use crate::jobs::{CALL_TIMEOUT, JobsClient};

impl JobsClient {
    /// Makes `workers` record their next `steps`, and returns at once. Without `workers`, the
    /// leader chooses them.
    ///
    /// # Errors
    /// If the leader can't be found, or the job is not training.
    pub async fn start_profile(
        &self,
        job: &JobId,
        workers: &[u32],
        steps: u32,
    ) -> Result<v1::Profile, ClientError> {
        let request = v1::StartProfileRequest {
            job_id: job.to_string(),
            workers: workers.to_vec(),
            steps,
        };
        let start =
            |connection| async { Stub::new(connection).start_profile(request.clone()).await };
        let operation = "profile the job";
        self.caller.query(operation, CALL_TIMEOUT, start).await
    }

    /// The job's newest profile, with the timeline of at most one worker.
    ///
    /// # Errors
    /// If the leader can't be found, or has no profile of the job.
    pub async fn read_profile(
        &self,
        job: &JobId,
        timeline_of: Option<u32>,
    ) -> Result<v1::Profile, ClientError> {
        let request = v1::ReadProfileRequest {
            job_id: job.to_string(),
            timeline_of,
        };
        let read = |connection| async { Stub::new(connection).read_profile(request.clone()).await };
        let operation = "read the profile";
        self.caller.query(operation, CALL_TIMEOUT, read).await
    }
}
