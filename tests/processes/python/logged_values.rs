//! Tests of the values that a script logs in its steps.

use harness::python::{EXAMPLE_PACKAGES, ScriptJob};
use serde_json::Value;

use super::frameworks::WITHOUT_TRAINER;

/// "index" differs in each shard, and "rare" is logged by some shards of some steps.
pub(super) const LOSS_WITH_VALUES: &str = "
plain_loss = loss
def loss(model, batch, progress):
    values = {'loss': plain_loss(model, batch, progress), 'index': batch[2].float(), '<b>tiny</b>': 1e-9 * progress.step}
    return values | ({'rare': batch[0].mean()} if (batch[2] < 2).any() else {})";

fn rows(job: &ScriptJob, id: &str) -> Vec<Value> {
    let text = job.expect(&format!("metrics {id} -o json"), 0, &[]);
    let lines = text.lines().filter(|line| line.starts_with('{'));
    Vec::from_iter(lines.map(|line| serde_json::from_str(line).unwrap()))
}

/// `train-1` and `train-2` have trained 4 epochs of 5 steps on 80 samples.
pub(super) fn assert_same_curves(job: &ScriptJob) {
    let rows_alone = rows(job, "train-1");
    assert_eq!(rows(job, "train-2"), rows_alone);
    let column = |name| Vec::from_iter(rows_alone.iter().filter_map(|row| row[name].as_f64()));
    // Each epoch has each index from 0 to 79 once.
    for epoch in column("train/index").chunks(5) {
        assert!((epoch.iter().sum::<f64>() / 5.0 - 39.5).abs() < 1e-9);
    }
    assert!((column("train/<b>tiny</b>")[19] / 19e-9 - 1.0).abs() < 1e-6);
    assert!((4..=8).contains(&column("train/rare").len()));
    job.expect("describe train-2", 0, &["index ", "<b>tiny</b> 1.90e-8"]);
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_ranks_log_the_same_curves_despite_a_kill() {
    let code = "
plain_step = step
def step(state, batch, progress):
    values = {'loss': plain_step(state, batch, progress), 'index': batch[2].float(), '<b>tiny</b>': 1e-9 * progress.step}
    return values | ({'rare': batch[0].mean()} if (batch[2] < 2).any() else {})";
    if let Some(job) = ScriptJob::linear(code) {
        job.assert_kill_changes_nothing(7, 0, "");
        assert_same_curves(&job);
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_script_that_logs_without_end_meets_the_limit_and_trains_on() {
    let code = "
plain_loss = loss
def loss(model, batch, progress):
    values = {f'step {progress.step}, {index}': index for index in range(5)}
    return values | {'loss': plain_loss(model, batch, progress), 'matrix': batch[0], 'x' * 65: 1}";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let warnings = [
        "more than 32 different metrics",
        "with 2 dimensions",
        "1 to 64",
    ];
    job.expect("run train.toml --workers 2", 0, &warnings);
    let rows = rows(&job, "train-1");
    let names = rows.iter().flat_map(|row| row.as_object().unwrap().keys());
    let logged = names.filter(|name| name.starts_with("train/step"));
    assert_eq!(logged.count(), 32);
}

#[test]
fn values_that_lightning_logs_in_training_become_curves() {
    let job = ScriptJob::new(include_str!("lightning_hooks.py"));
    let Some(job) = job.and_then(|job| job.with_packages(EXAMPLE_PACKAGES)) else {
        return;
    };
    job.train(&format!("--workers 1 {WITHOUT_TRAINER}"));
    for row in rows(&job, "train-1") {
        let mut names = row.as_object().unwrap().keys();
        assert!(names.any(|name| name.starts_with("train/train_")), "{row}");
    }
}
