//! Tests of the slots reserved for lost workers: no other job gets them, and two jobs never
//! deadlock on each other's slots.

use convoy_common::ids::{JobId, NodeId, SlotIndex, WorkerId};
use convoy_common::inputs::{Digest, InputKind};
use convoy_common::scheduling::{JobRequest, Priority};

use super::fixtures::*;
use crate::command::Command;
use crate::scheduler::{SchedulerContext, schedule};
use crate::spec::StoredSpec;
use crate::version::ClusterVersion;

/// An elastic cluster with these (name, slots) nodes. All agents have incarnation 1.
fn cluster(nodes: &[(&str, u32)]) -> Scenario {
    let mut scenario = Scenario {
        cluster: crate::Cluster::at_version(ClusterVersion::ELASTIC),
        id: job("digits-1"),
    };
    for (name, slots) in nodes {
        scenario.apply_ok(register(name, 1, *slots));
    }
    scenario
}

/// A job that can't train with fewer than `workers` workers.
fn submit_rigid(workers: u32) -> Command {
    let mut spec = serde_json::to_value(spec()).unwrap();
    spec["bounds"]["min_workers"] = workers.into();
    let spec: StoredSpec = serde_json::from_value(spec).unwrap();
    Command::SubmitJob {
        request: Default::default(),
        spec,
        workers,
    }
}

/// Submits a job and forms its first generation on these slots.
fn train(scenario: &mut Scenario, submission: Command, slots: &[(&str, u32)]) -> JobId {
    let crate::Outcome::Submitted(id) = scenario.apply_ok(submission) else {
        panic!("it is a submission");
    };
    scenario.apply_ok(place_workers(&id, slots));
    let formation = formation(scenario.cluster.job(&id).unwrap(), 1, 0);
    scenario.apply_ok(Command::FormGeneration(formation));
    id
}

fn submit_job(workers: u32) -> Command {
    submit(1, workers).command
}

fn kill_worker(scenario: &mut Scenario, id: &JobId, index: u32) {
    let job = scenario.cluster.job(id).unwrap();
    let worker = job.worker_ref(WorkerId(index)).unwrap();
    let node = job.workers[&WorkerId(index)].node.clone();
    scenario.apply_ok(Command::WorkerEnded {
        agent: agent(node.as_str(), 1),
        worker,
        exit_report: sigkill_report(),
    });
}

/// Marks the node as lost and evicts its workers.
fn lose_node(scenario: &mut Scenario, name: &str) {
    scenario.apply_ok(node_lost(name, 1));
    let node = node(name);
    let holders = scenario.cluster.holders_on(&node);
    let holders: Vec<_> = holders.map(|(_, worker)| worker.clone()).collect();
    for worker in holders {
        let reason = "its node is lost".to_owned();
        scenario.apply_ok(Command::EvictWorker { worker, reason });
    }
}

/// The (worker, node, slot) at which each lost worker would be restarted.
fn restart_slots(scenario: &Scenario, id: &JobId) -> Vec<(u32, String, u32)> {
    let job = scenario.cluster.job(id).unwrap();
    let placements = replacements(&scenario.cluster, job);
    let to_plain =
        |(worker, node, slot): (WorkerId, NodeId, SlotIndex)| (worker.0, node.to_string(), slot.0);
    placements.into_iter().map(to_plain).collect()
}

fn is_placed(scenario: &Scenario, id: &JobId) -> bool {
    let job = scenario.cluster.job(id).unwrap();
    matches!(decide(&scenario.cluster, job), Decision::Place(_))
}

#[test]
fn slot_of_a_killed_worker_is_not_given_to_a_queued_job() {
    let mut scenario = cluster(&[("a", 3)]);
    let first = train(
        &mut scenario,
        submit_job(3),
        &[("a", 0), ("a", 1), ("a", 2)],
    );
    scenario.apply_ok(submit_job(1));
    let next = job("digits-2");
    kill_worker(&mut scenario, &first, 1);
    assert!(!is_placed(&scenario, &next));
    assert_eq!(
        status_message(&scenario.cluster, &next),
        "waiting for 1 more worker slot: 1 needed, 0 free on 1 node with 3 slots, 1 reserved to replace lost workers of digits-1"
    );
    assert_eq!(restart_slots(&scenario, &first), [(1, "a".to_owned(), 1)]);
    let placements = vec![(WorkerId(1), node("a"), SlotIndex(1))];
    scenario.apply_ok(Command::ReplaceWorkers {
        job: first.clone(),
        placements,
    });
    scenario.apply_ok(Command::CancelJob {
        job: first.clone(),
        reason: "no more".to_owned(),
    });
    kill_worker(&mut scenario, &first, 1);
    assert!(
        is_placed(&scenario, &next),
        "nobody comes back to a job that is over"
    );
}

#[test]
fn killed_worker_gets_its_slot_back_although_an_older_job_lacks_one() {
    let mut scenario = cluster(&[("a", 2), ("b", 1)]);
    let older = train(&mut scenario, submit_job(2), &[("a", 0), ("b", 0)]);
    let newer = train(&mut scenario, submit_job(1), &[("a", 1)]);
    lose_node(&mut scenario, "b");
    assert_eq!(restart_slots(&scenario, &older), [], "there is no room");
    kill_worker(&mut scenario, &newer, 0);
    assert_eq!(restart_slots(&scenario, &older), []);
    assert_eq!(restart_slots(&scenario, &newer), [(0, "a".to_owned(), 1)]);
}

#[test]
fn jobs_below_their_minimum_do_not_deadlock_on_each_others_slots() {
    let mut scenario = cluster(&[("a", 1), ("b", 1), ("c", 2)]);
    let older = train(&mut scenario, submit_rigid(2), &[("a", 0), ("c", 0)]);
    let newer = train(&mut scenario, submit_rigid(2), &[("b", 0), ("c", 1)]);
    lose_node(&mut scenario, "c");
    kill_worker(&mut scenario, &newer, 0);
    assert_eq!(
        restart_slots(&scenario, &older),
        [(1, "b".to_owned(), 0)],
        "it has one worker left"
    );
    kill_worker(&mut scenario, &older, 0);
    let both = [(0, "a".to_owned(), 0), (1, "b".to_owned(), 0)];
    assert_eq!(restart_slots(&scenario, &older), both);
    assert_eq!(
        restart_slots(&scenario, &newer),
        [],
        "one slot would be no use"
    );
    lose_node(&mut scenario, "a");
    scenario.apply_ok(submit_job(1));
    assert_eq!(restart_slots(&scenario, &older), []);
    assert!(
        is_placed(&scenario, &job("digits-3")),
        "neither can use the last slot"
    );
}

#[test]
fn failed_start_is_not_retried_on_a_reserved_slot() {
    let mut scenario = cluster(&[("a", 2), ("b", 1)]);
    let first = train(&mut scenario, submit_job(2), &[("a", 0), ("b", 0)]);
    scenario.apply_ok(submit_job(1));
    let next = job("digits-2");
    scenario.apply_ok(place_workers(&next, &[("a", 1)]));
    kill_worker(&mut scenario, &first, 1);
    let next = scenario.cluster.job(&next).unwrap();
    let is_tried = |tried: &NodeId| *tried == node("a");
    let placements =
        plan(&scenario.cluster).replacements(&scenario.cluster, next, |_| true, is_tried);
    assert_eq!(placements, [], "node b has one slot, which is kept");
}

#[test]
fn slot_on_an_excluded_node_is_not_reserved() {
    let mut scenario = cluster(&[("a", 1), ("b", 1)]);
    let first = train(&mut scenario, submit_job(2), &[("a", 0), ("b", 0)]);
    scenario.apply_ok(submit_job(1));
    let worker = scenario
        .cluster
        .job(&first)
        .unwrap()
        .worker_ref(WorkerId(1));
    scenario.apply_ok(Command::ExcludeNode {
        worker: worker.unwrap(),
        reason: "other bits".to_owned(),
        numerics: None,
        has_changed_code: false,
    });
    kill_worker(&mut scenario, &first, 1);
    assert_eq!(restart_slots(&scenario, &first), []);
    assert!(is_placed(&scenario, &job("digits-2")));
}

#[test]
fn worker_that_keeps_failing_to_start_is_retried_but_blocks_no_waiting_job() {
    let mut scenario = cluster(&[("a", 2)]);
    let first = train(&mut scenario, submit_job(2), &[("a", 0), ("a", 1)]);
    scenario.apply_ok(submit_job(1));
    let next = job("digits-2");
    kill_worker(&mut scenario, &first, 1);
    for _ in 0..4 {
        assert!(!is_placed(&scenario, &next));
        let placements = vec![(WorkerId(1), node("a"), SlotIndex(1))];
        scenario.apply_ok(Command::ReplaceWorkers {
            job: first.clone(),
            placements,
        });
        kill_worker(&mut scenario, &first, 1);
    }
    assert!(is_placed(&scenario, &next));
    assert_eq!(restart_slots(&scenario, &first), [(1, "a".to_owned(), 1)]);
}

#[test]
fn slots_are_reserved_for_workers_on_a_draining_node() {
    let mut scenario = cluster(&[("a", 1), ("b", 1)]);
    train(&mut scenario, submit_job(1), &[("a", 0)]);
    scenario.apply_ok(Command::DrainNode {
        node: node("a"),
        reason: Some("new disks".to_owned()),
    });
    scenario.apply_ok(submit_job(1));
    assert!(!is_placed(&scenario, &job("digits-2")));
}

fn submit_urgent(workers: u32) -> Command {
    let request = JobRequest {
        priority: Priority::High,
        ..JobRequest::default()
    };
    Command::SubmitJob {
        spec: spec(),
        workers,
        request,
    }
}

fn newest_cluster(nodes: &[(&str, u32)]) -> Scenario {
    let mut scenario = cluster(nodes);
    scenario.apply_ok(Command::SetClusterVersion {
        version: ClusterVersion::NEWEST,
    });
    scenario
}

#[test]
fn survivor_that_cannot_save_the_state_is_not_preempted() {
    let mut scenario = newest_cluster(&[("a", 1), ("b", 1)]);
    train(&mut scenario, submit_rigid(2), &[("a", 0), ("b", 0)]);
    lose_node(&mut scenario, "b");
    scenario.apply_ok(submit_urgent(1));
    assert_eq!(plan(&scenario.cluster).commands, []);
}

#[test]
fn job_too_large_for_the_remaining_nodes_blocks_no_other_job() {
    let mut scenario = newest_cluster(&[("a", 2), ("b", 1)]);
    train(&mut scenario, submit_rigid(2), &[("a", 0), ("a", 1)]);
    lose_node(&mut scenario, "a");
    scenario.apply_ok(submit_job(1));
    assert!(is_placed(&scenario, &job("digits-2")));
}

#[test]
fn another_job_is_preempted_when_a_paused_job_fails_to_leave() {
    let mut scenario = newest_cluster(&[("a", 2)]);
    let first = train(&mut scenario, submit_job(1), &[("a", 0)]);
    let second = train(&mut scenario, submit_job(1), &[("a", 1)]);
    scenario.apply_ok(Command::PauseJob {
        job: second,
        reason: String::new(),
    });
    scenario.apply_ok(submit_urgent(1));
    let shrunk = |now_unix_ms| {
        let context = SchedulerContext {
            now_unix_ms,
            resize_ms: 30_000,
            holders: &Default::default(),
        };
        schedule(&scenario.cluster, context)
            .commands
            .first()
            .and_then(Command::job)
            .cloned()
    };
    assert_eq!([shrunk(299_000), shrunk(300_000)], [None, Some(first)]);
}

#[test]
fn job_prefers_the_node_that_has_its_inputs() {
    let mut scenario = newest_cluster(&[("a", 2), ("b", 2)]);
    scenario.apply_ok(submit_job(1));
    let data = Digest([2; 32]);
    scenario.apply_ok(Command::PinInputs {
        job: scenario.id.clone(),
        pins: [(InputKind::Data, data)].into(),
    });
    let holders = &[(data, [node("b")].into())].into();
    let plan = schedule(
        &scenario.cluster,
        SchedulerContext {
            now_unix_ms: 0,
            resize_ms: 0,
            holders,
        },
    );
    assert_eq!(plan.commands, [place_workers(&scenario.id, &[("b", 0)])]);
}

#[test]
fn job_that_was_paused_meanwhile_is_not_placed() {
    let mut scenario = newest_cluster(&[("a", 1)]);
    scenario.apply_ok(submit_job(1));
    let placement = plan(&scenario.cluster).commands.remove(0);
    scenario.apply_ok(Command::PauseJob {
        job: scenario.id.clone(),
        reason: String::new(),
    });
    assert!(scenario.cluster.apply(placement).is_err());
}
