//! Faults that agents cause on purpose, or don't.

use convoy_common::ids::NodeId;
use convoy_state_machine::Rejection;
use tokio::sync::oneshot;

use super::super::{AgentDirective, AgentReport, ClientRequest, Event, Refused, Reply, WireFault};
use super::leadership::lose;
use super::scene::Scene;
use crate::command_log::Log;

type Answer = oneshot::Receiver<Result<String, Refused>>;

fn disturb<L: Log>(scene: &mut Scene<L>, node: &str) -> Answer {
    let (reply, answer) = oneshot::channel();
    scene.handle(Event::Client(ClientRequest::Disturb {
        node: NodeId::try_from(node.to_owned()).unwrap(),
        fault: WireFault(vec![1, 2, 3]),
        reply: Reply(reply),
    }));
    answer
}

/// The number of the fault that the agent was told to cause, which is as it came.
fn told<L: Log>(scene: &mut Scene<L>) -> u64 {
    match scene.read_agent().pop() {
        Some(AgentDirective::Disturb { request, fault }) => {
            assert_eq!(fault, WireFault(vec![1, 2, 3]));
            request
        }
        other => panic!("{other:?} instead of a fault"),
    }
}

#[test]
fn agent_says_what_it_did_or_why_it_did_nothing() {
    let mut scene = Scene::training();
    let mut answer = disturb(&mut scene, "n1");
    let request = told(&mut scene);
    let done = Ok("killed a worker".to_owned());
    scene.agent_reports(AgentReport::Disturbed { request, done });
    assert_eq!(answer.try_recv().unwrap().unwrap(), "killed a worker");

    let mut answer = disturb(&mut scene, "n1");
    let request = told(&mut scene);
    let done = Err("no".to_owned());
    scene.agent_reports(AgentReport::Disturbed { request, done });
    let refused = answer.try_recv().unwrap().unwrap_err();
    assert_eq!(refused.to_string(), "node n1 was not disturbed: no");
}

#[test]
fn unknown_node_is_refused_and_agent_that_does_not_answer_is_not_waited_for_without_end() {
    let mut scene = Scene::training();
    let refused = disturb(&mut scene, "n7").try_recv().unwrap().unwrap_err();
    let unknown = matches!(refused, Refused::State(Rejection::UnknownNode { .. }));
    assert!(unknown, "{refused}");

    let mut answer = disturb(&mut scene, "n1");
    let request = told(&mut scene);
    scene.pass_ms(13_000, &[0, 1]);
    let refused = answer.try_recv().unwrap().unwrap_err().to_string();
    assert!(refused.contains("did not answer within 12"), "{refused}");
    // Too late, and to nobody.
    let done = Ok(String::new());
    scene.agent_reports(AgentReport::Disturbed { request, done });
}

#[test]
fn fault_of_which_a_leader_was_relieved_may_have_been_caused() {
    let mut scene = Scene::training();
    let mut answer = disturb(&mut scene, "n1");
    told(&mut scene);
    lose(&mut scene, None);
    let refused = answer.try_recv().unwrap().unwrap_err();
    assert_eq!(refused, Refused::Undecided { leader: None });
}
