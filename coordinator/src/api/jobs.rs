//! The `Jobs` gRPC service: submitting, changing and reading jobs.

use std::time::Duration;

use convoy_proto::v1;
use convoy_proto::v1::jobs_server::Jobs;
use convoy_state_machine::Command;
use convoy_wire::redirect::Redirect;
use futures::stream;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};

use super::events::ReadSource;
use super::{Api, ResponseStream, callers, convert};
use crate::leader::{Event, LiveRequest, StateChange, StateRead, WriteRequest};

/// How often the leader is asked whether all workers have reported their stacks.
const STACKS_POLL_PERIOD: Duration = Duration::from_millis(100);
/// The limit on groups of stack traces in a reply. This many groups of the maximum size still fit
/// into one message.
const MAX_STACK_GROUPS: usize = 400;

#[tonic::async_trait]
impl Jobs for Api {
    async fn submit(
        &self,
        request: Request<v1::SubmitRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let submission = Box::new(convert::submission(&caller, request)?);
        let job = self
            .call_leader(|reply| Event::client(WriteRequest::Submit { submission, reply }))
            .await?;
        Ok(Response::new(v1::SubmitReply {
            job_id: job.to_string(),
        }))
    }

    async fn cancel(
        &self,
        request: Request<v1::CancelRequest>,
    ) -> Result<Response<v1::CancelReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        let job = convert::job_id(&request.job_id)?;
        let reason = request.reason;
        let is_saving = !request.is_immediate && self.cancel_later(&job, &reason, &origin).await?;
        if !is_saving {
            self.change_state(Command::CancelJob { job, reason }, origin)
                .await?;
        }
        Ok(Response::new(v1::CancelReply { is_saving }))
    }

    async fn pause(
        &self,
        request: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::PauseReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        let job = convert::job_id(&request.job_id)?;
        let reason = request.reason;
        self.change_state(Command::PauseJob { job, reason }, origin)
            .await?;
        Ok(Response::new(v1::PauseReply {}))
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        let job = convert::job_id(&request.job_id)?;
        let from_start = request.from_start;
        self.change_state(StateChange::ResumeJob { job, from_start }, origin)
            .await?;
        Ok(Response::new(v1::ResumeReply {}))
    }

    async fn annotate(
        &self,
        request: Request<v1::AnnotateRequest>,
    ) -> Result<Response<v1::AnnotateReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        let job = convert::job_id(&request.job_id)?;
        let (key, value) = (request.key, request.value);
        self.change_state(Command::AnnotateJob { job, key, value }, origin)
            .await?;
        Ok(Response::new(v1::AnnotateReply {}))
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        let (node, reason) = (convert::node_id(request.node_id)?, request.reason);
        self.change_state(Command::DrainNode { node, reason }, origin)
            .await?;
        Ok(Response::new(v1::DrainNodeReply {}))
    }

    async fn list_jobs(
        &self,
        request: Request<v1::ListJobsRequest>,
    ) -> Result<Response<v1::ListJobsReply>, Status> {
        let query = convert::job_query(&request.into_inner());
        let page = self
            .call_leader(|reply| Event::client(StateRead::ListJobs { query, reply }))
            .await?;
        let mut reply = convert::jobs(page);
        reply.more |= convert::truncate_page(&mut reply.jobs);
        Ok(Response::new(reply))
    }

    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesReply>, Status> {
        let after = request.into_inner().after_node_id;
        let after = if after.is_empty() {
            None
        } else {
            Some(convert::node_id(after)?)
        };
        let page = self.node_page(after, None, ReadSource::Leader).await?;
        let mut reply = convert::nodes(page);
        reply.more |= convert::truncate_page(&mut reply.nodes);
        Ok(Response::new(reply))
    }

    async fn job_spec(
        &self,
        request: Request<v1::JobSpecRequest>,
    ) -> Result<Response<v1::JobSpecReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let job = convert::job_id(&request.job_id)?;
        let spec = self
            .call_leader(|reply| Event::client(StateRead::Spec { job, reply }))
            .await?;
        Ok(Response::new(convert::submitted_spec(&caller, &spec)))
    }

    async fn ledger(
        &self,
        request: Request<v1::LedgerRequest>,
    ) -> Result<Response<v1::LedgerReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let job = convert::job_id(&request.job_id)?;
        let mut ledger = self
            .call_leader(|reply| Event::client(StateRead::Ledger { job, reply }))
            .await?;
        if let Some(masked) =
            callers::mask_secrets(&caller, ledger.owner.as_ref(), &ledger.spec_json)
        {
            ledger.spec_json = masked.into();
        }
        Ok(Response::new(convert::ledger(ledger)))
    }

    async fn events(
        &self,
        request: Request<v1::EventsRequest>,
    ) -> Result<Response<v1::EventsReply>, Status> {
        let request = request.into_inner();
        let page = self.events_page(&request, ReadSource::Leader).await?;
        Ok(Response::new(page))
    }

    async fn curve(
        &self,
        request: Request<v1::CurveRequest>,
    ) -> Result<Response<v1::CurveReply>, Status> {
        let job = convert::job_id(&request.into_inner().job_id)?;
        let curves = self
            .call_leader(|reply| Event::client(StateRead::Curve { job, reply }))
            .await?;
        Ok(Response::new(convert::curve(curves)))
    }

    async fn read_log(
        &self,
        request: Request<v1::ReadLogRequest>,
    ) -> Result<Response<v1::LogPart>, Status> {
        let query = convert::parse_log_request(request.into_inner())?;
        let part = self
            .call_leader(|reply| Event::client(LiveRequest::ReadLog { query, reply }))
            .await?;
        Ok(Response::new(convert::log_part(part)))
    }

    async fn read_slice(
        &self,
        request: Request<v1::ReadSliceRequest>,
    ) -> Result<Response<v1::SlicePart>, Status> {
        let query = convert::parse_slice_request(request.into_inner())?;
        let part = self
            .call_leader(|reply| Event::client(LiveRequest::ReadSlice { query, reply }))
            .await?;
        let bytes = part.bytes;
        Ok(Response::new(v1::SlicePart { bytes }))
    }

    async fn read_losses(
        &self,
        request: Request<v1::ReadLossesRequest>,
    ) -> Result<Response<v1::SlicePart>, Status> {
        let query = convert::parse_losses_query(request.into_inner())?;
        let part = self
            .call_leader(|reply| Event::client(LiveRequest::ReadFolder { query, reply }))
            .await?;
        Ok(Response::new(v1::SlicePart { bytes: part.bytes }))
    }

    async fn stacks(
        &self,
        request: Request<v1::StacksRequest>,
    ) -> Result<Response<v1::StacksReply>, Status> {
        let job = convert::job_id(&request.into_inner().job_id)?;
        let groups = loop {
            let job = job.clone();
            let collect = |reply| Event::client(LiveRequest::Stacks { job, reply });
            match self.call_leader(collect).await? {
                Some(groups) => break groups,
                None => tokio::time::sleep(STACKS_POLL_PERIOD).await,
            }
        };
        let omitted_groups = groups.len().saturating_sub(MAX_STACK_GROUPS) as u64;
        let listed = groups.into_iter().take(MAX_STACK_GROUPS);
        Ok(Response::new(v1::StacksReply {
            groups: listed.map(convoy_wire::stacks::stack_group).collect(),
            omitted_groups,
        }))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::JobView>, Status> {
        let (caller, request) = self.split_request(request)?;
        let job = convert::job_id(&request.job_id)?;
        let view = self
            .call_leader(|reply| Event::client(StateRead::Describe { job, reply }))
            .await?;
        Ok(Response::new(convert::job_view_for(&caller, &view)))
    }

    type WatchStream = ResponseStream<v1::JobView>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (caller, request) = self.split_request(request)?;
        let job = convert::job_id(&request.job_id)?;
        let views = self
            .call_leader(|reply| Event::client(LiveRequest::Watch { job, reply }))
            .await?;
        let responses =
            WatchStream::new(views).map(move |view| Ok(convert::job_view_for(&caller, &view)));
        // The stream of views ends when this coordinator loses leadership, so follow it with a
        // redirect to the new leader.
        let directory = self.directory.clone();
        let redirect = stream::once(async move {
            let leader = directory.remote_leader_address();
            Err(Redirect { leader }.status())
        });
        Ok(Response::new(Box::pin(responses.chain(redirect))))
    }
}
