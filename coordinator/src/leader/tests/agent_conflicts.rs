//! Tests how the leader handles two agents that claim the same node id.

use convoy_state_machine::job::JobPhase;

use super::fixture::{Fixture, agent_hello, node};
use crate::command_log::InMemoryLog;
use crate::leader::AgentHello;

/// The hello of a second agent process that claims to be node n1.
fn new_agent(incarnation: u64) -> AgentHello {
    let mut hello = agent_hello("n1", 2);
    hello.agent.incarnation = incarnation;
    hello
}

fn incarnation(fixture: &Fixture<InMemoryLog>) -> u64 {
    let record = fixture.leader.cluster.node(&node("n1")).unwrap();
    record.incarnation
}

#[test]
fn duplicate_of_a_live_agent_is_rejected_with_both_addresses() {
    let mut fixture = Fixture::training();
    let mut duplicate = fixture.start_attach(new_agent(2), "10.0.0.6:4002");
    assert_eq!(duplicate.response(), None, "nobody knows yet");
    fixture.advance_ms(2_000, &[0, 1]);
    let error = duplicate.response().unwrap().unwrap_err().to_string();
    assert!(
        error.starts_with("node n1 already has an agent at 127.0.0.1")
            && error.contains("10.0.0.6:4002"),
        "{error}"
    );
    assert_eq!(incarnation(&fixture), 1);
    assert_eq!(fixture.phase(), JobPhase::Training);
    assert_eq!(fixture.agent_close_error(), None);
}

#[test]
fn restarted_agent_is_admitted_once_the_old_session_has_ended() {
    let mut fixture = Fixture::training();
    let mut successor = fixture.start_attach(new_agent(2), "10.0.0.5:4002");
    fixture.disconnect_agent();
    fixture.advance_ms(100, &[0, 1]);
    assert_eq!(successor.response(), Some(Ok(())));
    assert_eq!(incarnation(&fixture), 2);
    fixture.disconnect_agent();
    let mut successor = fixture.start_attach(new_agent(3), "10.0.0.5:4003");
    fixture.advance_ms(3_500, &[0, 1]);
    assert_eq!(successor.response(), Some(Ok(())), "nobody is heard of");
}

#[test]
fn new_agent_replaces_an_unresponsive_one() {
    let mut fixture = Fixture::training();
    fixture.agent_sends_heartbeats = false;
    let mut successor = fixture.start_attach(new_agent(2), "10.0.0.5:4002");
    fixture.advance_ms(2_500, &[0, 1]);
    assert_eq!(successor.response(), None);
    fixture.advance_ms(1_000, &[0, 1]);
    assert_eq!(successor.response(), Some(Ok(())));
    assert_eq!(incarnation(&fixture), 2);
}

#[test]
fn leaving_agent_does_not_delay_its_successor() {
    let mut fixture = Fixture::training();
    let reason = "it received SIGTERM".to_owned();
    fixture.agent_reports(crate::leader::AgentReport::Leaving { reason });
    let mut successor = fixture.start_attach(new_agent(2), "10.0.0.5:4002");
    assert_eq!(successor.response(), Some(Ok(())));
}

#[test]
fn new_agent_that_disconnected_while_waiting_is_not_registered() {
    let mut fixture = Fixture::training();
    drop(fixture.start_attach(new_agent(2), "10.0.0.5:4002"));
    fixture.disconnect_agent();
    fixture.advance_ms(100, &[0, 1]);
    assert_eq!(incarnation(&fixture), 1);
}
