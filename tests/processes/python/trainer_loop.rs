//! Tests of what the workers do for a Trainer's own loop: validation inside a step, a stop by the
//! script, a short last batch and many metrics.

use std::fs;

use harness::python::{EXAMPLE_PACKAGES, ScriptJob, assert_same_results};
use serde_json::Value;

const SPEC: &str = "name = 'train'
python = { script = 'train.py', main = true, form = 'step', accept = ['python.sampler', 'training.global_batch'] }
training = { epochs = 5, global_batch = 6, data_shards = 3, best_by = 'class_19', best_is = 'lowest' }
checkpoints = { folder = 'checkpoints', keep_best = 1 }
";
const STOP: &str = "the script ended the training after step 13 of 25";

fn job() -> Option<ScriptJob> {
    let job = ScriptJob::new(include_str!("trainer_loop.py"))?.with_packages(EXAMPLE_PACKAGES)?;
    job.write("train.toml", SPEC);
    Some(job)
}

#[test]
#[ignore = "needs more packages"]
fn long_script_stops_its_job_at_the_same_step_after_kills_and_a_pause() {
    let Some(job) = job() else {
        return;
    };
    let reference = job.train("--workers 1 --no-finish");
    assert_eq!(reference["steps"], 13);
    assert!(reference["early_stop"].as_str().unwrap().contains(STOP));
    let audit = "each of 27 samples in each of 2 epochs, and each of 18 samples in the epoch that";
    job.expect("audit train-1", 0, &[audit]);
    let phrases = ["class_19", "accuracy 50.00%", STOP];
    job.expect("describe train-1", 0, &phrases);
    job.expect("verify train-1", 0, &[]);
    job.expect("fetch train-1 --files --out data/model", 0, &[]);
    let evaluation =
        |step| fs::read(job.path(&format!("data/model/evaluations/step-{step:08}.json")));
    let second_epoch: Value = serde_json::from_slice(&evaluation(10).unwrap()).unwrap();
    assert_eq!(second_epoch["metrics"].as_object().unwrap().len(), 22);
    assert!(evaluation(5).is_err(), "the first epoch has no validation");

    let kills = ["data/validation.kill", "data/stop.kill"];
    for kill in kills {
        job.write(kill, "");
    }
    job.train("--workers 3 --pause-after-epoch 2");
    let summary = job.train("--workers 2 --resume --no-finish");
    assert_same_results(&summary, &reference);
    for key in ["audit", "early_stop"] {
        assert_eq!(summary[key], reference[key]);
    }
    assert!(!kills.iter().any(|kill| job.path(kill).exists()));
}

#[test]
#[ignore = "needs more packages"]
fn long_slow_validation_is_no_hang_but_a_stuck_one_is() {
    let Some(job) = job() else {
        return;
    };
    let flags = "--workers 2 --no-finish --set elastic.step_timeout_s=6";
    job.write("data/validation.slow", "");
    let slow = job.train(&format!("{flags} --spares 1"));
    let events = job.expect("events --job train-1", 0, &[]);
    assert!(!events.contains("evicted"), "{events}");

    fs::rename(
        job.path("data/validation.slow"),
        job.path("data/validation.hang"),
    )
    .unwrap();
    assert_same_results(&job.train(flags), &slow);
    job.expect("events --job train-2", 0, &["in validation_step"]);
}
