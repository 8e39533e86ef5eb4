//! Tests how the leader forwards fault injection requests to agents.

use convoy_common::ids::NodeId;
use convoy_state_machine::Rejection;
use tokio::sync::oneshot;

use super::super::{
    AgentDirective, AgentReport, Event, LeaderError, LiveRequest, Reply, WireFault,
};
use super::fixture::Fixture;
use super::leadership::lose_leadership;
use crate::command_log::Log;

type Response = oneshot::Receiver<Result<String, LeaderError>>;

fn request_fault<L: Log>(fixture: &mut Fixture<L>, node: &str) -> Response {
    let (reply, response) = oneshot::channel();
    fixture.handle(Event::client(LiveRequest::InjectFault {
        node: NodeId::try_from(node.to_owned()).unwrap(),
        fault: WireFault(vec![1, 2, 3]),
        reply: Reply(reply),
    }));
    response
}

/// Asserts that the agent received the fault unchanged, and returns the request id.
fn expect_fault_directive<L: Log>(fixture: &mut Fixture<L>) -> u64 {
    match fixture.take_agent_directives().pop() {
        Some(AgentDirective::InjectFault { request, fault }) => {
            assert_eq!(fault, WireFault(vec![1, 2, 3]));
            request
        }
        other => panic!("{other:?} instead of a fault"),
    }
}

#[test]
fn agents_result_is_forwarded_to_the_client() {
    let mut fixture = Fixture::training();
    let mut response = request_fault(&mut fixture, "n1");
    let request = expect_fault_directive(&mut fixture);
    let result = Ok("killed a worker".to_owned());
    fixture.agent_reports(AgentReport::FaultInjected {
        request,
        outcome: result,
    });
    assert_eq!(response.try_recv().unwrap().unwrap(), "killed a worker");

    let mut response = request_fault(&mut fixture, "n1");
    let request = expect_fault_directive(&mut fixture);
    let result = Err("no".to_owned());
    fixture.agent_reports(AgentReport::FaultInjected {
        request,
        outcome: result,
    });
    let error = response.try_recv().unwrap().unwrap_err();
    assert_eq!(error.to_string(), "no fault was injected on node n1: no");
}

#[test]
fn unknown_node_is_rejected_and_unresponsive_agent_times_out() {
    let mut fixture = Fixture::training();
    let error = request_fault(&mut fixture, "n7")
        .try_recv()
        .unwrap()
        .unwrap_err();
    let is_unknown_node = matches!(error, LeaderError::State(Rejection::UnknownNode { .. }));
    assert!(is_unknown_node, "{error}");

    let mut response = request_fault(&mut fixture, "n1");
    let request = expect_fault_directive(&mut fixture);
    fixture.advance_ms(13_000, &[0, 1]);
    let error = response.try_recv().unwrap().unwrap_err().to_string();
    assert!(error.contains("did not answer within 12"), "{error}");
    // A late response is ignored.
    let result = Ok(String::new());
    fixture.agent_reports(AgentReport::FaultInjected {
        request,
        outcome: result,
    });
}

#[test]
fn fault_outcome_is_unknown_after_losing_leadership() {
    let mut fixture = Fixture::training();
    let mut response = request_fault(&mut fixture, "n1");
    expect_fault_directive(&mut fixture);
    lose_leadership(&mut fixture, None);
    let error = response.try_recv().unwrap().unwrap_err();
    assert_eq!(error, LeaderError::OutcomeUnknown { leader: None });
}
