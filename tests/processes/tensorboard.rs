//! Checks a job's event files by reading them with TensorBoard's own loaders.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use convoy_tensorboard::{EventWriter, Scalars, SessionStart};
use harness::{TestBench, eventually, signal};

use super::unchanged;
use crate::job_fixture::{SPEC_FILE, STEPS_PER_EPOCH, bench};

/// Prints all curves in a folder, read by the default loader and by the `--load_fast=false` one.
const READ_SCRIPT: &str = "
import json, sys, time
from tensorboard.backend.event_processing.data_provider import MultiplexerDataProvider
from tensorboard.backend.event_processing.plugin_event_multiplexer import EventMultiplexer
from tensorboard.context import RequestContext
from tensorboard.data.server_ingester import SubprocessServerDataIngester, get_server_binary
from tensorboard.util.grpc_util import ChannelCredsType

folder, everything = sys.argv[1], {'scalars': 0}
scalars = {'experiment_id': '', 'plugin_name': 'scalars'}
default = SubprocessServerDataIngester(
    server_binary=get_server_binary(), logdir=folder, reload_interval=0,
    channel_creds_type=ChannelCredsType.LOCAL, samples_per_plugin=everything)
default.start()
# It answers before it has read the folder.
while not default.data_provider.list_scalars(RequestContext(), **scalars):
    time.sleep(0.01)
other = EventMultiplexer({'.': folder}, tensor_size_guidance=everything)
other.Reload()

def curves(provider):
    (run,) = provider.read_scalars(RequestContext(), downsample=10**9, **scalars).values()
    return {tag: [(point.step, point.value) for point in points] for tag, points in run.items() if points}

print(json.dumps([curves(default.data_provider), curves(MultiplexerDataProvider(other, folder))]))
";

/// Exceeded only if the writer hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Enough epochs to kill the job after its first evaluation.
const EPOCHS: u32 = 4;

/// The `(step, value)` points of each tag.
type Curves = BTreeMap<String, Vec<(u64, f64)>>;

/// Loads the event files in `folder` and asserts that both loaders agree.
fn read_curves(folder: &Path) -> Curves {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let tensorboard = root.join(".tools/tensorboard");
    assert!(
        tensorboard.exists(),
        "{} is not there: `cargo xtask test` installs it",
        tensorboard.display()
    );
    let output = Command::new("python3")
        .args(["-c", READ_SCRIPT])
        .arg(folder)
        .env("PYTHONPATH", tensorboard)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let [default, other]: [Curves; 2] = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(default, other);
    default
}

/// The folder where `convoy run` writes the event files of its first job.
fn events_folder(bench: &TestBench) -> PathBuf {
    bench.folder.path().join("work/tiny-1")
}

fn steps(curves: &Curves, tag: &str) -> Vec<u64> {
    let points = &curves[tag];
    points.iter().map(|(step, _)| *step).collect()
}

#[test]
fn tensorboard_shows_the_curves_of_a_run() {
    let bench = TestBench::new();
    let result = bench.run(&bench.spec(2, unchanged), 2, &[]).wait();
    assert_eq!(result.code, Some(0), "{}", result.text);
    let curves = read_curves(&events_folder(&bench));
    let names: Vec<_> = curves.keys().map(String::as_str).collect();
    assert_eq!(
        names,
        [
            "generation",
            "images_per_second",
            "learning_rate",
            "test/accuracy",
            "test/f1",
            "test/loss",
            "train/accuracy",
            "train/loss"
        ]
    );
    assert_eq!(steps(&curves, "train/loss"), Vec::from_iter(1..=20));
    assert_eq!(steps(&curves, "test/loss"), [10, 20]);
    let is_rate = |(_, rate): &(u64, f64)| rate.is_finite() && *rate > 0.0;
    assert!(curves["images_per_second"].iter().all(is_rate));
    let (losses, accuracies) = (&curves["train/loss"], &curves["train/accuracy"]);
    assert!(losses[19].1 < losses[0].1, "{losses:?}");
    assert!(accuracies[19].1 > accuracies[0].1, "{accuracies:?}");
    let summary = bench.summary();
    for (tag, key) in [
        ("test/accuracy", "test_accuracy"),
        ("test/loss", "test_loss"),
    ] {
        let (actual, expected) = (curves[tag][1].1, summary[key].as_f64().unwrap());
        assert!(
            (actual - expected).abs() < 1e-6,
            "{tag}: {actual}, not {expected}"
        );
    }
}

#[test]
fn tensorboard_drops_points_after_the_step_that_a_job_rolls_back_to() {
    let folder = tempfile::tempdir().unwrap();
    let writer = EventWriter::start(folder.path().to_owned()).unwrap();
    let begin = |generation, first_step| {
        writer.start_session(SessionStart {
            time: SystemTime::now(),
            file: format!("events.out.tfevents.{generation}"),
            first_step,
            tags: vec!["train/loss".into(), "test/loss".into()],
        });
    };
    let add = |step, name: &'static str, value| {
        writer.add(Scalars {
            time: SystemTime::now(),
            step,
            values: vec![(name.into(), value)],
        });
    };
    begin(1, 1);
    for step in 1..=25 {
        add(step, "train/loss", 1.0);
        if step % 10 == 0 {
            add(step, "test/loss", 1.0);
        }
    }
    // Roll back to step 15 in another worker's file, then to step 16 with no further points.
    begin(2, 16);
    add(16, "train/loss", 0.5);
    add(17, "train/loss", 0.5);
    begin(2, 17);
    assert!(writer.finish(TIMEOUT));
    let curves = read_curves(folder.path());
    assert_eq!(steps(&curves, "train/loss"), Vec::from_iter(1..=16));
    assert!((curves["train/loss"][15].1 - 0.5).abs() < f64::EPSILON);
    assert_eq!(steps(&curves, "test/loss"), [10]);
}

#[test]
fn tensorboard_shows_one_history_for_a_job_restarted_from_scratch() {
    let (bench, _) = bench(5, EPOCHS);
    let spec = bench.folder.path().join(SPEC_FILE);
    // Write no checkpoint before the end, so that resuming starts from scratch.
    let text = fs::read_to_string(&spec).unwrap();
    let rare_checkpoints = "folder = \"checkpoints\"\nevery_epochs = 1000";
    fs::write(
        &spec,
        text.replace("folder = \"checkpoints\"", rare_checkpoints),
    )
    .unwrap();
    let run = bench.run(&spec, 2, &[]);
    let is_evaluated = |file: &fs::DirEntry| {
        let bytes = fs::read(file.path()).unwrap_or_default();
        // The byte 0x15 means that a value follows the tag.
        bytes.windows(10).any(|part| part == b"test/loss\x15")
    };
    eventually("the first evaluation on disk", || {
        let files = fs::read_dir(events_folder(&bench))
            .into_iter()
            .flatten()
            .flatten();
        files.into_iter().any(|file| is_evaluated(&file))
    });
    signal(run.pid(), "KILL");
    run.wait();
    let before = read_curves(&events_folder(&bench));
    assert!(steps(&before, "train/loss").contains(&STEPS_PER_EPOCH));

    let resumed = bench.run(&spec, 1, &["--resume"]).wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    let curves = read_curves(&events_folder(&bench));
    let last = bench.summary()["steps"].as_u64().unwrap();
    assert_eq!(steps(&curves, "train/loss"), Vec::from_iter(1..=last));
    let evaluated: Vec<_> = (1..=last)
        .filter(|step| step % STEPS_PER_EPOCH == 0)
        .collect();
    assert_eq!(steps(&curves, "test/accuracy"), evaluated);
    assert!(curves["generation"][0].1 > before["generation"][0].1);
}
