//! Workers that don't get going before their job has a generation.

use convoy_common::ids::{Generation, NodeId, Rank, ReplicaId, WorkerId};
use convoy_common::owner::OwnerToken;
use convoy_state_machine::Command;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::node::WithheldSlots;
use convoy_state_machine::replica::Replica;
use convoy_state_machine::version::ClusterVersion;

use super::scene::{Scene, agent_hello, job_id, killed, node};
use crate::command_log::InMemoryLog;
use crate::leader::{AgentReport, SessionId, WorkerReport};

const NO_LIBRARY: &str = "could not be started: there is no libtorch";

fn place(scene: &Scene<InMemoryLog>, worker: u32) -> NodeId {
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    job.workers[&WorkerId(worker)].node.clone()
}

/// Worker 1 could not be started on node n2, where that agent has this session.
fn fails_on_n2(scene: &mut Scene<InMemoryLog>, session: SessionId) {
    let worker = scene.next_life_again(1);
    let mut obituary = killed();
    obituary.description = NO_LIBRARY.to_owned();
    let report = AgentReport::Exited {
        worker,
        token: None,
        obituary,
    };
    scene.agent_reports_as("n2", session, report);
}

#[test]
fn worker_that_can_not_start_is_tried_on_another_node() {
    let mut scene = Scene::attached();
    scene.attach_agent("n2", 2);
    scene.dies(1, NO_LIBRARY);
    scene.pass_ms(1_000, &[0]);
    assert_eq!(scene.phase(), JobPhase::Forming);
    assert_eq!(
        [0, 1].map(|worker| place(&scene, worker)),
        [node("n1"), node("n2")]
    );
    scene.next_life_again(1);
    scene.attach(1);
    let attempt = scene.stop_attempt(0);
    scene.form(attempt);
    assert_eq!(scene.phase(), JobPhase::Training);
}

#[test]
fn job_fails_once_its_worker_could_start_nowhere() {
    let mut scene = Scene::attached();
    let session = scene.attach_agent("n2", 2);
    scene.dies(1, NO_LIBRARY);
    scene.pass_ms(1_000, &[0]);
    fails_on_n2(&mut scene, session);
    scene.pass_ms(1_000, &[0]);
    scene.failed_with(&["worker 1 on node n2", NO_LIBRARY]);
}

#[test]
fn worker_that_says_why_it_can_not_go_on_makes_room_for_its_next_life() {
    let mut scene = Scene::attached();
    scene.attach_agent("n2", 2);
    let reason = "cannot listen on 10.0.0.5".to_owned();
    scene.report(1, WorkerReport::Failed { reason });
    scene.pass_ms(200, &[0]);
    assert_eq!(scene.phase(), JobPhase::Forming);
    assert_eq!(place(&scene, 1), node("n2"));
}

#[test]
fn worker_that_its_neighbours_can_not_reach_is_tried_on_another_node() {
    let mut scene = Scene::attached();
    let session = scene.attach_agent("n2", 2);
    let attempt = scene.stop_attempt(0);
    scene.stopped(0, attempt);
    scene.stopped(1, attempt);
    let broken = WorkerReport::Broken {
        attempt,
        generation: Generation(0),
        reason: "no route to rank 1".to_owned(),
        unreachable: vec![Rank(1)],
    };
    scene.report(0, broken);
    for _ in 0..6 {
        let heartbeat = AgentReport::Heartbeat {
            load: None,
            withheld: None,
        };
        scene.agent_reports_as("n2", session, heartbeat);
        scene.pass_ms(1_000, &[0, 1]);
    }
    assert_eq!(scene.phase(), JobPhase::Forming);
    assert_eq!(
        [0, 1].map(|worker| place(&scene, worker)),
        [node("n1"), node("n2")]
    );
}

#[test]
fn slots_that_were_unusable_before_the_cluster_knew_of_that_get_no_workers() {
    let mut scene = Scene::of_new_cluster();
    let mut hello = agent_hello("n1", 2);
    hello.offer.withheld = WithheldSlots::new(2, NO_LIBRARY.to_owned());
    scene.attach_agent_with(hello).unwrap();
    scene.submit(1, 2).unwrap();
    scene.pass_ms(1_000, &[]);
    assert_eq!(scene.phase(), JobPhase::Waiting);
}

#[test]
fn old_coordinator_that_is_gone_holds_up_no_job() {
    let mut scene = Scene::of_new_cluster();
    let description = Replica {
        raft_address: "10.0.0.9:7701".to_owned(),
        api_address: "http://10.0.0.9:7700".to_owned(),
        build: "0.0.9".to_owned(),
        supports: ClusterVersion(3),
    };
    let replica = ReplicaId(9);
    let known = Command::SetCoordinator {
        replica,
        description,
    };
    scene.leader.cluster.apply(known).unwrap();
    let mut hello = agent_hello("n1", 2);
    hello.offer.withheld = WithheldSlots::new(1, NO_LIBRARY.to_owned());
    scene.attach_agent_with(hello).unwrap();
    scene.submit(1, 1).unwrap();
    scene.pass_ms(1_000, &[]);
    assert_eq!(scene.phase(), JobPhase::Forming);
}

#[test]
fn job_waits_for_a_node_that_can_start_workers_and_says_why() {
    let mut scene = Scene::attached();
    let withheld = |slots| {
        let reason = "there is no libtorch".to_owned();
        let withheld = Some(WithheldSlots::new(slots, reason));
        AgentReport::Heartbeat {
            load: None,
            withheld,
        }
    };
    let session = scene.attach_agent("n2", 2);
    scene.agent_reports_as("n2", session, withheld(2));
    scene.dies(1, NO_LIBRARY);
    scene.pass_ms(1_000, &[0]);
    scene.failed_with(&["worker 1 on node n1", NO_LIBRARY]);
    scene.agent_reports(withheld(2));
    let job = scene.submit(2, 2).unwrap();
    let phase = |scene: &Scene<InMemoryLog>| {
        let job = scene.leader.cluster.job(&job).unwrap();
        job.phase.clone()
    };
    assert_eq!(phase(&scene), JobPhase::Waiting);
    scene.agent_reports_as("n2", session, withheld(0));
    assert_eq!(phase(&scene), JobPhase::Forming);
}

#[test]
fn exit_of_a_worker_with_the_same_ids_in_an_earlier_cluster_is_ignored() {
    let mut scene = Scene::attached();
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let (worker, own) = (scene.worker(0), job.token());
    for (token, is_live) in [(OwnerToken(own.0 ^ 1), true), (own, false)] {
        scene.agent_reports(AgentReport::Exited {
            worker: worker.clone(),
            token: Some(token),
            obituary: killed(),
        });
        let current = scene.leader.cluster.current_worker(&worker);
        assert_eq!(current.is_ok_and(|(_, worker)| worker.is_live()), is_live);
    }
}

#[test]
fn job_with_a_range_that_loses_a_node_before_it_trains_starts_with_fewer_workers() {
    let mut scene = Scene::of_new_cluster();
    let version = ClusterVersion::NEWEST;
    let upgrade = Command::SetClusterVersion { version };
    scene.leader.cluster.apply(upgrade).unwrap();
    scene.attach_agent("n2", 1);
    scene.attach_agent("n1", 1);
    let job = scene.submit_range(1, Some(1), 2).unwrap();
    let size = |scene: &Scene<InMemoryLog>| scene.leader.cluster.job(&job).unwrap().size();
    assert_eq!(size(&scene), 2);
    // Only the agent of n1 sends heartbeats.
    scene.pass_ms(20_000, &[]);
    assert_eq!(scene.phase(), JobPhase::Waiting);
    let worker = scene
        .leader
        .cluster
        .job(&job)
        .unwrap()
        .worker_ref(WorkerId(0));
    scene.agent_reports(AgentReport::Exited {
        worker: worker.unwrap(),
        token: None,
        obituary: killed(),
    });
    assert_eq!((scene.phase(), size(&scene)), (JobPhase::Forming, 1));
}

#[test]
fn job_avoids_a_disk_that_refuses_its_files_and_fails_once_all_do() {
    const FULL: &str = "could not be started: No space left on device (os error 28)";
    for (other_slots, is_failed) in [(2, false), (0, true)] {
        let mut scene = Scene::attached();
        scene.leader.is_run = false;
        if other_slots > 0 {
            scene.attach_agent("n2", other_slots);
        }
        scene.dies(1, FULL);
        scene.pass_ms(1_000, &[0]);
        let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
        assert_eq!(job.phase.is_over(), is_failed);
        assert_eq!(job.exclusion(&node("n1")).is_none(), is_failed);
    }
}
