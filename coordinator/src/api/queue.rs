//! The `Queue` gRPC service: job sizes and priorities, and the quotas, limits and usage of users.

use std::time::SystemTime;

use convoy_common::ids::UserName;
use convoy_proto::v1;
use convoy_proto::v1::queue_server::Queue;
use convoy_state_machine::Command;
use convoy_state_machine::command::Origin;
use tonic::{Request, Response, Status};

use super::events::ReadSource;
use super::{Api, callers, convert};
use crate::config::ms;

impl Api {
    pub(super) async fn read_usage_history(
        &self,
        since_unix_ms: u64,
        source: ReadSource,
    ) -> Result<v1::UsageHistoryReply, Status> {
        let cluster = self.state(source).await?;
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        let report = cluster.usage_history().report(since_unix_ms, ms(now));
        Ok(convert::usage_history(report))
    }

    /// Zero `slots` removes the quota.
    pub(super) async fn change_quota(
        &self,
        user: String,
        slots: u32,
        origin: Option<Origin>,
    ) -> Result<(), Status> {
        let user = UserName::try_from(user)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.change_state(Command::SetQuota { user, slots }, origin)
            .await
    }
}

#[tonic::async_trait]
impl Queue for Api {
    async fn change_job(
        &self,
        request: Request<v1::ChangeJobRequest>,
    ) -> Result<Response<v1::ChangeJobReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let change = convert::job_change(
            &request.job_id,
            request.workers,
            request.min_workers,
            request.priority.as_deref(),
        )?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        self.change_state(change, origin).await?;
        Ok(Response::new(v1::ChangeJobReply {}))
    }

    async fn set_quota(
        &self,
        request: Request<v1::SetQuotaRequest>,
    ) -> Result<Response<v1::SetQuotaReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        self.change_quota(request.user, request.slots, origin)
            .await?;
        Ok(Response::new(v1::SetQuotaReply {}))
    }

    async fn set_limits(
        &self,
        request: Request<v1::SetLimitsRequest>,
    ) -> Result<Response<v1::SetLimitsReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        let change = convert::limits_change(request.user, request.limits)?;
        self.change_state(change, origin).await?;
        Ok(Response::new(v1::SetLimitsReply {}))
    }

    async fn limits(
        &self,
        _: Request<v1::LimitsRequest>,
    ) -> Result<Response<v1::LimitsReply>, Status> {
        let cluster = self.state(ReadSource::Leader).await?;
        Ok(Response::new(convert::limits(&cluster)))
    }

    async fn usage_history(
        &self,
        request: Request<v1::UsageHistoryRequest>,
    ) -> Result<Response<v1::UsageHistoryReply>, Status> {
        let since_unix_ms = request.get_ref().since_unix_ms;
        self.read_usage_history(since_unix_ms, ReadSource::Leader)
            .await
            .map(Response::new)
    }

    async fn usage(
        &self,
        _: Request<v1::UsageRequest>,
    ) -> Result<Response<v1::UsageReply>, Status> {
        let cluster = self.state(ReadSource::Leader).await?;
        Ok(Response::new(convert::usage(&cluster)))
    }
}
