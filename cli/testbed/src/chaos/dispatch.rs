//! Sends fault commands to agents and coordinators. Distinguishes a rejection from a lost response,
//! so that a kill is never repeated.

use convoy_client::{ChaosClient, ClientError, JobsClient};
use convoy_proto::v1::node_fault::Fault as NodeFault;
use tonic::Code;

use super::targeting::FaultCommand;

/// Shown in the status of nodes that the scenario drains.
const DRAIN_REASON: &str = "drained by a chaos scenario";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DispatchResult {
    /// Executed; holds a description of the effect.
    Done(String),
    /// Not executed; holds the reason.
    Rejected(String),
    /// The request failed, but the command may have been executed.
    Indeterminate(String),
}

impl DispatchResult {
    fn from_response(response: Result<String, ClientError>) -> Self {
        let error = match response {
            Ok(description) => return Self::Done(description),
            Err(error) => error,
        };
        let may_be_done = match &error {
            ClientError::Unreachable(unreachable) => unreachable.may_have_run,
            // The leader returns `DeadlineExceeded` if the agent did not respond.
            ClientError::Rejected {
                may_have_run, code, ..
            } => *may_have_run || *code == Code::DeadlineExceeded,
            ClientError::ConnectionLost { .. } | ClientError::Malformed { .. } => true,
            ClientError::Untrusted { .. } => false,
        };
        if may_be_done {
            Self::Indeterminate(error.to_string())
        } else {
            Self::Rejected(error.to_string())
        }
    }
}

/// Returns `None` for commands that the chaos driver executes itself.
pub(super) async fn send_command(
    jobs: &JobsClient,
    chaos: &ChaosClient,
    command: &FaultCommand,
) -> Option<DispatchResult> {
    let response = match command {
        FaultCommand::StartNode
        | FaultCommand::CutLink(_)
        | FaultCommand::ReplaceDisk(_)
        | FaultCommand::UrgentJob { .. } => {
            return None;
        }
        FaultCommand::Node(
            node,
            fault @ (NodeFault::Links(_)
            | NodeFault::Throttle(_)
            | NodeFault::SpotNotice(_)
            | NodeFault::BucketOutage(_)),
        ) => {
            // The agent's description does not name its node.
            let injected = chaos.inject_node_fault(node, fault.clone()).await;
            injected.map(|description| format!("{node}: {description}"))
        }
        FaultCommand::Node(node, fault) => chaos.inject_node_fault(node, fault.clone()).await,
        FaultCommand::Coordinator(address, fault) => {
            chaos.inject_coordinator_fault(address, *fault).await
        }
        FaultCommand::Drain(node) => {
            let drained = jobs.drain_node(node, Some(DRAIN_REASON)).await;
            drained.map(|()| format!("{node} drains"))
        }
        FaultCommand::EndDrain(node) => {
            let undrained = jobs.drain_node(node, None).await;
            undrained.map(|()| format!("{node} accepts workers again"))
        }
    };
    Some(DispatchResult::from_response(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_response_is_not_a_rejection() {
        let address = || "http://10.0.0.1:7700".parse().unwrap();
        let rejected = |code, may_have_run| ClientError::Rejected {
            address: address(),
            operation: "disturb the node",
            code,
            message: "there is no such worker".to_owned(),
            diagnostic: None,
            may_have_run,
            is_protocol_mismatch: false,
        };
        let lost = ClientError::ConnectionLost {
            address: address(),
            operation: "disturb itself",
            message: "no answer within 15s".to_owned(),
        };
        let is_indeterminate = |error| {
            matches!(
                DispatchResult::from_response(Err(error)),
                DispatchResult::Indeterminate(_)
            )
        };
        assert!(is_indeterminate(lost));
        assert!(is_indeterminate(rejected(Code::FailedPrecondition, true)));
        assert!(is_indeterminate(rejected(Code::DeadlineExceeded, false)));
        assert!(!is_indeterminate(rejected(Code::FailedPrecondition, false)));
    }
}
