//! Client calls to a simulated coordinator. They invoke the gRPC handlers directly.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use convoy_common::address::CoordinatorAddress;
use convoy_consensus::ReplicaId;
use convoy_journal::Disk;
use convoy_proto::v1;
use convoy_proto::v1::coordinators_server::Coordinators;
use convoy_proto::v1::jobs_server::Jobs;
use convoy_state_machine::time::MonotonicTime;
use tonic::{Request, Response, Status};

use super::{Api, Coordinator, simulated_address};

/// A call in flight. It completes after the coordinator has run, unless that crashes first.
pub struct Call<T>(Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send>>);

impl<T> Call<T> {
    /// Returns the response if it is ready. Don't poll again afterwards.
    pub fn poll_response(&mut self) -> Option<Result<T, Status>> {
        let mut context = Context::from_waker(Waker::noop());
        match self.0.as_mut().poll(&mut context) {
            Poll::Ready(response) => Some(response.map(Response::into_inner)),
            Poll::Pending => None,
        }
    }
}

impl<D: Disk> Coordinator<D> {
    fn call<T: Send + 'static, F>(
        &mut self,
        call: impl FnOnce(Api) -> F,
        now: MonotonicTime,
    ) -> Call<T>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        let mut call = Call(Box::pin(call(self.api.clone())) as Pin<Box<_>>);
        // The first poll sends the request to the leader loop.
        let mut context = Context::from_waker(Waker::noop());
        if let Poll::Ready(response) = call.0.as_mut().poll(&mut context) {
            return Call(Box::pin(std::future::ready(response)));
        }
        self.process_calls(now);
        call
    }

    /// Passes all queued requests to the leader loop.
    pub fn process_calls(&mut self, now: MonotonicTime) {
        while let Ok(event) = self.calls.try_recv() {
            self.leader.handle(event, now);
        }
    }

    /// Submits a job.
    pub fn submit(
        &mut self,
        request: v1::SubmitRequest,
        now: MonotonicTime,
    ) -> Call<v1::SubmitReply> {
        let call = |api: Api| async move { api.submit(Request::new(request)).await };
        self.call(call, now)
    }

    /// Cancels a job.
    pub fn cancel(
        &mut self,
        request: v1::CancelRequest,
        now: MonotonicTime,
    ) -> Call<v1::CancelReply> {
        let call = |api: Api| async move { api.cancel(Request::new(request)).await };
        self.call(call, now)
    }

    /// Sets an annotation on a job.
    pub fn annotate(
        &mut self,
        request: v1::AnnotateRequest,
        now: MonotonicTime,
    ) -> Call<v1::AnnotateReply> {
        let call = |api: Api| async move { api.annotate(Request::new(request)).await };
        self.call(call, now)
    }

    /// Starts or stops draining a node.
    pub fn drain_node(
        &mut self,
        request: v1::DrainNodeRequest,
        now: MonotonicTime,
    ) -> Call<v1::DrainNodeReply> {
        let call = |api: Api| async move { api.drain_node(Request::new(request)).await };
        self.call(call, now)
    }

    /// Resumes a job.
    pub fn resume(
        &mut self,
        request: v1::ResumeRequest,
        now: MonotonicTime,
    ) -> Call<v1::ResumeReply> {
        let call = |api: Api| async move { api.resume(Request::new(request)).await };
        self.call(call, now)
    }

    /// Lists the nodes.
    pub fn list_nodes(&mut self, now: MonotonicTime) -> Call<v1::ListNodesReply> {
        let request = Request::new(v1::ListNodesRequest::default());
        self.call(|api: Api| async move { api.list_nodes(request).await }, now)
    }

    /// Fetches a job's status.
    pub fn describe(
        &mut self,
        request: v1::DescribeRequest,
        now: MonotonicTime,
    ) -> Call<v1::JobView> {
        let call = |api: Api| async move { api.describe(Request::new(request)).await };
        self.call(call, now)
    }

    /// Adds a coordinator as a Raft learner.
    pub fn add(&mut self, id: ReplicaId, now: MonotonicTime) -> Call<v1::AddReply> {
        let (id, address) = (id.0, url_of(id));
        let request = v1::AddRequest { id, address };
        let call = |api: Api| async move { api.add(Request::new(request)).await };
        self.call(call, now)
    }

    /// Removes a coordinator permanently.
    pub fn remove(&mut self, id: ReplicaId, now: MonotonicTime) -> Call<v1::RemoveReply> {
        let request = v1::RemoveRequest { id: id.0 };
        let call = |api: Api| async move { api.remove(Request::new(request)).await };
        self.call(call, now)
    }

    /// Performs the next step of replacing coordinator `old` with `new`.
    pub fn replace(
        &mut self,
        old: ReplicaId,
        new: ReplicaId,
        now: MonotonicTime,
    ) -> Call<v1::ReplaceReply> {
        let request = v1::ReplaceRequest {
            old_id: old.0,
            new_id: new.0,
            address: url_of(new),
        };
        let call = |api: Api| async move { api.replace(Request::new(request)).await };
        self.call(call, now)
    }
}

fn url_of(id: ReplicaId) -> String {
    format!("http://{}", simulated_address(id))
}

/// The id of the simulated coordinator at `address`.
#[must_use]
pub fn coordinator_at(address: &CoordinatorAddress) -> Option<ReplicaId> {
    let number = address.host().strip_prefix("coordinator-")?;
    number.parse().ok().map(ReplicaId)
}
