//! Tests of draining and removing nodes.

use convoy_common::ids::{Generation, StepIndex, WorkerId};

use super::fixtures::*;
use crate::Rejection;
use crate::command::Command;
use crate::version::ClusterVersion;
use crate::view::node_view;

/// Two workers train on node `a`.
fn training() -> Scenario {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::NEWEST;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario
}

fn is_drained(scenario: &Scenario) -> bool {
    let id = node("a");
    node_view(&scenario.cluster, &id, scenario.cluster.node(&id).unwrap()).is_drained
}

fn evict(scenario: &mut Scenario, index: u32) {
    let worker = scenario.job().worker_ref(WorkerId(index)).unwrap();
    let reason = "its node drains".to_owned();
    scenario.apply_ok(Command::EvictWorker { worker, reason });
}

fn remove() -> Command {
    Command::RemoveNode { node: node("a") }
}

#[test]
fn node_is_drained_once_all_its_worker_processes_have_exited() {
    let mut scenario = training();
    scenario.apply_ok(Command::DrainNode {
        node: node("a"),
        reason: Some("new disks".to_owned()),
    });
    for index in [0, 1] {
        evict(&mut scenario, index);
        assert!(!is_drained(&scenario), "its process may still be there");
        let worker = scenario.job().worker_ref(WorkerId(index)).unwrap();
        scenario.apply_ok(worker_exited(worker));
    }
    assert!(is_drained(&scenario));
    let reason = None;
    let node = node("a");
    scenario.apply_ok(Command::DrainNode { node, reason });
    assert!(!is_drained(&scenario), "it accepts workers again");
}

#[test]
fn node_can_be_removed_once_its_agent_is_lost_and_its_workers_are_evicted() {
    let mut scenario = training();
    scenario.assert_rejected(remove(), &Rejection::NodeIsAlive { node: node("a") });
    scenario.apply_ok(node_lost("a", 1));
    let workers = |workers| Rejection::NodeHasWorkers {
        node: node("a"),
        workers,
    };
    assert_eq!(
        workers(2).to_string(),
        "node a is lost, but the coordinator is still removing 2 workers from it; try again in a few seconds"
    );
    scenario.assert_rejected(remove(), &workers(2));
    evict(&mut scenario, 0);
    scenario.assert_rejected(remove(), &workers(1));
    evict(&mut scenario, 1);
    scenario.apply_ok(remove());
    assert_eq!(scenario.cluster.nodes().count(), 0);
    assert_eq!(scenario.cluster.slot_holders().count(), 0);
    scenario.cluster.check_indexes();
    scenario.assert_rejected(remove(), &Rejection::UnknownNode { node: node("a") });
    scenario.apply_ok(register("a", 1, 2));
    assert!(scenario.cluster.node(&node("a")).unwrap().accepts_workers());
}

#[test]
fn lost_node_shows_only_the_slots_of_workers_that_still_belong_to_a_job() {
    let used_slots = |scenario: &Scenario| {
        let id = node("a");
        let view = node_view(&scenario.cluster, &id, scenario.cluster.node(&id).unwrap());
        view.used.len()
    };
    let mut scenario = training();
    evict(&mut scenario, 0);
    assert_eq!(used_slots(&scenario), 2, "its process has yet to end");
    scenario.apply_ok(node_lost("a", 1));
    assert_eq!(used_slots(&scenario), 1);
    evict(&mut scenario, 1);
    assert_eq!(used_slots(&scenario), 0);
}

#[test]
fn lost_node_on_which_a_job_ended_can_be_removed() {
    let mut scenario = training();
    let job = scenario.id.clone();
    let reason = "no more".to_owned();
    scenario.apply_ok(node_lost("a", 1));
    scenario.apply_ok(Command::CancelJob { job, reason });
    scenario.apply_ok(remove());
    assert!(!scenario.job().has_processes());
}

#[test]
fn checkpoint_location_is_its_copy_after_the_original_node_is_removed() {
    let mut scenario = Scenario::saved_on_one_node();
    let copy = "/b/digits-1/step-00000004";
    scenario.apply_ok(Command::CopyKept {
        agent: agent("b", 2),
        job: scenario.id.clone(),
        generation: Generation(1),
        step: StepIndex(4),
        folder: copy.to_owned(),
        is_shared: false,
    });
    scenario.apply_ok(node_lost("a", 1));
    evict(&mut scenario, 0);
    evict(&mut scenario, 1);
    scenario.apply_ok(remove());
    let locations = scenario.job().checkpoints[0].describe_locations();
    assert_eq!(locations, format!("{copy} on node b"));
}

#[test]
fn removing_a_node_drops_its_copies_from_cancelled_jobs() {
    let mut scenario = Scenario::saved_on_one_node();
    let job = scenario.id.clone();
    let reason = "no more".to_owned();
    scenario.apply_ok(Command::CancelJob { job, reason });
    scenario.apply_ok(node_lost("a", 1));
    assert!(scenario.job().has_files_on(&node("a")));
    scenario.apply_ok(remove());
    assert!(!scenario.job().has_files_on(&node("a")));
}
