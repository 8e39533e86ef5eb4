//! Tests when a job moves to different hardware after losing all nodes of its kind. Nodes are of
//! one *kind* if they compute bit-identical results.

use convoy_common::ids::StepIndex;
use convoy_state_machine::event::EventKind;
use convoy_state_machine::job::PhaseName;
use convoy_state_machine::numerics::NumericsClass;

use super::fixture::{Fleet, numerics_class};

fn gpu(canary: u8) -> NumericsClass {
    NumericsClass {
        on_gpu: Some(true),
        ..numerics_class(canary)
    }
}

/// The job has lost its only node and waits, because the remaining node `new` is of another kind.
fn stranded(old: NumericsClass, new: NumericsClass, same_hardware: bool) -> Fleet {
    let mut fleet = Fleet::training(old, same_hardware);
    fleet.start_node("new", new);
    fleet.lose_node("old");
    fleet.advance_s(5);
    assert_eq!(fleet.job().state(), PhaseName::Waiting);
    fleet
}

fn assert_moved_to_new_node(fleet: &Fleet) {
    assert_eq!(fleet.training_node(), Some("new"));
    assert_eq!(fleet.job().comparable_until(), Some(StepIndex(4)));
    let events = fleet.fixture.leader.cluster.events().after(0);
    let moves = events.filter(|(_, event)| event.kind == EventKind::JobMoved);
    let steps: Vec<_> = moves.map(|(_, event)| event.subject.step).collect();
    assert_eq!(steps, [Some(StepIndex(4))]);
}

#[test]
fn job_moves_automatically_after_ten_minutes_without_its_kind() {
    let mut fleet = stranded(numerics_class(1), numerics_class(2), false);
    fleet.advance_s(585);
    assert_eq!(fleet.job().state(), PhaseName::Waiting);
    let reason = fleet.fixture.reason();
    assert!(reason.contains("`convoy resume talk-1`"), "{reason}");
    fleet.advance_s(15);
    assert_moved_to_new_node(&fleet);
}

#[test]
fn job_leaves_gpus_for_cpus_only_when_it_is_resumed() {
    let mut fleet = stranded(gpu(1), numerics_class(2), false);
    fleet.advance_s(700);
    assert_eq!(fleet.training_node(), None);
    fleet.resume(false);
    fleet.advance_s(2);
    assert_moved_to_new_node(&fleet);
}

#[test]
fn moving_job_prefers_other_gpus_to_cpus() {
    let mut fleet = stranded(gpu(1), gpu(2), false);
    fleet.start_node("plain", numerics_class(3));
    fleet.resume(false);
    fleet.advance_s(3);
    assert_moved_to_new_node(&fleet);
}

#[test]
fn resumed_job_finds_its_own_kind_among_many_other_nodes() {
    let mut fleet = stranded(numerics_class(1), numerics_class(2), false);
    for number in 0..8 {
        fleet.start_node(&format!("new-{number}"), numerics_class(2));
    }
    fleet.start_node("spare", numerics_class(1));
    fleet.resume(false);
    fleet.advance_s(5);
    assert_eq!(fleet.training_node(), Some("spare"));
    assert_eq!(fleet.job().comparable_until(), None);
    // The earlier resume does not permit a later move.
    fleet.lose_node("spare");
    fleet.advance_s(30);
    assert_eq!(fleet.training_node(), None);
}

#[test]
fn resume_of_a_job_that_trains_allows_no_later_move() {
    let mut fleet = Fleet::training(numerics_class(1), false);
    fleet.resume(false);
    fleet.start_node("new", numerics_class(2));
    fleet.lose_node("old");
    fleet.advance_s(30);
    assert_eq!(fleet.training_node(), None);
}

#[test]
fn same_hardware_job_waits_for_a_node_of_its_kind() {
    let mut fleet = stranded(numerics_class(1), numerics_class(2), true);
    fleet.resume(false);
    fleet.advance_s(700);
    let reason = fleet.fixture.reason();
    assert!(reason.contains("elastic.same_hardware"), "{reason}");
    fleet.lose_node("new");
    fleet.start_node("new", numerics_class(1));
    fleet.advance_s(2);
    assert_eq!(fleet.training_node(), Some("new"));
    assert_eq!(fleet.job().comparable_until(), None);
}

#[test]
fn job_restarted_from_scratch_on_other_hardware_stays_bitwise_comparable() {
    let mut fleet = stranded(numerics_class(1), numerics_class(2), false);
    fleet.resume(true);
    fleet.advance_s(2);
    assert_eq!(fleet.training_node(), Some("new"));
    assert_eq!(fleet.job().comparable_until(), None);
}
