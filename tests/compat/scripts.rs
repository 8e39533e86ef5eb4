//! Runs of scripts that a release paused continue, and end as the release's finished runs did.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::Command;

use convoy_stores::mock::MockBucket;
use harness::TestFolder;
use harness::python::{EXAMPLE_PACKAGES, ScriptJob};
use serde_json::Value;

use crate::buckets::{convoy_with_bucket, upload};
use crate::release::{Release, convoy_command, convoy_json, metric_rows, read_json, stdout};

/// Another CPU or torch rounds differently. A lost part of the state changes the curves far more.
const CURVE_TOLERANCE: f64 = 1e-4;

/// A project in the archive of a release, with the finished run `NAME-1` and the paused `NAME-2`.
pub(crate) struct StoredScript {
    pub(crate) release: Release,
    /// The name of its folder and of its jobs.
    pub(crate) name: &'static str,
    /// The folders in `.tools` that it needs, or none if torch suffices.
    packages: &'static [&'static str],
    /// The columns of `convoy metrics` to compare.
    curves: &'static [&'static str],
    paused_step: u64,
}

/// Its test loss is not compared. It has a bias before BatchNorm, whose gradient is only rounding
/// error, and AdamW amplifies that.
const FIRST_SCRIPT: StoredScript = StoredScript {
    release: Release("f4179da"),
    name: "script",
    packages: &[],
    curves: &["train/loss", "learning_rate"],
    paused_step: 13,
};

/// The same script. Its runs also record the fingerprint of its code.
const PLAIN_SCRIPT: StoredScript = StoredScript {
    release: Release("ef832ff"),
    paused_step: 12,
    ..FIRST_SCRIPT
};

/// Its state differs between ranks.
pub(crate) const RANKS: StoredScript = StoredScript {
    release: Release("ef832ff"),
    name: "ranks",
    packages: &[],
    curves: &["train/loss", "train/centre"],
    paused_step: 10,
};

pub(crate) const SYNC_BATCH_NORM: StoredScript = StoredScript {
    release: Release("ef832ff"),
    name: "sync-batch-norm",
    packages: &[],
    curves: &["train/loss", "validation/loss", "learning_rate"],
    paused_step: 12,
};

/// Of edition 1, with a data shard for each accumulated batch.
const IMITATED_LIGHTNING: StoredScript = StoredScript {
    release: Release("ef832ff"),
    name: "lightning",
    paused_step: 16,
    ..LIGHTNING_LOSS
};

/// As [`IMITATED_LIGHTNING`]. The real Trainer divides its loss by the tokens of both shards.
const IMITATED_HUGGING_FACE: StoredScript = StoredScript {
    release: Release("ef832ff"),
    name: "hugging-face",
    curves: &["learning_rate"],
    paused_step: 12,
    ..HUGGING_FACE_LOSS
};

/// Its spec has no `python.edition`, and so had edition 1.
const LAST_PLAIN_SCRIPT: StoredScript = StoredScript {
    release: Release("a53e51e"),
    paused_step: 10,
    ..FIRST_SCRIPT
};

const LAST_RANKS: StoredScript = StoredScript {
    release: Release("a53e51e"),
    paused_step: 8,
    ..RANKS
};

const STREAMED: StoredScript = StoredScript {
    release: Release("a53e51e"),
    name: "streamed",
    packages: &[],
    curves: &["train/loss", "validation/loss", "learning_rate"],
    paused_step: 10,
};

/// Its state is migrated to the real Trainer, whose dropout then draws other masks.
const LIGHTNING_LOSS: StoredScript = StoredScript {
    name: "lightning-loss",
    curves: &["learning_rate"],
    paused_step: 16,
    ..LIGHTNING_STEP
};

pub(crate) const LIGHTNING_STEP: StoredScript = StoredScript {
    release: Release("a53e51e"),
    name: "lightning-step",
    packages: EXAMPLE_PACKAGES,
    curves: &[
        "train/loss",
        "train/confidence",
        "validation/loss",
        "learning_rate",
    ],
    paused_step: 18,
};

const HUGGING_FACE_LOSS: StoredScript = StoredScript {
    release: Release("a53e51e"),
    name: "hugging-face-loss",
    packages: &["trainer-packages", "example-packages", "torchvision"],
    curves: &["train/loss", "validation/loss", "learning_rate"],
    paused_step: 16,
};

pub(crate) const HUGGING_FACE_STEP: StoredScript = StoredScript {
    name: "hugging-face-step",
    paused_step: 18,
    ..HUGGING_FACE_LOSS
};

/// A run in today's programs that continued a released one, and wrote `summary.json`.
struct ContinuedRun<'a> {
    project: &'a Path,
    paused_step: u64,
    /// The final weights of an undisturbed run on the machine that paused it.
    weights: &'a str,
}

impl StoredScript {
    /// The environment in which it finds its packages. Reports a skip if they are missing.
    pub(crate) fn variables(&self) -> Option<BTreeMap<String, OsString>> {
        let mut job = ScriptJob::new("")?;
        if !self.packages.is_empty() {
            job = job.with_packages(self.packages)?;
        }
        Some(job.variables)
    }

    /// Copies the script and its spec from the unpacked archive, without any of their runs.
    pub(crate) fn copy_sources(&self, stored: &Path, project: &Path) {
        for file in ["train.py", "train.toml"] {
            fs::copy(stored.join(self.name).join(file), project.join(file)).unwrap();
        }
    }

    fn finished_summary(&self, stored: &Path) -> Value {
        let file = format!("{0}/.convoy/{0}-1/finished.json", self.name);
        read_json(&stored.join(file))["summary"].take()
    }

    fn resume_command(&self, project: &Path) -> Command {
        let name = self.name;
        let resume = format!("run train.toml --workers 1 --resume={name}-2 --summary summary.json");
        convoy_command(project, &resume)
    }

    fn assert_paused_run_continues(&self) {
        let Some(variables) = self.variables() else {
            return;
        };
        let stored = self.release.unpack();
        let project = stored.path().join(self.name);
        stdout(self.resume_command(&project).envs(variables));
        let finished = self.finished_summary(stored.path());
        let run = ContinuedRun {
            project: &project,
            paused_step: self.paused_step,
            weights: finished["weights_sha256"].as_str().unwrap(),
        };
        self.assert_ends_as_the_finished_run(stored.path(), &run);
    }

    fn assert_ends_as_the_finished_run(&self, stored: &Path, run: &ContinuedRun) {
        let expected = self.finished_summary(stored);
        let summary = read_json(&run.project.join("summary.json"));
        for field in ["outcome", "steps"] {
            assert_eq!(summary[field], expected[field], "{field}");
        }
        let audit = summary["audit"].as_str().unwrap();
        assert!(
            audit.starts_with(expected["audit"].as_str().unwrap()),
            "{audit}"
        );

        let job = summary["job"].as_str().unwrap();
        let [expected_rows, rows] = [
            metric_rows(&stored.join(self.name), expected["job"].as_str().unwrap()),
            metric_rows(run.project, job),
        ]
        .map(|mut rows| {
            rows.retain(|row| row["step"].as_u64().unwrap() > run.paused_step);
            rows
        });
        assert_eq!(summary["steps"], run.paused_step + rows.len() as u64);
        for name in self.curves {
            assert_same_curve(name, &expected_rows, &rows);
        }

        // The job itself knows whether this machine computes the same bits as the release's did.
        let description = convoy_json(run.project, &format!("describe {job} --work-dir .convoy"));
        if description["comparable_until_step"].is_null() {
            assert_eq!(summary["weights_sha256"], run.weights);
            println!("{job}: the released weights");
        } else {
            assert_eq!(description["comparable_until_step"], run.paused_step);
            println!("{job}: the released curves, on other hardware");
        }
    }
}

fn assert_same_curve(name: &str, released_rows: &[Value], current_rows: &[Value]) {
    assert_eq!(released_rows.len(), current_rows.len());
    let mut compared = 0;
    for (released, current) in released_rows.iter().zip(current_rows) {
        // Only the last step of an epoch has validation metrics.
        let Some(expected) = released[name].as_f64() else {
            continue;
        };
        let is_close = |value: f64| (value - expected).abs() < CURVE_TOLERANCE;
        assert!(
            current[name].as_f64().is_some_and(is_close),
            "{name}: {current}, released {released}"
        );
        compared += 1;
    }
    assert!(compared > 0, "the released run has no curve {name}");
}

#[test]
fn released_paused_script_continues_and_ends_as_the_finished_one() {
    FIRST_SCRIPT.assert_paused_run_continues();
}

#[test]
#[ignore = "starts PyTorch"]
fn long_released_paused_script_with_a_fingerprint_ends_as_the_finished_one() {
    PLAIN_SCRIPT.assert_paused_run_continues();
}

#[test]
#[ignore = "starts PyTorch"]
fn long_released_paused_script_with_ranks_ends_as_the_finished_one() {
    RANKS.assert_paused_run_continues();
}

#[test]
#[ignore = "starts PyTorch"]
fn long_released_paused_script_with_sync_batch_norm_ends_as_the_finished_one() {
    SYNC_BATCH_NORM.assert_paused_run_continues();
}

#[test]
#[ignore = "starts PyTorch"]
fn long_last_paused_scripts_of_edition_1_end_as_the_finished_ones() {
    LAST_PLAIN_SCRIPT.assert_paused_run_continues();
    LAST_RANKS.assert_paused_run_continues();
}

#[test]
#[ignore = "starts PyTorch"]
fn long_last_paused_streamed_script_ends_as_the_finished_one() {
    STREAMED.assert_paused_run_continues();
}

#[test]
#[ignore = "needs more packages"]
fn long_last_paused_lightning_scripts_end_as_the_finished_ones() {
    LIGHTNING_LOSS.assert_paused_run_continues();
    LIGHTNING_STEP.assert_paused_run_continues();
}

#[test]
#[ignore = "needs more packages"]
fn long_last_paused_hugging_face_scripts_end_as_the_finished_ones() {
    HUGGING_FACE_LOSS.assert_paused_run_continues();
    HUGGING_FACE_STEP.assert_paused_run_continues();
}

#[test]
#[ignore = "needs more packages"]
fn long_imitated_trainers_of_edition_1_continue_with_the_real_ones() {
    IMITATED_LIGHTNING.assert_paused_run_continues();
    IMITATED_HUGGING_FACE.assert_paused_run_continues();
}

#[test]
#[ignore = "starts PyTorch"]
fn long_released_script_continues_from_its_bucket_alone() {
    if FIRST_SCRIPT.variables().is_none() {
        return;
    }
    let (stored, project) = (FIRST_SCRIPT.release.unpack(), TestFolder::new());
    FIRST_SCRIPT.copy_sources(stored.path(), project.path());
    let bucket = MockBucket::start();
    upload(&stored.path().join("bucket"), &bucket);
    let resume = "run train.toml --workers 1 --resume --summary summary.json \
                  --set checkpoints.folder=s3://b/runs";
    convoy_with_bucket(project.path(), &bucket, resume);
    let run = ContinuedRun {
        project: project.path(),
        paused_step: FIRST_SCRIPT.paused_step,
        // The bucket is from an EPYC with AVX2, and the local runs are from a Xeon with AVX-512.
        weights: "502f68934373d45ebdf6ded8714f1ab7b2706227c2dd4cde1256f73277f92734",
    };
    FIRST_SCRIPT.assert_ends_as_the_finished_run(stored.path(), &run);
}

#[test]
#[ignore = "starts PyTorch"]
fn long_released_script_continues_with_the_spec_and_the_code_in_its_bucket() {
    let script = SYNC_BATCH_NORM;
    if script.variables().is_none() {
        return;
    }
    let (stored, project) = (script.release.unpack(), TestFolder::new());
    let bucket = MockBucket::start();
    upload(&stored.path().join("bucket"), &bucket);
    let resume = "run s3://b/runs/sync-batch-norm-1 --workers 1 --resume --trust \
                  --summary summary.json";
    convoy_with_bucket(project.path(), &bucket, resume);
    let finished = script.finished_summary(stored.path());
    let run = ContinuedRun {
        project: project.path(),
        paused_step: script.paused_step,
        weights: finished["weights_sha256"].as_str().unwrap(),
    };
    script.assert_ends_as_the_finished_run(stored.path(), &run);
}
