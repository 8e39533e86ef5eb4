//! Jobs whose state lies on one node: its checkpoints are copied to another one, so that the job outlives the node, and its drain costs no
//! step. The weights in the end are the bytes of a run to which nothing happened.

use convoy_status::{Checkpoint, JobState};
use harness::signal;

use crate::disturbed_job::{Shape, Training, is_gone};
use crate::leaders::step;

fn held_by_two_nodes(training: &Training) -> Checkpoint {
    training.until("the checkpoint on the other node", |view| {
        let newest = view.checkpoints.last()?;
        (newest.holders.len() == 2).then(|| newest.clone().into())
    })
}

#[test]
fn folder_that_two_nodes_share_is_listed_as_one_copy() {
    let mut training = Training::start_sharing(Shape::new(1, 5));
    let _first = training.add_node();
    assert_eq!(held_by_two_nodes(&training).copies.len(), 1);
}

#[test]
fn job_on_one_node_outlives_that_node_and_leaves_the_next_one_without_a_lost_step() {
    let mut training = Training::start_alone(Shape::new(1, 5));
    let first = training.add_node();
    let Checkpoint {
        step: saved,
        copies,
        ..
    } = held_by_two_nodes(&training);
    assert_eq!(copies.len(), 2);
    let worker = training.lives()[0];
    signal(first.pid(), "KILL");
    assert_eq!(first.wait().code, None);
    let next = training.next_life(worker);
    let went_on = training.until("the way back to the copy", |_| {
        let told = training.coordinators_say("continues from the checkpoint of step");
        (!told.is_empty()).then_some(told)
    });
    training.until("the next generation", |view| {
        (view.generation > 2 && step(view) > saved).then_some(())
    });

    let second = training.add_node();
    training.order(&["drain", "n2"]);
    let left = step(&training.view());
    signal(second.pid(), "TERM");
    training.next_life(next);
    training.wait_for_step(left);
    is_gone(second);
    let again = training.coordinators_say("continues from the checkpoint of step");
    assert_eq!(again, went_on, "it went back a second time");
    training.finish(&[]);
}

#[test]
fn job_is_paused_and_resumed_without_a_lost_step_and_goes_on_after_it_was_cancelled() {
    let training = Training::start_alone(Shape::new(2, 5));
    training.order(&["pause", "tiny-1", "--reason", "others are in a hurry"]);
    let rests = |state| {
        training.until("the job to rest", |view| {
            (JobState::from(view.state()) == state).then(|| view.reason.clone())
        })
    };
    let reason = rests(JobState::Paused);
    assert!(reason.contains("others are in a hurry"), "{reason}");
    let left = step(&training.view());
    training.order(&["resume", "tiny-1"]);
    training.wait_for_step(left);
    assert_eq!(
        training.coordinators_say("goes back"),
        "",
        "a pause costs no step"
    );
    training.order(&["cancel", "tiny-1"]);
    training.order(&["resume", "tiny-1"]);
    training.wait_for_step(left);
    training.finish(&[]);
}
