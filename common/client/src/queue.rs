//! Scheduler calls of `JobsClient`: job size and priority, quotas and usage.

use convoy_common::ids::{JobId, UserName};
use convoy_common::scheduling::{Priority, WorkerRange};
use convoy_proto::v1;
use convoy_proto::v1::queue_client::QueueClient as Stub;
use tonic::{Code, Status};

use crate::caller::Origin;
use crate::error::ClientError;
use crate::jobs::{CALL_TIMEOUT, JobsClient};

impl JobsClient {
    /// Changes the size or priority of a job. `None` leaves a value unchanged.
    ///
    /// # Errors
    /// If the job is unknown or has ended, its spec does not allow the size, or the leader can't be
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
                    .map_err(add_upgrade_hint)
            }
        };
        self.caller
            .command("change the job", CALL_TIMEOUT, change)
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
                    .map_err(add_upgrade_hint)
            }
        };
        self.caller
            .command("set the quota", CALL_TIMEOUT, set)
            .await?;
        Ok(())
    }

    /// Returns the slots that each user holds and is waiting for.
    ///
    /// # Errors
    /// If the leader is too old or can't be found.
    pub async fn usage(&self) -> Result<v1::UsageReply, ClientError> {
        let usage = |connection| async move {
            Stub::new(connection)
                .usage(v1::UsageRequest {})
                .await
                .map_err(add_upgrade_hint)
        };
        self.caller
            .query("show the queue", CALL_TIMEOUT, usage)
            .await
    }
}

fn add_upgrade_hint(status: Status) -> Status {
    match status.code() == Code::Unimplemented {
        true => Status::unimplemented(
            "its release has no ranges of workers, priorities, required labels or quotas: upgrade the coordinators",
        ),
        false => status,
    }
}
