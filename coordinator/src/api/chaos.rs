//! The `Chaos` gRPC service: injects faults into a node (through its agent) or into this
//! coordinator.

use convoy_proto::v1;
use convoy_proto::v1::chaos_server::Chaos;
use tonic::{Request, Response, Status};

use super::{Api, convert};
use crate::chaos::ChaosError;
use crate::leader::{Event, LiveRequest};

#[tonic::async_trait]
impl Chaos for Api {
    async fn disturb_node(
        &self,
        request: Request<v1::DisturbNodeRequest>,
    ) -> Result<Response<v1::DisturbReply>, Status> {
        if !self.directory.is_leader() {
            return Err(self.redirect());
        }
        self.chaos.check_allowed().map_err(to_status)?;
        let v1::DisturbNodeRequest { node_id, fault } = request.into_inner();
        let node = convert::node_id(node_id)?;
        let fault = convert::node_fault(fault)?;
        let description = self
            .call_leader(|reply| Event::client(LiveRequest::InjectFault { node, fault, reply }))
            .await?;
        Ok(Response::new(v1::DisturbReply { done: description }))
    }

    async fn disturb_coordinator(
        &self,
        request: Request<v1::DisturbCoordinatorRequest>,
    ) -> Result<Response<v1::DisturbReply>, Status> {
        self.chaos.check_allowed().map_err(to_status)?;
        let fault = convert::coordinator_fault(request.into_inner().fault)?;
        let description = self.chaos.inject(fault).await.map_err(to_status)?;
        Ok(Response::new(v1::DisturbReply { done: description }))
    }
}

fn to_status(reason: ChaosError) -> Status {
    Status::failed_precondition(reason.to_string())
}
