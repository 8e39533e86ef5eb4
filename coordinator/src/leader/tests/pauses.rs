//! Stories of jobs that are paused and resumed.

use convoy_state_machine::job::PhaseName;

use super::scene::{Scene, job_id};
use crate::command_log::{InMemoryLog, Log};
use crate::leader::{ClientRequest, JobOrder, WorkerDirective};

fn order<L: Log>(scene: &mut Scene<L>, order: JobOrder) {
    let done = scene.ask(|reply| ClientRequest::Order {
        job: job_id("talk-1"),
        order,
        origin: None,
        reply,
    });
    assert_eq!(done, Ok(()));
}

fn pause<L: Log>(scene: &mut Scene<L>) {
    let reason = "others are in a hurry".to_owned();
    order(scene, JobOrder::Pause { reason });
}

fn state<L: Log>(scene: &Scene<L>) -> PhaseName {
    let job = scene.leader.cluster.job(&job_id("talk-1"));
    job.unwrap().state()
}

/// Whether a worker was told that all are to leave.
fn is_dismissed(scene: &mut Scene<InMemoryLog>) -> bool {
    let told = scene.read_all(0);
    told.iter().any(|told| {
        matches!(told, WorkerDirective::PrepareNext { succession, .. } if succession.members.is_empty())
    })
}

#[test]
fn job_that_is_resumed_before_its_workers_left_trains_on_and_can_be_paused_again() {
    let mut scene = Scene::training();
    for _ in 0..2 {
        pause(&mut scene);
        assert!(is_dismissed(&mut scene));
        order(&mut scene, JobOrder::Resume { from_start: false });
        scene.pass_ms(1_000, &[0, 1]);
        assert!(!is_dismissed(&mut scene));
        assert_eq!(state(&scene), PhaseName::Training);
    }
}

#[test]
fn job_that_ended_before_it_trained_waits_for_slots_once_it_is_resumed() {
    let mut scene = Scene::placed();
    let reason = "no more".to_owned();
    order(&mut scene, JobOrder::Cancel { reason });
    // Its workers still hold the only slots.
    order(&mut scene, JobOrder::Resume { from_start: false });
    scene.pass_ms(1_000, &[]);
    assert_eq!(state(&scene), PhaseName::Waiting);
}

#[test]
fn job_whose_workers_still_stage_inputs_is_paused_at_once_and_placed_again() {
    let mut scene = Scene::placed();
    pause(&mut scene);
    assert_eq!(state(&scene), PhaseName::Paused);
    for index in [0, 1] {
        scene.buried(index, "it was not started");
    }
    scene.pass_ms(10_000, &[]);
    assert_eq!(state(&scene), PhaseName::Paused);
    order(&mut scene, JobOrder::Resume { from_start: false });
    scene.pass_ms(10_000, &[]);
    assert_eq!(state(&scene), PhaseName::Forming);
}
