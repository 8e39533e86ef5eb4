//! Tests what happens to sessions, requests and timeouts when a coordinator wins or loses
//! leadership.

use convoy_common::ids::Incarnation;
use convoy_consensus::{ProposalError, ReplicaId, Role};
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::node::NodeState;
use tokio::sync::oneshot;

use super::super::{AgentDirective, Event, LeaderError, Reply, StateRead, WorkerDirective};
use super::fixture::{Fixture, job_id, node};
use crate::command_log::{Log, LogEvent};

fn set_role<L: Log>(fixture: &mut Fixture<L>, role: Role) {
    fixture.handle(Event::Log(vec![LogEvent::RoleChanged(role)]));
}

pub(super) fn lose_leadership<L: Log>(fixture: &mut Fixture<L>, leader: Option<ReplicaId>) {
    set_role(fixture, Role::Follower { term: 2, leader });
}

pub(super) fn win_leadership<L: Log>(fixture: &mut Fixture<L>, term: u64) {
    let is_settled = true;
    set_role(fixture, Role::Leader { term, is_settled });
}

#[test]
fn sessions_end_when_the_next_leader_is_known() {
    let mut fixture = Fixture::training();
    lose_leadership(&mut fixture, None);
    assert_eq!(
        fixture.close_error(0),
        None,
        "it waits to be told who leads"
    );
    lose_leadership(&mut fixture, Some(ReplicaId(2)));
    let error = fixture.close_error(0);
    assert!(
        matches!(error, Some(LeaderError::NotLeader { .. })),
        "{error:?}"
    );
}

#[test]
fn sessions_end_without_a_redirect_when_no_leader_is_elected() {
    let mut fixture = Fixture::training();
    lose_leadership(&mut fixture, None);
    fixture.advance_ms(600, &[]);
    let error = fixture.close_error(0);
    assert_eq!(error, Some(LeaderError::NotLeader { leader: None }));
}

#[test]
fn follower_rejects_client_requests() {
    let mut fixture = Fixture::training();
    lose_leadership(&mut fixture, None);
    let error = Err(LeaderError::NotLeader { leader: None });
    assert_eq!(fixture.submit(2, 2), error);
    let job = job_id("talk-1");
    let response = fixture.request(|reply| StateRead::Describe { job, reply });
    assert!(matches!(response, Err(LeaderError::NotLeader { .. })));
}

#[test]
fn requests_are_deferred_until_the_new_leader_is_ready() {
    let mut fixture = Fixture::training();
    lose_leadership(&mut fixture, None);
    let is_settled = false;
    set_role(
        &mut fixture,
        Role::Leader {
            term: 3,
            is_settled,
        },
    );
    let (reply, mut response) = oneshot::channel();
    let job = job_id("talk-1");
    let reply = Reply(reply);
    fixture.handle(Event::client(StateRead::Describe { job, reply }));
    assert!(response.try_recv().is_err(), "not yet");
    win_leadership(&mut fixture, 3);
    let view = response.try_recv().unwrap().unwrap();
    assert_eq!(view.term, 3);
}

#[test]
fn new_leader_gives_peers_an_extra_grace_period() {
    let mut fixture = Fixture::training();
    lose_leadership(&mut fixture, None);
    win_leadership(&mut fixture, 3);
    fixture.agent_sends_heartbeats = false;
    let live_members = |fixture: &Fixture<_>| {
        let members = fixture.generation().members;
        let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
        members
            .iter()
            .filter(|member| job.is_live(&member.worker))
            .count()
    };
    fixture.advance_ms(5_800, &[]);
    assert_eq!(live_members(&fixture), 2);
    fixture.advance_ms(1_000, &[]);
    assert_eq!(live_members(&fixture), 0, "given up on");
    let reason = fixture.reason();
    assert!(reason.contains("no heartbeat for 6."), "{reason}");
}

#[test]
fn new_leader_of_a_thousand_nodes_waits_two_seconds_more() {
    let mut fixture = Fixture::training();
    for number in 1..1_000 {
        fixture.attach_agent(&format!("idle-{number}"), 1);
    }
    lose_leadership(&mut fixture, None);
    win_leadership(&mut fixture, 3);
    let lost_nodes = |fixture: &Fixture<_>| {
        let nodes = fixture.leader.cluster.nodes();
        nodes
            .filter(|(_, node)| node.state != NodeState::Alive)
            .count()
    };
    fixture.advance_ms(7_800, &[]);
    assert_eq!(lost_nodes(&fixture), 0);
    fixture.advance_ms(1_000, &[]);
    assert!(lost_nodes(&fixture) >= 999);
}

#[test]
fn large_cluster_uses_slower_heartbeats_and_longer_timeouts() {
    let mut fixture = Fixture::training();
    for number in 0..1_000 {
        fixture.attach_agent(&format!("idle-{number}"), 1);
    }
    fixture.take_agent_directives();
    fixture.advance_ms(5_800, &[0, 1]);
    let is_slowed = |directive| matches!(directive, AgentDirective::Welcome { slowdown: 2, .. });
    assert!(fixture.take_agent_directives().into_iter().any(is_slowed));
    let is_alive = |fixture: &Fixture<_>| {
        fixture
            .leader
            .cluster
            .node(&node("idle-0"))
            .unwrap()
            .is_alive()
    };
    assert!(is_alive(&fixture));
    fixture.advance_ms(400, &[0, 1]);
    assert!(!is_alive(&fixture));
}

#[test]
fn workers_that_reconnect_to_a_new_leader_keep_training() {
    let mut fixture = Fixture::training();
    lose_leadership(&mut fixture, None);
    win_leadership(&mut fixture, 3);
    fixture.attach_agent("n1", 2);
    for worker in 0..2 {
        fixture.attach(worker);
        let directives = fixture.take_directives(worker);
        assert!(
            matches!(directives.as_slice(), [WorkerDirective::Go { .. }]),
            "{directives:?}"
        );
    }
    fixture.advance_ms(10_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn worker_known_only_to_a_later_leader_gets_a_retryable_error() {
    let mut fixture = Fixture::training();
    let mut worker = fixture.worker(0);
    worker.incarnation = Incarnation(worker.incarnation.0 + 100);
    let error = fixture.attach_as(&worker).unwrap_err();
    assert!(matches!(error, LeaderError::RetryLater(_)), "{error}");
}

#[test]
fn attempts_of_a_new_leader_have_its_term() {
    let mut fixture = Fixture::attached();
    lose_leadership(&mut fixture, None);
    win_leadership(&mut fixture, 9);
    fixture.attach_agent("n1", 2);
    fixture.attach(0);
    fixture.attach(1);
    assert_eq!(fixture.expect_stop(0).term, 9);
}

#[test]
fn unconfirmed_read_gets_a_retryable_error() {
    let fixture = Fixture::training();
    let error = LeaderError::from_log_error(
        ProposalError::TimedOut { ticks: 18 },
        &fixture.leader.directory,
    );
    assert!(matches!(error, LeaderError::RetryLater(_)), "{error}");
}

#[test]
fn command_that_may_still_be_applied_reports_an_unknown_outcome() {
    let fixture = Fixture::training();
    let error =
        LeaderError::from_log_error(ProposalError::OutcomeUnknown, &fixture.leader.directory);
    assert_eq!(error, LeaderError::OutcomeUnknown { leader: None });
    assert!(
        error.to_string().ends_with("may still take effect"),
        "{error}"
    );
}
