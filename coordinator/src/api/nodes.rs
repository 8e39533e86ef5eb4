//! The `Nodes` gRPC service: describes or removes a single node.

use convoy_proto::v1;
use convoy_proto::v1::nodes_server::Nodes;
use tonic::{Request, Response, Status};

use super::{Api, callers, convert};
use crate::leader::{Event, StateChange, StateRead};

#[tonic::async_trait]
impl Nodes for Api {
    async fn describe_node(
        &self,
        request: Request<v1::DescribeNodeRequest>,
    ) -> Result<Response<v1::NodeView>, Status> {
        let node = convert::node_id(request.into_inner().node_id)?;
        let node = self
            .call_leader(|reply| Event::client(StateRead::Node { node, reply }))
            .await?;
        Ok(Response::new(convert::node(node)))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeReply>, Status> {
        let (caller, request) = self.split_request(request)?;
        let origin = callers::origin(&caller, request.client_id, request.sequence);
        let (node, force) = (convert::node_id(request.node_id)?, request.force);
        self.change_state(StateChange::RemoveNode { node, force }, origin)
            .await?;
        Ok(Response::new(v1::RemoveNodeReply {}))
    }
}
