//! Released scripts keep their functions and their stored state, and the Python client its names.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use convoy_stores::mock::MockBucket;
use harness::python::ScriptJob;

use crate::buckets::{convoy_with_bucket, upload};
use crate::release::{Release, convoy_in, convoy_json, metric_rows, read_json, repository, stdout};

const RELEASE: Release = Release("f4179da");

/// The step after which the stored runs were paused.
const PAUSED_STEP: u64 = 13;

/// The final weights of an undisturbed run on the release. The local runs are from a Xeon with
/// AVX-512, and the bucket is from an EPYC with AVX2.
const LOCAL_WEIGHTS: &str = "00fc7c8ed22b2b49f9b80a1c41ab1261927866283564401d3ed8ff20ab37ce49";
const BUCKET_WEIGHTS: &str = "502f68934373d45ebdf6ded8714f1ab7b2706227c2dd4cde1256f73277f92734";

/// Another CPU or torch rounds differently. A lost part of the state changes the losses far more.
const LOSS_TOLERANCE: f64 = 1e-4;

fn lines(text: &str) -> BTreeSet<String> {
    text.lines().map(str::to_owned).collect()
}

#[test]
fn released_script_functions_and_client_signatures_still_exist() {
    let python = env::var_os("CONVOY_PYTHON").unwrap_or_else(|| "python3".into());
    let current = stdout(
        Command::new(python)
            .args(["-B", "tests/compat/python_interface.py"])
            .current_dir(repository()),
    );
    RELEASE.assert_subset(&lines(&RELEASE.text("python.txt")), &lines(&current));
}

/// Compares the job that wrote `summary.json` in `project` with the finished run in `released`.
fn assert_ends_as_the_finished_run(project: &Path, released: &Path, weights: &str) {
    let expected = &read_json(&released.join(".convoy/script-1/finished.json"))["summary"];
    let summary = read_json(&project.join("summary.json"));
    for field in ["outcome", "steps"] {
        assert_eq!(summary[field], expected[field], "{field}");
    }
    let audit = summary["audit"].as_str().unwrap();
    assert!(
        audit.starts_with(expected["audit"].as_str().unwrap()),
        "{audit}"
    );

    let job = summary["job"].as_str().unwrap();
    let [expected_rows, rows] = [(released, "script-1"), (project, job)].map(|(folder, job)| {
        let mut rows = metric_rows(folder, job);
        rows.retain(|row| row["step"].as_u64().unwrap() > PAUSED_STEP);
        rows
    });
    assert_eq!(rows.len(), 17);
    for (row, expected) in rows.iter().zip(&expected_rows) {
        for name in ["train/loss", "learning_rate"] {
            let difference = row[name].as_f64().unwrap() - expected[name].as_f64().unwrap();
            assert!(
                difference.abs() < LOSS_TOLERANCE,
                "{row}, released {expected}"
            );
        }
    }

    // The job itself knows whether this machine computes the same bits as the release's did.
    let description = convoy_json(project, &format!("describe {job} --work-dir .convoy"));
    if description["comparable_until_step"].is_null() {
        assert_eq!(summary["weights_sha256"], weights);
    } else {
        assert_eq!(description["comparable_until_step"], PAUSED_STEP);
    }
}

#[test]
fn released_paused_script_continues_and_ends_as_the_finished_one() {
    if ScriptJob::new("").is_none() {
        return;
    }
    let stored = RELEASE.unpack();
    let project = stored.path().join("script");
    let resume = "run train.toml --workers 1 --resume=script-2 --summary summary.json";
    convoy_in(&project, resume);
    assert_ends_as_the_finished_run(&project, &project, LOCAL_WEIGHTS);
}

#[test]
#[ignore = "imports torch, as the test of the paused run does"]
fn long_released_script_continues_from_its_bucket_alone() {
    let Some(job) = ScriptJob::new("") else {
        return;
    };
    let stored = RELEASE.unpack();
    let released = stored.path().join("script");
    for file in ["train.py", "train.toml"] {
        fs::copy(released.join(file), job.path(file)).unwrap();
    }
    let bucket = MockBucket::start();
    upload(&stored.path().join("bucket"), &bucket);
    let project = job.bench.folder.path();
    let resume = "run train.toml --workers 1 --resume --summary summary.json \
                  --set checkpoints.folder=s3://b/runs";
    convoy_with_bucket(project, &bucket, resume);
    assert_ends_as_the_finished_run(project, &released, BUCKET_WEIGHTS);
}
