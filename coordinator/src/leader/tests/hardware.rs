//! Stories of jobs whose kind of hardware is gone.

use convoy_common::ids::StepIndex;
use convoy_state_machine::event::EventKind;
use convoy_state_machine::job::PhaseName;
use convoy_state_machine::numerics::NumericsClass;

use super::scene::{Fleet, class};
use crate::leader::JobOrder;

const RESUME: JobOrder = JobOrder::Resume { from_start: false };

fn gpu(canary: u8) -> NumericsClass {
    NumericsClass {
        on_gpu: Some(true),
        ..class(canary)
    }
}

/// The job has lost its only node, and found node `new` to be of another kind.
fn stranded(old: NumericsClass, new: NumericsClass, same_hardware: bool) -> Fleet {
    let mut fleet = Fleet::training(old, same_hardware);
    fleet.start("new", new);
    fleet.lose("old");
    fleet.pass_s(5);
    assert_eq!(fleet.job().state(), PhaseName::Waiting);
    fleet
}

fn has_moved_to_new(fleet: &Fleet) {
    assert_eq!(fleet.trains_on(), Some("new"));
    assert_eq!(fleet.job().comparable_until(), Some(StepIndex(4)));
    let events = fleet.scene.leader.cluster.events().after(0);
    let moves = events.filter(|(_, event)| event.kind == EventKind::JobMoved);
    let steps: Vec<_> = moves.map(|(_, event)| event.subject.step).collect();
    assert_eq!(steps, [Some(StepIndex(4))]);
}

#[test]
fn job_moves_unasked_after_ten_minutes_without_its_kind_and_not_before() {
    let mut fleet = stranded(class(1), class(2), false);
    fleet.pass_s(585);
    assert_eq!(fleet.job().state(), PhaseName::Waiting);
    let reason = fleet.scene.reason();
    assert!(reason.contains("`convoy resume talk-1`"), "{reason}");
    fleet.pass_s(15);
    has_moved_to_new(&fleet);
}

#[test]
fn job_leaves_gpus_for_cpus_only_when_it_is_resumed() {
    let mut fleet = stranded(gpu(1), class(2), false);
    fleet.pass_s(700);
    assert_eq!(fleet.trains_on(), None);
    fleet.order(RESUME);
    fleet.pass_s(2);
    has_moved_to_new(&fleet);
}

#[test]
fn job_that_moves_takes_other_gpus_before_cpus() {
    let mut fleet = stranded(gpu(1), gpu(2), false);
    fleet.start("plain", class(3));
    fleet.order(RESUME);
    fleet.pass_s(3);
    has_moved_to_new(&fleet);
}

#[test]
fn resumed_job_finds_its_own_kind_behind_many_nodes_of_another() {
    let mut fleet = stranded(class(1), class(2), false);
    for number in 0..8 {
        fleet.start(&format!("new-{number}"), class(2));
    }
    fleet.start("spare", class(1));
    fleet.order(RESUME);
    fleet.pass_s(5);
    assert_eq!(fleet.trains_on(), Some("spare"));
    assert_eq!(fleet.job().comparable_until(), None);
    // That resume is used up.
    fleet.lose("spare");
    fleet.pass_s(30);
    assert_eq!(fleet.trains_on(), None);
}

#[test]
fn resume_of_a_job_that_trains_allows_no_later_move() {
    let mut fleet = Fleet::training(class(1), false);
    fleet.order(RESUME);
    fleet.start("new", class(2));
    fleet.lose("old");
    fleet.pass_s(30);
    assert_eq!(fleet.trains_on(), None);
}

#[test]
fn job_that_must_keep_its_hardware_waits_until_a_node_comes_back_as_that_kind() {
    let mut fleet = stranded(class(1), class(2), true);
    fleet.order(RESUME);
    fleet.pass_s(700);
    let reason = fleet.scene.reason();
    assert!(reason.contains("elastic.same_hardware"), "{reason}");
    fleet.lose("new");
    fleet.start("new", class(1));
    fleet.pass_s(2);
    assert_eq!(fleet.trains_on(), Some("new"));
    assert_eq!(fleet.job().comparable_until(), None);
}

#[test]
fn job_that_begins_anew_on_other_hardware_has_bits_of_one_kind() {
    let mut fleet = stranded(class(1), class(2), false);
    fleet.order(JobOrder::Resume { from_start: true });
    fleet.pass_s(2);
    assert_eq!(fleet.trains_on(), Some("new"));
    assert_eq!(fleet.job().comparable_until(), None);
}
