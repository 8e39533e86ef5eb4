//! The `Queue` gRPC service: job sizes and priorities, and user quotas.

use convoy_common::ids::UserName;
use convoy_proto::v1;
use convoy_proto::v1::queue_server::Queue;
use convoy_state_machine::Command;
use convoy_state_machine::command::Origin;
use tonic::{Request, Response, Status};

use super::events::ReadSource;
use super::{Api, callers, convert};

impl Api {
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

    async fn usage(
        &self,
        _: Request<v1::UsageRequest>,
    ) -> Result<Response<v1::UsageReply>, Status> {
        let cluster = self.state(ReadSource::Leader).await?;
        Ok(Response::new(convert::usage(&cluster)))
    }
}
