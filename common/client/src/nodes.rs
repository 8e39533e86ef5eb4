//! Calls about single nodes.

use convoy_common::ids::NodeId;
use convoy_proto::v1;
use convoy_proto::v1::nodes_client::NodesClient as Stub;

use crate::caller::{Caller, Origin};
use crate::error::ClientError;
use crate::jobs::CALL_LIMIT;

/// Calls about single nodes, to whoever leads. Clones are one client.
#[derive(Clone, Debug)]
pub struct NodesClient {
    caller: Caller,
}

impl NodesClient {
    /// Calls by `caller`.
    #[must_use]
    pub fn of(caller: Caller) -> Self {
        Self { caller }
    }

    /// The node as it is now.
    ///
    /// # Errors
    /// If there is no such node, or the leader can't be found.
    pub async fn describe(&self, node: &NodeId) -> Result<v1::NodeView, ClientError> {
        let describe = |connection| {
            let node_id = node.to_string();
            async move {
                Stub::new(connection)
                    .describe_node(v1::DescribeNodeRequest { node_id })
                    .await
            }
        };
        self.caller
            .ask("describe the node", CALL_LIMIT, describe)
            .await
    }

    /// Takes a node off the list whose machine is gone.
    ///
    /// # Errors
    /// If there is no such node, it is not gone, or the leader can't be found. Without `force`,
    /// also if it has the only copy of a checkpoint.
    pub async fn remove(&self, node: &NodeId, force: bool) -> Result<(), ClientError> {
        let remove = |connection, origin: Origin| {
            let request = v1::RemoveNodeRequest {
                node_id: node.to_string(),
                client_id: origin.client_id,
                sequence: origin.sequence,
                force,
            };
            async move { Stub::new(connection).remove_node(request).await }
        };
        self.caller
            .command("remove the node", CALL_LIMIT, remove)
            .await?;
        Ok(())
    }
}
