//! Scheduler calls of `JobsClient`: job size and priority, quotas, limits and usage.

use convoy_common::ids::{JobId, UserName};
use convoy_common::scheduling::{Priority, WorkerRange};
use convoy_common::user_limits::UserLimits;
use convoy_proto::v1;
use convoy_proto::v1::queue_client::QueueClient as Stub;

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
            async move { Stub::new(connection).change_job(request).await }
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
            async move { Stub::new(connection).set_quota(request).await }
        };
        self.caller
            .command("set the quota", CALL_TIMEOUT, set)
            .await?;
        Ok(())
    }

    /// Returns the slots that each user holds and is waiting for.
    ///
    /// # Errors
    /// If the leader can't be found.
    pub async fn usage(&self) -> Result<v1::UsageReply, ClientError> {
        let usage =
            |connection| async move { Stub::new(connection).usage(v1::UsageRequest {}).await };
        self.caller
            .query("show the queue", CALL_TIMEOUT, usage)
            .await
    }

    /// Changes the limits of a user, or the defaults. Without `limits`, removes them.
    ///
    /// # Errors
    /// If there is no such user, or the leader can't be found.
    pub async fn set_limits(
        &self,
        user: Option<&UserName>,
        limits: Option<UserLimits>,
    ) -> Result<(), ClientError> {
        let set = |connection, origin: Origin| {
            let request = v1::SetLimitsRequest {
                user: user.map(ToString::to_string),
                limits: limits.map(convoy_wire::scheduling::limits),
                client_id: origin.client_id,
                sequence: origin.sequence,
            };
            async move { Stub::new(connection).set_limits(request).await }
        };
        self.caller
            .command("set the limits", CALL_TIMEOUT, set)
            .await?;
        Ok(())
    }

    /// # Errors
    /// If the leader can't be found.
    pub async fn limits(&self) -> Result<v1::LimitsReply, ClientError> {
        let limits =
            |connection| async move { Stub::new(connection).limits(v1::LimitsRequest {}).await };
        self.caller
            .query("read the limits", CALL_TIMEOUT, limits)
            .await
    }

    /// Returns the slot time that users and jobs have used.
    ///
    /// # Errors
    /// If the leader can't be found.
    pub async fn usage_history(
        &self,
        since_unix_ms: u64,
    ) -> Result<v1::UsageHistoryReply, ClientError> {
        let request = v1::UsageHistoryRequest { since_unix_ms };
        let history =
            |connection| async move { Stub::new(connection).usage_history(request).await };
        self.caller
            .query("read the usage", CALL_TIMEOUT, history)
            .await
    }
}
