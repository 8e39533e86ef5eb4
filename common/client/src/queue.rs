//! Calls that steer the scheduler.

use convoy_common::ids::{JobId, UserName};
use convoy_common::scheduling::{Priority, WorkerRange};
use convoy_proto::v1;
use convoy_proto::v1::queue_client::QueueClient as Stub;
use tonic::{Code, Status};

use crate::caller::Origin;
use crate::error::ClientError;
use crate::jobs::{CALL_LIMIT, JobsClient};

impl JobsClient {
    /// Changes the size or the priority of an open job; none leaves a value as it is.
    ///
    /// # Errors
    /// If the job is unknown or over, its spec does not allow the size, or the leader can't be
    /// found.
    pub async fn change(
        &self,
        job: &JobId,
        workers: Option<WorkerRange>,
        priority: Option<Priority>,
    ) -> Result<(), ClientError> {
        let change = |connection, origin: Origin| {
            let request = v1::ChangeJobRequest {
                job_id: job.to_string(),
                workers: workers.map(|workers| workers.max),
                min_workers: workers.and_then(|workers| workers.min),
                priority: priority.map(|priority| priority.to_string()),
                client_id: origin.client_id,
                sequence: origin.sequence,
            };
            async move {
                Stub::new(connection)
                    .change_job(request)
                    .await
                    .map_err(explained)
            }
        };
        self.caller
            .command("change the job", CALL_LIMIT, change)
            .await?;
        Ok(())
    }

    /// Guarantees a user this many slots; 0 removes the quota.
    ///
    /// # Errors
    /// If there is no such user, or the leader can't be found.
    pub async fn set_quota(&self, user: &UserName, slots: u32) -> Result<(), ClientError> {
        let set = |connection, origin: Origin| {
            let request = v1::SetQuotaRequest {
                user: user.to_string(),
                slots,
                client_id: origin.client_id,
                sequence: origin.sequence,
            };
            async move {
                Stub::new(connection)
                    .set_quota(request)
                    .await
                    .map_err(explained)
            }
        };
        self.caller
            .command("set the quota", CALL_LIMIT, set)
            .await?;
        Ok(())
    }

    /// What each user holds and waits for.
    ///
    /// # Errors
    /// If the leader is of an older release, or can't be found.
    pub async fn usage(&self) -> Result<v1::UsageReply, ClientError> {
        let usage = |connection| async move {
            Stub::new(connection)
                .usage(v1::UsageRequest {})
                .await
                .map_err(explained)
        };
        self.caller.ask("show the queue", CALL_LIMIT, usage).await
    }
}

fn explained(status: Status) -> Status {
    match status.code() == Code::Unimplemented {
        true => Status::unimplemented(
            "its release has no ranges of workers, priorities, required labels or quotas: upgrade the coordinators",
        ),
        false => status,
    }
}
