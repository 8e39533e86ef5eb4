//! Tests of the startup checks of `convoy run`: a failure is explained and leaves no files behind.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::Value;

use crate::fixture::TestDir;

const INITIAL_FILES: [&str; 2] = ["data", "job.toml"];

#[test]
fn more_workers_than_shards_start_nothing() {
    let dir = TestDir::new();
    let output = dir.convoy(&["run", "job.toml", "--workers", "3"]);
    assert_eq!(output.code, Some(2));
    assert!(
        output
            .stderr
            .starts_with("error: more workers than data shards: 3 workers"),
        "{}",
        output.stderr
    );
    let fork = "`convoy fork JOB --workers 3 --set elastic.max_workers=3";
    assert!(output.stderr.contains(fork), "{}", output.stderr);
    assert_eq!(dir.file_names(), INITIAL_FILES);
}

#[test]
fn missing_data_starts_nothing() {
    let dir = TestDir::new();
    fs::remove_file(dir.path().join("data/t10k-labels-idx1-ubyte")).unwrap();
    let output = dir.convoy(&["run", "job.toml", "--workers", "2"]);
    assert_eq!(output.code, Some(1));
    assert!(
        output.stderr.starts_with("error: data.test_labels = "),
        "{}",
        output.stderr
    );
    assert_eq!(dir.file_names(), INITIAL_FILES);
}

#[test]
fn uncreatable_checkpoint_folder_starts_nothing() {
    let dir = TestDir::new().edit_spec(
        "folder = \"checkpoints\"",
        "folder = \"job.toml/checkpoints\"",
    );
    let blocking_file = dir.path().join("job.toml");
    dir.assert_fails(
        &["run", "job.toml", "--workers", "2"],
        1,
        &format!(
            "error: checkpoints.folder can't be written to [file-exists]\n  because: cannot create folder {}: File exists (os error 17)",
            blocking_file.display()
        ),
    );
    assert_eq!(dir.file_names(), INITIAL_FILES);
}

#[test]
fn uncreatable_work_dir_starts_nothing() {
    let dir = TestDir::new();
    let output = dir.convoy(&[
        "run",
        "job.toml",
        "--workers",
        "2",
        "--work-dir",
        "job.toml/logs",
    ]);
    assert_eq!(output.code, Some(1));
    assert!(
        output.stderr.starts_with(
            "error: --work-dir can't be written to [file-exists]\n  because: cannot create folder"
        ),
        "{}",
        output.stderr
    );
}

#[test]
fn unwritable_summary_is_reported_before_training() {
    let dir = TestDir::new();
    let output = dir.convoy(&["run", "job.toml", "--workers", "2", "--summary", "data"]);
    assert_eq!(
        (output.code, output.stderr.as_str()),
        (
            Some(1),
            "error: --summary data is a folder [invalid-usage]\n  hint: specify a file\n"
        )
    );
}

#[test]
fn zero_workers_is_a_usage_error() {
    let output = TestDir::new().convoy(&["run", "job.toml", "--workers", "0"]);
    assert_eq!(output.code, Some(2));
    assert!(
        output.stderr.contains("0 is not in 1..=256"),
        "{}",
        output.stderr
    );
}

#[test]
fn rejected_run_overwrites_the_previous_summary() {
    let dir = TestDir::new();
    let arguments = ["run", "job.toml", "--workers", "3", "--summary", "s.json"];
    assert_eq!(dir.convoy(&arguments).code, Some(2));
    let mut older = dir.json("s.json");
    assert_eq!(older["outcome"], "failed");
    assert_eq!(older["job"], Value::Null, "it came to no job");
    let reason = older["reason"].as_str().unwrap();
    assert!(
        reason.starts_with("more workers than data shards"),
        "{reason}"
    );

    older["outcome"] = "finished".into();
    fs::write(dir.path().join("s.json"), older.to_string()).unwrap();
    symlink("s.json", dir.path().join("link.json")).unwrap();
    let arguments = [
        "run",
        "other.toml",
        "--workers",
        "2",
        "--summary",
        "link.json",
    ];
    assert_eq!(dir.convoy(&arguments).code, Some(1));
    let newer = dir.json("s.json");
    assert_eq!(newer["outcome"], "failed");
    assert_eq!(
        newer["reason"],
        "cannot read the job spec other.toml: No such file or directory (os error 2); \
         check the path, or write a spec with `convoy new SCRIPT` or `convoy new FOLDER`"
    );
    assert_eq!(
        fs::read_link(dir.path().join("link.json")).unwrap(),
        Path::new("s.json")
    );
}

#[test]
fn spec_that_is_too_long_for_its_workers_starts_nothing() {
    let variables: String = (0..6)
        .map(|index| format!("V{index} = \"{}\"\n", "x".repeat(100_000)))
        .collect();
    let dir = TestDir::new()
        .edit_spec("max_workers = 2", "max_workers = 8")
        .edit_spec("data_shards = 2", "data_shards = 8")
        .edit_spec("[checkpoints]", &format!("[env]\n{variables}[checkpoints]"));
    let expected = "error: the job spec is too long for 8 workers (";
    for arguments in [
        ["run", "job.toml", "--workers", "8"],
        ["validate", "job.toml", "--workers", "8"],
    ] {
        let output = dir.convoy(&arguments);
        assert_eq!(output.code, Some(2));
        assert!(output.stderr.starts_with(expected), "{}", output.stderr);
        assert!(
            output
                .stderr
                .contains("start at most 6 workers, or shorten the spec"),
            "{}",
            output.stderr
        );
    }
    assert_eq!(dir.file_names(), INITIAL_FILES);
}
