//! Leadership is won and lost.

use convoy_common::ids::Incarnation;
use convoy_consensus::{ProposalError, ReplicaId, Role};
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::node::NodeState;
use tokio::sync::oneshot;

use super::super::{AgentDirective, ClientRequest, Event, Refused, Reply, WorkerDirective};
use super::scene::{Scene, job_id, node};
use crate::command_log::{Log, LogEvent};

fn role<L: Log>(scene: &mut Scene<L>, role: Role) {
    scene.handle(Event::Log(vec![LogEvent::RoleChanged(role)]));
}

pub(super) fn lose<L: Log>(scene: &mut Scene<L>, leader: Option<ReplicaId>) {
    role(scene, Role::Follower { term: 2, leader });
}

pub(super) fn win<L: Log>(scene: &mut Scene<L>, term: u64) {
    let is_settled = true;
    role(scene, Role::Leader { term, is_settled });
}

#[test]
fn sessions_end_when_the_next_leader_is_known() {
    let mut scene = Scene::training();
    lose(&mut scene, None);
    assert_eq!(scene.closed(0), None, "it waits to be told who leads");
    lose(&mut scene, Some(ReplicaId(2)));
    let why = scene.closed(0);
    assert!(matches!(why, Some(Refused::NotLeader { .. })), "{why:?}");
}

#[test]
fn sessions_end_without_a_name_when_nobody_is_elected() {
    let mut scene = Scene::training();
    lose(&mut scene, None);
    scene.pass_ms(600, &[]);
    let why = scene.closed(0);
    assert_eq!(why, Some(Refused::NotLeader { leader: None }));
}

#[test]
fn follower_answers_nobody() {
    let mut scene = Scene::training();
    lose(&mut scene, None);
    let refused = Err(Refused::NotLeader { leader: None });
    assert_eq!(scene.submit(2, 2), refused);
    let job = job_id("talk-1");
    let described = scene.ask(|reply| ClientRequest::Describe { job, reply });
    assert!(matches!(described, Err(Refused::NotLeader { .. })));
}

#[test]
fn what_comes_before_a_leader_may_act_is_answered_when_it_may() {
    let mut scene = Scene::training();
    lose(&mut scene, None);
    let is_settled = false;
    role(
        &mut scene,
        Role::Leader {
            term: 3,
            is_settled,
        },
    );
    let (reply, mut answer) = oneshot::channel();
    let job = job_id("talk-1");
    let reply = Reply(reply);
    scene.handle(Event::Client(ClientRequest::Describe { job, reply }));
    assert!(answer.try_recv().is_err(), "not yet");
    win(&mut scene, 3);
    let view = answer.try_recv().unwrap().unwrap();
    assert_eq!(view.term, 3);
}

#[test]
fn new_leader_gives_everyone_one_grace_period_more() {
    let mut scene = Scene::training();
    lose(&mut scene, None);
    win(&mut scene, 3);
    scene.agent_is_heard = false;
    let members_live = |scene: &Scene<_>| {
        let members = scene.generation().members;
        let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
        members
            .iter()
            .filter(|member| job.is_live(&member.worker))
            .count()
    };
    scene.pass_ms(5_800, &[]);
    assert_eq!(members_live(&scene), 2);
    scene.pass_ms(1_000, &[]);
    assert_eq!(members_live(&scene), 0, "given up on");
    let reason = scene.reason();
    assert!(reason.contains("no heartbeat for 6."), "{reason}");
}

#[test]
fn new_leader_of_a_thousand_nodes_waits_two_seconds_more() {
    let mut scene = Scene::training();
    for number in 1..1_000 {
        scene.attach_agent(&format!("idle-{number}"), 1);
    }
    lose(&mut scene, None);
    win(&mut scene, 3);
    let lost = |scene: &Scene<_>| {
        let nodes = scene.leader.cluster.nodes();
        nodes
            .filter(|(_, node)| node.state != NodeState::Alive)
            .count()
    };
    scene.pass_ms(7_800, &[]);
    assert_eq!(lost(&scene), 0);
    scene.pass_ms(1_000, &[]);
    assert!(lost(&scene) >= 999);
}

#[test]
fn agents_of_a_large_cluster_are_slowed_down_and_may_be_silent_for_longer() {
    let mut scene = Scene::training();
    for number in 0..1_000 {
        scene.attach_agent(&format!("idle-{number}"), 1);
    }
    scene.read_agent();
    scene.pass_ms(5_800, &[0, 1]);
    let is_slowed = |sent| matches!(sent, AgentDirective::Welcome { slowdown: 2, .. });
    assert!(scene.read_agent().into_iter().any(is_slowed));
    let is_alive = |scene: &Scene<_>| {
        scene
            .leader
            .cluster
            .node(&node("idle-0"))
            .unwrap()
            .is_alive()
    };
    assert!(is_alive(&scene));
    scene.pass_ms(400, &[0, 1]);
    assert!(!is_alive(&scene));
}

#[test]
fn workers_that_come_back_to_a_new_leader_train_on() {
    let mut scene = Scene::training();
    lose(&mut scene, None);
    win(&mut scene, 3);
    scene.attach_agent("n1", 2);
    for worker in 0..2 {
        scene.attach(worker);
        let told = scene.read_all(worker);
        assert!(
            matches!(told.as_slice(), [WorkerDirective::Go { .. }]),
            "{told:?}"
        );
    }
    scene.pass_ms(10_000, &[0, 1]);
    assert_eq!(scene.phase(), JobPhase::Training);
}

#[test]
fn worker_that_only_a_later_leader_knows_is_not_refused_for_good() {
    let mut scene = Scene::training();
    let mut worker = scene.worker(0);
    worker.incarnation = Incarnation(worker.incarnation.0 + 100);
    let refused = scene.attach_as(&worker).unwrap_err();
    assert!(matches!(refused, Refused::NotNow(_)), "{refused}");
}

#[test]
fn attempts_of_a_new_leader_have_its_term() {
    let mut scene = Scene::attached();
    lose(&mut scene, None);
    win(&mut scene, 9);
    scene.attach_agent("n1", 2);
    scene.attach(0);
    scene.attach(1);
    assert_eq!(scene.stop_attempt(0).term, 9);
}

#[test]
fn read_that_nobody_confirms_is_refused() {
    let scene = Scene::training();
    let refused = Refused::by_log(
        ProposalError::TimedOut { ticks: 18 },
        &scene.leader.directory,
    );
    assert!(matches!(refused, Refused::NotNow(_)), "{refused}");
}

#[test]
fn client_whose_command_may_still_be_applied_is_told_so() {
    let scene = Scene::training();
    let refused = Refused::by_log(ProposalError::OutcomeUnknown, &scene.leader.directory);
    assert_eq!(refused, Refused::Undecided { leader: None });
    assert!(
        refused.to_string().ends_with("may be done all the same"),
        "{refused}"
    );
}
