//! Tests of checkpoint replication. A single-node job's checkpoints are copied to a second node, so
//! the job survives losing its node, and a drain loses no steps. The final weights must match a
//! fault-free run.

use convoy_status::{Checkpoint, JobState};
use harness::signal;

use crate::job_fixture::{JobShape, TrainingJob, assert_clean_exit};
use crate::leaders::completed_steps;

fn wait_for_two_holders(training: &TrainingJob) -> Checkpoint {
    training.wait_until("the checkpoint on the other node", |view| {
        let newest = view.checkpoints.last()?;
        (newest.holders.len() == 2).then(|| newest.clone().into())
    })
}

#[test]
fn folder_that_two_nodes_share_is_listed_as_one_copy() {
    let mut training = TrainingJob::start_with_shared_folder(JobShape::new(1, 5));
    let _first = training.add_node();
    assert_eq!(wait_for_two_holders(&training).copies.len(), 1);
}

#[test]
fn single_node_job_survives_node_loss_and_loses_no_step_in_a_drain() {
    let mut training = TrainingJob::start_with_private_folders(JobShape::new(1, 5));
    let first_agent = training.add_node();
    wait_for_two_holders(&training);
    // A job waits for the only node of its newest checkpoint, so the worker must write no other.
    let worker = training.worker_processes()[0];
    signal(worker.pid, "STOP");
    let Checkpoint {
        step: checkpoint_step,
        copies,
        ..
    } = wait_for_two_holders(&training);
    assert_eq!(copies.len(), 2);
    signal(first_agent.pid(), "KILL");
    assert_eq!(first_agent.wait().code, None);
    let replacement = training.wait_for_replacement(worker);
    let first_restore_log = training.wait_until("the way back to the copy", |_| {
        let lines = training.grep_coordinator_logs("continues from the checkpoint of step");
        (!lines.is_empty()).then_some(lines)
    });
    training.wait_until("the next generation", |view| {
        (view.generation > 2 && completed_steps(view) > checkpoint_step).then_some(())
    });

    let second_agent = training.add_node();
    training.run_cli(&["drain", "n2"]);
    let last_step = completed_steps(&training.view());
    signal(second_agent.pid(), "TERM");
    training.wait_for_replacement(replacement);
    training.wait_for_step(last_step);
    assert_clean_exit(second_agent);
    let final_restore_log = training.grep_coordinator_logs("continues from the checkpoint of step");
    assert_eq!(
        final_restore_log, first_restore_log,
        "it went back a second time"
    );
    training.finish(&[]);
}

#[test]
#[ignore = "half a minute"]
fn long_pause_loses_no_step_and_cancelled_job_can_be_resumed() {
    let training = TrainingJob::start_with_private_folders(JobShape::new(2, 5));
    training.run_cli(&["pause", "tiny-1", "--reason", "others are in a hurry"]);
    let wait_for_state = |state| {
        training.wait_until("the job to rest", |view| {
            (JobState::from(view.state()) == state).then(|| view.reason.clone())
        })
    };
    let reason = wait_for_state(JobState::Paused);
    assert!(reason.contains("others are in a hurry"), "{reason}");
    let last_step = completed_steps(&training.view());
    training.run_cli(&["resume", "tiny-1"]);
    training.wait_for_step(last_step);
    assert_eq!(
        training.grep_coordinator_logs("rolling the job back"),
        "",
        "a pause costs no step"
    );
    training.run_cli(&["cancel", "tiny-1"]);
    training.run_cli(&["resume", "tiny-1"]);
    training.wait_for_step(last_step);
    training.finish(&[]);
}
