//! Client for injecting faults into nodes and coordinators.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_common::ids::NodeId;
use convoy_proto::v1;
use convoy_proto::v1::chaos_client::ChaosClient as Stub;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use tokio::time::timeout;

use crate::caller::Caller;
use crate::connection::dial;
use crate::error::ClientError;
use crate::find::{AttemptError, Operation};
use crate::random::random_u64;

/// Allows for a leader change. A node responds within milliseconds, unless it has to fill a disk.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

const COORDINATOR_OPERATION: &str = "inject the fault";

/// Injects faults into agents and coordinators that were started with `allow_chaos`.
#[derive(Clone, Debug)]
pub struct ChaosClient {
    caller: Caller,
}

impl ChaosClient {
    #[must_use]
    pub fn new(caller: Caller) -> Self {
        Self { caller }
    }

    /// Injects a fault on a node and returns a description of it. Retries are deduplicated, except
    /// that a killed agent whose response was lost may be killed again after it restarts.
    ///
    /// # Errors
    /// If the leader or the agent rejects the request, or the leader can't be found.
    pub async fn inject_node_fault(
        &self,
        node: &NodeId,
        fault: NodeFault,
    ) -> Result<String, ClientError> {
        let request = v1::DisturbNodeRequest {
            node_id: node.to_string(),
            fault: Some(v1::NodeFault {
                fault: Some(fault),
                key: random_u64(),
            }),
        };
        let inject =
            |connection| async { Stub::new(connection).disturb_node(request.clone()).await };
        let operation = Operation::command("inject the fault on the node");
        let (_, reply) = self.caller.call(operation, CALL_TIMEOUT, inject).await?;
        Ok(reply.done)
    }

    /// Injects a fault into the coordinator at `address`, leader or not, and returns a description
    /// of it. Never retries, because a restarted coordinator must not be killed again.
    ///
    /// # Errors
    /// If the coordinator rejects the request or does not respond.
    pub async fn inject_coordinator_fault(
        &self,
        address: &CoordinatorAddress,
        fault: CoordinatorFault,
    ) -> Result<String, ClientError> {
        let connection_lost = |message: String| ClientError::ConnectionLost {
            address: address.clone(),
            operation: COORDINATOR_OPERATION,
            message,
        };
        let request = v1::DisturbCoordinatorRequest {
            fault: Some(v1::CoordinatorFault { fault: Some(fault) }),
        };
        let call = async {
            let dialled = dial(address, self.caller.endpoints()).await;
            let connection = dialled.map_err(|attempt_error| match attempt_error {
                AttemptError::NotListening { message }
                | AttemptError::ConnectionLost { message, .. } => connection_lost(message),
                AttemptError::Fatal(error) => error,
                AttemptError::Follower { .. } => connection_lost("it is not the leader".to_owned()),
            })?;
            let response = Stub::new(connection).disturb_coordinator(request).await;
            response
                .map_err(|status| ClientError::from_status(address, COORDINATOR_OPERATION, &status))
        };
        let response = timeout(CALL_TIMEOUT, call).await;
        let response =
            response.map_err(|_| connection_lost(format!("no answer within {CALL_TIMEOUT:?}")))?;
        Ok(response?.into_inner().done)
    }
}
