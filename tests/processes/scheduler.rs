//! Tests that a job is shrunk and preempted for high-priority jobs without changing its result, on
//! nodes that share no folder.

use std::fs;

use crate::job_fixture::{JobShape, SPEC_FILE, TrainingJob};
use crate::leaders::completed_steps;

/// Waits until the job has exactly `size` workers, all training.
fn wait_for_size(training: &TrainingJob, size: usize) {
    training.wait_until("another size", |view| {
        let states = view.workers.iter().filter(|worker| worker.gone.is_none());
        let states = Vec::from_iter(states.map(|worker| worker.state.as_str()));
        (states == vec!["training"; size]).then_some(())
    });
}

#[test]
fn job_that_is_shrunk_paused_and_grown_for_others_ends_with_the_same_weights() {
    // The job must outlast two worker starts on a busy machine.
    let training = TrainingJob::start_on_separate_nodes(JobShape {
        epochs: 16,
        ..JobShape::new(2, 2)
    });
    let id = training.view().job_id;
    // Write an endless copy of the spec. `node_folder` just resolves a name in the test's folder.
    let spec = training.node_folder(SPEC_FILE);
    let urgent = training.node_folder("urgent.toml");
    let text = fs::read_to_string(spec)
        .unwrap()
        .replace("epochs = 16", "epochs = 100000");
    fs::write(&urgent, text).unwrap();
    let submit = [
        "submit",
        urgent.to_str().unwrap(),
        "--workers",
        "1",
        "--priority",
        "high",
    ];

    training.run_cli(&["scale", &id, "1:2"]);
    training.run_cli(&submit);
    wait_for_size(&training, 1);
    training.run_cli(&submit);
    let paused = training.wait_until("both urgent jobs have its slots", |view| {
        let is_next = view.scheduling.as_ref()?.position == Some(1);
        (is_next && view.reason.contains("queued after step")).then(|| view.clone())
    });
    assert!(
        paused.reason.contains("job tiny-3 needs this job's slots"),
        "{}",
        paused.reason
    );
    let checkpoint_step = paused.checkpoints.last().unwrap().step;
    assert_eq!(checkpoint_step, completed_steps(&paused), "no step is lost");

    // The only node that holds the job's state may be the one that stays busy.
    training.run_cli(&["pause", "tiny-2"]);
    wait_for_size(&training, 1);
    training.run_cli(&["cancel", "tiny-2", "tiny-3"]);
    training.run_cli(&["scale", &id, "2"]);
    wait_for_size(&training, 2);
    assert_eq!(training.finish(&[]).rework_seconds, 0.0);
}

#[test]
#[ignore = "trains beside a command, and again for the reference"]
fn long_job_that_is_shrunk_for_a_command_ends_with_the_same_weights() {
    let training = TrainingJob::start_on_separate_nodes(JobShape {
        epochs: 16,
        ..JobShape::new(2, 2)
    });
    let folder = harness::TestFolder::new();
    let spec = folder.path().join("urgent.toml");
    fs::write(
        &spec,
        "name = 'urgent'\ncommand.arguments = ['sleep', '1000']",
    )
    .unwrap();
    training.run_cli(&["scale", &training.view().job_id, "1:2"]);
    training.run_cli(&[
        "submit",
        spec.to_str().unwrap(),
        "--workers=1",
        "--priority=high",
    ]);
    wait_for_size(&training, 1);
    assert_eq!(training.finish(&[]).rework_seconds, 0.0);
}
