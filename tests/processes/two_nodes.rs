//! A job on two nodes without shared storage: one node loses its disk, or a worker hangs mid-step
//! while still sending heartbeats. The final weights must be bit-identical to a fault-free run.

use std::fs;

use harness::{ThreadFreezer, signal};

use crate::job_fixture::{JobShape, TrainingJob};
use crate::leaders::completed_steps;

fn start() -> TrainingJob {
    TrainingJob::start_on_separate_nodes(JobShape::new(2, 5))
}

#[test]
fn checkpoint_survives_the_loss_of_a_nodes_disk() {
    let training = start();
    let checkpoint = training.wait_until("a checkpoint", |view| view.checkpoints.last().cloned());
    let view = training.view();
    let holders = checkpoint.holders.iter();
    let holders: Vec<&str> = holders.map(|holder| holder.node_id.as_str()).collect();
    assert_eq!(holders, ["n1", "n2"], "{checkpoint:?}");
    // Pause the workers so that they write no newer checkpoint.
    for worker in &view.workers {
        signal(worker.pid, "STOP");
    }
    // Rank 0 is the first to try reading the checkpoint.
    let first = view.workers.iter().find(|worker| worker.rank == 0).unwrap();
    let lost_folder = training.node_folder(&first.node_id);
    fs::remove_dir_all(lost_folder.join("work/checkpoints")).unwrap();
    for worker in &view.workers {
        signal(worker.pid, "KILL");
    }
    training.wait_until("the next lives to train", |view| {
        (view.generation > 2 && completed_steps(view) > 0).then_some(())
    });
    let restore_lines = training.grep_coordinator_logs("continues from the checkpoint of step");
    assert!(!restore_lines.is_empty());
    let read_errors = training.grep_coordinator_logs("could not read the checkpoint");
    assert!(read_errors.is_empty(), "{read_errors}");
    training.finish(&[]);
}

#[test]
fn worker_that_hangs_mid_step_is_terminated_and_the_others_continue() {
    let mut holder = ThreadFreezer::start();
    let training = start();
    let workers = training.worker_processes();
    if !holder.freeze(workers[1].pid, "training") {
        return;
    }
    training.wait_until("it to be given up on", |_| {
        let stall_lines = training.grep_coordinator_logs("it made no progress after step");
        (!stall_lines.is_empty()).then_some(())
    });
    // `finish` waits for every process to exit, including the hung worker.
    training.finish(&workers[..1]);
}
