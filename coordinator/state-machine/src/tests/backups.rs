//! Tests of replicating a checkpoint that only one node has.

use convoy_common::ids::{Generation, NodeId, SlotIndex, StepIndex, WorkerId};

use super::fixtures::*;
use crate::backups::shortfalls;
use crate::command::{Command, Outcome};
use crate::scheduler::{blocked_restore_nodes, is_state_unreachable, worker_to_relocate};

/// The target node and the source nodes of the next copy.
pub(super) fn next_copy(scenario: &Scenario) -> Option<(NodeId, Vec<NodeId>)> {
    let first = *shortfalls(&scenario.cluster, scenario.job()).first()?;
    let (to, _) = first
        .candidates()
        .min_by_key(|(_, rank)| std::cmp::Reverse(*rank))?;
    let from = first.sources().map(|holder| holder.node.clone());
    Some((to.clone(), from.collect()))
}

pub(super) fn copy_stored(scenario: &Scenario, name: &str, incarnation: u64) -> Command {
    Command::CopyKept {
        agent: agent(name, incarnation),
        job: scenario.id.clone(),
        generation: Generation(1),
        step: StepIndex(4),
        folder: format!("/{name}/digits-1/step-00000004"),
        is_shared: false,
    }
}

pub(super) fn evict_workers(scenario: &mut Scenario) {
    for index in [0, 1] {
        let worker = scenario.job().worker_ref(WorkerId(index)).unwrap();
        let reason = "its node is lost".to_owned();
        scenario.apply_ok(Command::EvictWorker { worker, reason });
    }
}

#[test]
fn checkpoint_of_a_job_on_one_node_is_copied_to_another_one() {
    let mut scenario = Scenario::saved_on_one_node();
    assert_eq!(next_copy(&scenario), Some((node("b"), vec![node("a")])));
    let copied = copy_stored(&scenario, "b", 2);
    assert_eq!(scenario.apply_ok(copied.clone()), Outcome::Done);
    assert_eq!(scenario.apply_ok(copied), Outcome::Unchanged);
    assert_eq!(next_copy(&scenario), None);
}

fn register_ephemeral(scenario: &mut Scenario, name: &str, incarnation: u64) {
    let mut command = register_with_copies(name, incarnation);
    if let Command::RegisterNode { offer, .. } = &mut command {
        let (label, value) = convoy_common::scheduling::EPHEMERAL_LABEL;
        offer.labels.insert(label.to_owned(), value.to_owned());
    }
    scenario.apply_ok(command);
}

#[test]
fn checkpoint_on_ephemeral_nodes_gets_a_copy_on_a_stable_one() {
    let mut scenario = Scenario::saved_on_one_node();
    for (name, incarnation) in [("a", 1), ("b", 2), ("c", 3)] {
        register_ephemeral(&mut scenario, name, incarnation);
    }
    let mut with_stable = Scenario::saved_on_one_node();
    with_stable.cluster = scenario.cluster.clone();
    with_stable.apply_ok(register_with_copies("z", 4));
    assert_eq!(next_copy(&with_stable).unwrap().0, node("z"));

    scenario.apply_ok(copy_stored(&scenario, "b", 2));
    assert!(shortfalls(&scenario.cluster, scenario.job()).is_empty());
    scenario.apply_ok(register_with_copies("z", 4));
    assert_eq!(next_copy(&scenario).unwrap().0, node("z"));
    scenario.apply_ok(copy_stored(&scenario, "z", 4));
    assert!(shortfalls(&scenario.cluster, scenario.job()).is_empty());
}

#[test]
fn job_waits_for_its_lost_node_until_another_node_has_a_copy() {
    let mut scenario = Scenario::saved_on_one_node();
    scenario.apply_ok(node_lost("a", 1));
    evict_workers(&mut scenario);
    assert_eq!(
        blocked_restore_nodes(&scenario.cluster, scenario.job()),
        [&node("a")]
    );
    assert_eq!(
        next_copy(&scenario),
        Some((node("b"), vec![])),
        "b may share the folder"
    );
    scenario.apply_ok(copy_stored(&scenario, "b", 2));
    let slot = |worker| (WorkerId(worker), node("b"), SlotIndex(worker));
    let placements = replacements(&scenario.cluster, scenario.job());
    assert_eq!(placements, [slot(0), slot(1)]);
}

#[test]
fn checkpoint_is_copied_to_the_nodes_of_restarted_workers() {
    let mut scenario = Scenario::saved_on_one_node();
    scenario.apply_ok(register_with_copies("c", 3));
    scenario.apply_ok(node_lost("a", 1));
    evict_workers(&mut scenario);
    scenario.apply_ok(Command::ReplaceWorkers {
        job: scenario.id.clone(),
        placements: vec![
            (WorkerId(0), node("b"), SlotIndex(0)),
            (WorkerId(1), node("c"), SlotIndex(0)),
        ],
    });
    assert!(
        is_state_unreachable(scenario.job()),
        "they could but begin anew"
    );
    scenario.apply_ok(register_with_copies("a", 4));
    assert_eq!(
        next_copy(&scenario),
        Some((node("b"), vec![node("a")])),
        "a has room, and nobody is left to be started there"
    );
    let relocated = |scenario: &Scenario| worker_to_relocate(&scenario.cluster, scenario.job());
    assert_eq!(relocated(&scenario), scenario.job().worker_ref(WorkerId(0)));
    scenario.apply_ok(copy_stored(&scenario, "b", 2));
    assert!(!is_state_unreachable(scenario.job()));
    assert_eq!(relocated(&scenario), None);
}

#[test]
fn copy_on_a_draining_node_is_replaced() {
    let mut scenario = Scenario::saved_on_one_node();
    scenario.apply_ok(copy_stored(&scenario, "b", 2));
    scenario.apply_ok(register_with_copies("c", 3));
    let drain = |name| Command::DrainNode {
        node: node(name),
        reason: Some("new disks".to_owned()),
    };
    scenario.apply_ok(drain("a"));
    assert_eq!(
        next_copy(&scenario),
        Some((node("c"), vec![node("a"), node("b")]))
    );
}

#[test]
fn copy_on_a_node_without_workers_of_the_job_is_deleted_by_its_agent() {
    let mut scenario = Scenario::saved_on_one_node();
    scenario.apply_ok(copy_stored(&scenario, "b", 2));
    let by = worker0_fence(&scenario.id, 1);
    scenario.apply_ok(Command::CommitCheckpoint {
        worker: by.worker.clone(),
        key: checkpoint(8, false),
        slices: vec![slice(0, 6), slice(1, 6)],
    });
    let step = StepIndex(4);
    scenario.apply_ok(Command::ReleaseCheckpoint {
        job: scenario.id.clone(),
        step,
    });
    let orphans = |scenario: &Scenario| {
        let orphans = scenario.job().orphaned_copies();
        orphans
            .map(|(_, holder)| holder.node.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(orphans(&scenario), [node("b")]);
    let deleted = Command::CopyDeleted {
        agent: agent("b", 2),
        job: scenario.id.clone(),
        generation: Generation(1),
        step,
    };
    assert_eq!(scenario.apply_ok(deleted), Outcome::Done);
    assert_eq!(orphans(&scenario), []);
    assert_eq!(
        scenario.job().released.len(),
        1,
        "node a has its own to delete"
    );
}
