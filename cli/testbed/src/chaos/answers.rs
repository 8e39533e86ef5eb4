//! Has others do what a fault comes to, and tells a refusal from an answer that was lost: who was killed must not be killed again.

use convoy_client::{ChaosClient, ClientError, JobsClient};
use tonic::Code;

use super::orders::Order;

/// What nodes say when the scenario drains them.
const DRAIN_REASON: &str = "as a chaos scenario has it";

/// What came of an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// What was done, in one sentence.
    Done(String),
    /// Nothing was done, for this reason.
    Refused(String),
    /// It may have been done all the same.
    Lost(String),
}

impl Answer {
    fn of(asked: Result<String, ClientError>) -> Self {
        let error = match asked {
            Ok(done) => return Self::Done(done),
            Err(error) => error,
        };
        let may_be_done = match &error {
            ClientError::Unreachable(unreachable) => unreachable.may_have_run,
            // The leader says so of an agent that did not answer.
            ClientError::Rejected {
                may_have_run, code, ..
            } => *may_have_run || *code == Code::DeadlineExceeded,
            ClientError::ConnectionLost { .. } | ClientError::Malformed { .. } => true,
            ClientError::Untrusted { .. } => false,
        };
        match may_be_done {
            true => Self::Lost(error.to_string()),
            false => Self::Refused(error.to_string()),
        }
    }
}

/// Has somebody else do it; none where nobody else has to.
pub(super) async fn ask(jobs: &JobsClient, chaos: &ChaosClient, order: &Order) -> Option<Answer> {
    let asked = match order {
        Order::StartNode | Order::CutLink(_) | Order::ReplaceDisk(_) | Order::UrgentJob { .. } => {
            return None;
        }
        Order::Node(node, fault) => chaos.inject_node_fault(node, fault.clone()).await,
        Order::Coordinator(address, fault) => chaos.inject_coordinator_fault(address, *fault).await,
        Order::Drain(node) => {
            let drained = jobs.drain_node(node, Some(DRAIN_REASON)).await;
            drained.map(|()| format!("{node} drains"))
        }
        Order::EndDrain(node) => {
            let ended = jobs.drain_node(node, None).await;
            ended.map(|()| format!("{node} accepts workers again"))
        }
    };
    Some(Answer::of(asked))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_answer_is_no_refusal() {
        let address = || "http://10.0.0.1:7700".parse().unwrap();
        let refused = |code, may_have_run| ClientError::Rejected {
            address: address(),
            operation: "disturb the node",
            code,
            message: "there is no such worker".to_owned(),
            may_have_run,
        };
        let lost = ClientError::ConnectionLost {
            address: address(),
            operation: "disturb itself",
            message: "no answer within 15s".to_owned(),
        };
        let is_lost = |error| matches!(Answer::of(Err(error)), Answer::Lost(_));
        assert!(is_lost(lost));
        assert!(is_lost(refused(Code::FailedPrecondition, true)));
        assert!(is_lost(refused(Code::DeadlineExceeded, false)));
        assert!(!is_lost(refused(Code::FailedPrecondition, false)));
    }
}
