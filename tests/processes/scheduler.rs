//! A job that makes room for urgent ones, on nodes that share no folder.

use std::fs;

use crate::disturbed_job::{SPEC, Shape, Training};
use crate::leaders::step;

/// Waits until so many workers train, and no others hold a slot.
fn until_size(training: &Training, size: usize) {
    training.until("another size", |view| {
        let states = view.workers.iter().filter(|worker| worker.gone.is_none());
        let states = Vec::from_iter(states.map(|worker| worker.state.as_str()));
        (states == vec!["training"; size]).then_some(())
    });
}

#[test]
fn job_that_is_shrunk_paused_and_grown_for_others_ends_with_the_same_weights() {
    let training = Training::start_apart(Shape::new(2, 5));
    let id = training.view().job_id;
    // The bench's own folder, with a job that never ends by itself.
    let spec = training.node_folder(SPEC);
    let urgent = training.node_folder("urgent.toml");
    let text = fs::read_to_string(spec)
        .unwrap()
        .replace("epochs = 8", "epochs = 100000");
    fs::write(&urgent, text).unwrap();
    let submit = [
        "submit",
        urgent.to_str().unwrap(),
        "--workers",
        "1",
        "--priority",
        "high",
    ];

    training.order(&["scale", &id, "1:2"]);
    training.order(&submit);
    until_size(&training, 1);
    training.order(&submit);
    let paused = training.until("both urgent jobs have its slots", |view| {
        let is_next = view.scheduling.as_ref()?.position == Some(1);
        (is_next && view.reason.contains("queued after step")).then(|| view.clone())
    });
    assert!(
        paused.reason.contains("job tiny-3 needs its slots"),
        "{}",
        paused.reason
    );
    let saved = paused.checkpoints.last().unwrap().step;
    assert_eq!(saved, step(&paused), "no step is lost");

    // The node that alone has its state may be the one that stays busy.
    training.order(&["pause", "tiny-2"]);
    until_size(&training, 1);
    training.order(&["cancel", "tiny-2", "tiny-3"]);
    training.order(&["scale", &id, "2"]);
    until_size(&training, 2);
    assert_eq!(training.finish(&[]).rework_seconds, 0.0);
}
