//! Each scenario that rehearses a defence passes, and fails with that defence switched off. The one
//! for GPUs is in the suite `gpu`.

use std::fs;

use convoy_stores::mock::MockBucket;
use harness::TestFolder;
use harness::python::ScriptJob;
use serde_json::Value;

use super::{REPORT_FILE, assert_membership_changed, run_scenario, start};

/// What the report's check `name` found, if it has this result.
fn finding<'r>(report: &'r Value, name: &str, passed: bool) -> Option<&'r str> {
    let mut checks = report["checks"].as_array().unwrap().iter();
    let check = checks.find(|check| check["name"] == name && check["passed"] == passed)?;
    check["found"].as_str()
}

#[track_caller]
fn run_defended(name: &str) -> Value {
    let report = run_scenario(name, &[]);
    let defence = finding(&report, "defence", true);
    assert!(defence.is_some(), "{:#}", report["checks"]);
    report
}

/// Runs the scenario in `text`, and asserts that its fault is injected. Each of `expected` is a
/// check that must fail, and a part of its reason. Unless `job` is one, the job must finish.
#[track_caller]
fn assert_fails(text: &str, flags: &[&str], expected: &[(&str, &str)]) {
    let folder = TestFolder::new();
    let file = folder.path().join("scenario.toml");
    fs::write(&file, text).unwrap();
    let outcome = start(file.to_str().unwrap(), folder.path(), flags).wait_long();
    let output = &outcome.text;
    assert_eq!(outcome.code, Some(1), "{output}");
    let report = fs::read(folder.path().join(REPORT_FILE)).expect(output);
    let report: Value = serde_json::from_slice(&report).unwrap();
    assert!(finding(&report, "faults", true).is_some(), "{output}");
    let must_finish = expected.iter().all(|(check, _)| *check != "job");
    assert!(finding(&report, "job", must_finish).is_some(), "{output}");
    for (check, reason) in expected {
        let found = finding(&report, check, false).unwrap_or_default();
        assert!(found.contains(reason), "{check}: {output}");
    }
}

#[test]
#[ignore = "waits for the step timeout"]
fn long_worker_that_hangs_in_a_live_process_is_replaced() {
    assert_membership_changed(&run_defended("worker-hung"));
}

#[test]
#[ignore = "waits for the hang to end"]
fn long_hang_fails_its_scenario_with_a_long_step_timeout() {
    let text = include_str!("../../scenarios/worker-hung.toml");
    let flags = ["--set", "elastic.step_timeout_s=300"];
    assert_fails(text, &flags, &[("defence", "hung, but was not replaced")]);
}

#[test]
#[ignore = "half a minute"]
fn long_wrong_gradients_are_found_and_leave_no_trace_in_the_weights() {
    assert_membership_changed(&run_defended("wrong-gradient"));
}

#[test]
#[ignore = "trains two jobs"]
fn long_wrong_gradients_change_the_weights_without_recomputation() {
    let text = include_str!("../../scenarios/wrong-gradient.toml");
    let flags = ["--set", "checks.recompute_every_steps=0"];
    let expected = [("weights", "SHA-256 is"), ("defence", "nobody noticed")];
    assert_fails(text, &flags, &expected);
}

#[test]
#[ignore = "a minute"]
fn long_throttled_worker_is_replaced() {
    assert_membership_changed(&run_defended("worker-throttled"));
}

#[test]
#[ignore = "a minute"]
fn long_throttled_worker_fails_its_scenario_without_a_free_slot() {
    // The throttling lasts long enough for a replacement, but not for the whole job.
    let text = include_str!("../../scenarios/worker-throttled.toml")
        .replace("nodes = 4", "nodes = 3")
        .replace("for_s = 600", "for_s = 30");
    assert_fails(
        &format!("{text}[checks]\nreference = false"),
        &[],
        &[("defence", "reported as slow, but not replaced")],
    );
}

#[test]
#[ignore = "trains two jobs"]
fn long_worker_leaves_a_spot_machine_after_its_notice() {
    assert_membership_changed(&run_defended("spot-reclaimed"));
}

#[test]
#[ignore = "trains two jobs"]
fn long_spot_machine_that_sees_no_notice_fails_its_scenario() {
    let text = include_str!("../../scenarios/spot-reclaimed.toml");
    let text = text.replace("for_s = 30", "for_s = 1\nundefended = true");
    assert_fails(&text, &[], &[("defence", "got no notice")]);
}

#[test]
#[ignore = "waits for the outage to end"]
fn long_job_outlasts_the_outage_of_its_bucket() {
    run_defended("bucket-down");
}

#[test]
#[ignore = "waits for the job to fail"]
fn long_outage_of_a_bucket_fails_a_job_that_repeats_no_request() {
    let text = include_str!("../../scenarios/bucket-down.toml");
    let text = text.replace("for_s = 8", "for_s = 600\nundefended = true");
    let expected = [("job", "of a chaos test"), ("defence", "did not outlast")];
    assert_fails(&text, &[], &expected);
}

/// Runs a built-in scenario with a script that trains for 300 steps.
fn rehearse(job: Option<ScriptJob>, scenario: &str, finding: &str) {
    let Some(job) = job else {
        return;
    };
    let length = "--set training.epochs=2 --set python.parameters.samples=2400";
    let line = format!("chaos {scenario} --plain --spec train.toml {length}");
    job.expect(&line, 0, &[finding, "the same bits as without faults"]);
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_script_survives_a_hang() {
    rehearse(ScriptJob::tiny(""), "worker-hung", "and was evicted");
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_script_survives_wrong_gradients() {
    rehearse(ScriptJob::tiny(""), "wrong-gradient", "left its node");
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_script_with_ranks_survives_wrong_gradients() {
    rehearse(ScriptJob::linear(""), "wrong-gradient", "left its node");
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_script_leaves_a_spot_machine_after_its_notice() {
    rehearse(ScriptJob::tiny(""), "spot-reclaimed", "left between two");
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_script_outlasts_an_outage_and_uploads_apart_from_its_real_jobs() {
    let Some(mut job) = ScriptJob::tiny("") else {
        return;
    };
    let bucket = MockBucket::start();
    for (name, value) in bucket.variables() {
        job.variables.insert(name, value.into());
    }
    let scenario = "bucket-down --set checkpoints.folder=s3://b/runs";
    rehearse(Some(job), scenario, "final model was uploaded");
    let keys = bucket.keys();
    let is_apart = |key: &String| key.starts_with("runs/rehearsals/");
    assert!(!keys.is_empty() && keys.iter().all(is_apart), "{keys:?}");
}
