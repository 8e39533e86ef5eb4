//! Tests that `convoy chaos` rejects invalid scenarios before it starts anything.

use std::fs;

use crate::fixture::TestDir;

#[test]
fn invalid_scenario_reports_every_error_with_its_location() {
    let dir = TestDir::new();
    let text =
        "name = \"x\"\n[[fault]]\nat_s = 1\naction = \"kil\"\n[random]\nfor_s = 5\nfaults = []\n";
    fs::write(dir.path().join("chaos.toml"), text).unwrap();
    let output = dir.convoy(&["chaos", "chaos.toml"]);
    assert_eq!(output.code, Some(2), "{}", output.stderr);
    for part in [
        "chaos.toml:4:10: fault[0].action: unknown name \"kil\"; did you mean \"kill\"?",
        "chaos.toml:5:1: random.mean_between_s: this key is missing",
        "chaos.toml:7:10: random.faults: must have 1 to 64 values (got 0)",
    ] {
        assert!(output.stderr.contains(part), "{part}:\n{}", output.stderr);
    }
}

#[test]
fn attach_requires_a_job_spec() {
    let dir = TestDir::new();
    let text = "name = \"x\"\n[cluster]\n[[fault]]\nat_s = 1\naction = \"kill\"\n";
    fs::write(dir.path().join("chaos.toml"), text).unwrap();
    let output = dir.convoy(&["chaos", "chaos.toml", "--attach"]);
    assert_eq!(output.code, Some(2), "{}", output.stderr);
    assert!(
        output.stderr.contains("set job.spec to a job spec"),
        "{}",
        output.stderr
    );
}

#[test]
fn unknown_scenario_error_lists_the_built_in_ones() {
    let dir = TestDir::new();
    let output = dir.convoy(&["chaos", "tests/scenarios/none.toml"]);
    assert_eq!(output.code, Some(2), "{}", output.stderr);
    let (_, names) = output.stderr.split_once("one of ").unwrap();
    let names = names.trim_end().trim_end_matches(" [invalid-usage]");
    let sources = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/scenarios"));
    assert_eq!(names.split(", ").count(), sources.unwrap().count());
    for name in names.split(", ") {
        // Reaching the last check before a cluster is used proves that the scenario is valid.
        let output = dir.convoy(&["chaos", name, "--attach"]);
        assert!(
            output.stderr.contains("does not specify a job"),
            "{name}: {}",
            output.stderr
        );
    }
}

#[test]
fn fault_after_the_last_epoch_is_rejected_up_front() {
    let dir = TestDir::new();
    let text =
        "name = \"x\"\n[cluster]\n[job]\nepochs = 4\n[[fault]]\nat_epoch = 9\naction = \"kill\"\n";
    fs::write(dir.path().join("chaos.toml"), text).unwrap();
    let output = dir.convoy(&["chaos", "chaos.toml"]);
    assert_eq!(output.code, Some(2), "{}", output.stderr);
    let reason = "at_epoch = 9 would never happen: the job has 4 epochs";
    assert!(output.stderr.contains(reason), "{}", output.stderr);
    assert!(!dir.path().join(".convoy").exists());
}

#[test]
fn fault_that_the_job_cannot_have_and_a_malformed_override_are_rejected_up_front() {
    let dir = TestDir::new();
    let spec = "name = 'a'\npython.script = 'a.py'\ncheckpoints.folder = 'out'\n\
                training = { epochs = 1, global_batch = 8 }";
    fs::write(dir.path().join("job.toml"), spec).unwrap();
    for (line, reason) in [
        ("chaos gpu-lost", "add --gpus"),
        ("chaos worker-hung --spec none", "--spec: there is no file"),
        ("chaos bucket-down --spec job.toml", "job.toml has none"),
        ("chaos worker-hung --spec job.toml --set a=1", "unknown key"),
        (
            "chaos worker-hung --spec job.toml --set training.data_shards=2",
            "add `--set training.data_shards=3`",
        ),
    ] {
        let output = dir.convoy(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, Some(2), "{}", output.stderr);
        assert!(output.stderr.contains(reason), "{}", output.stderr);
    }
    assert!(!dir.path().join(".convoy").exists());
}
