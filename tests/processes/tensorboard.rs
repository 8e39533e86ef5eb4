//! What TensorBoard shows of a job, read by its own loaders.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use convoy_tensorboard::{EventWriter, Scalars, SessionStart};
use harness::{Bench, eventually, signal};

use super::unchanged;
use crate::disturbed_job::{SPEC, STEPS_PER_EPOCH, bench};

/// Prints all points of all curves in a folder: as the default loader reads them, and as the one of `--load_fast=false` does.
const READ: &str = "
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

/// Only a hang takes so long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Enough for one to be evaluated, and for the job to be killed after it.
const EPOCHS: u32 = 4;

/// By name; the points with their steps.
type Curves = BTreeMap<String, Vec<(u64, f64)>>;

/// What TensorBoard makes of the event files in `folder`.
fn curves(folder: &Path) -> Curves {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let tensorboard = root.join(".tools/tensorboard");
    assert!(
        tensorboard.exists(),
        "{} is not there: `cargo xtask test` installs it",
        tensorboard.display()
    );
    let output = Command::new("python3")
        .args(["-c", READ])
        .arg(folder)
        .env("PYTHONPATH", tensorboard)
        .output()
        .unwrap();
    let complaints = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{complaints}");
    let [default, other]: [Curves; 2] = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(default, other);
    default
}

/// Where `convoy run` leaves those of its first job.
fn folder(bench: &Bench) -> PathBuf {
    bench.folder.path().join("work/tiny-1")
}

fn steps(curves: &Curves, tag: &str) -> Vec<u64> {
    let points = &curves[tag];
    points.iter().map(|(step, _)| *step).collect()
}

#[test]
fn tensorboard_shows_the_curves_of_a_run() {
    let bench = Bench::new();
    let ended = bench.run(&bench.spec(2, unchanged), 2, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    let curves = curves(&folder(&bench));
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
    let summary = bench.summary();
    for (tag, key) in [
        ("test/accuracy", "test_accuracy"),
        ("test/loss", "test_loss"),
    ] {
        let (shown, told) = (curves[tag][1].1, summary[key].as_f64().unwrap());
        assert!((shown - told).abs() < 1e-6, "{tag}: {shown}, not {told}");
    }
}

#[test]
fn tensorboard_forgets_every_curve_behind_the_step_to_which_a_job_goes_back() {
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
    // To a checkpoint after 15 steps, in another worker's file; then once more, and nothing follows yet.
    begin(2, 16);
    add(16, "train/loss", 0.5);
    add(17, "train/loss", 0.5);
    begin(2, 17);
    assert!(writer.finish(PATIENCE));
    let curves = curves(folder.path());
    assert_eq!(steps(&curves, "train/loss"), Vec::from_iter(1..=16));
    assert!((curves["train/loss"][15].1 - 0.5).abs() < f64::EPSILON);
    assert_eq!(steps(&curves, "test/loss"), [10]);
}

#[test]
fn tensorboard_shows_one_history_of_a_job_that_began_anew() {
    let (bench, _) = bench(5, EPOCHS);
    let spec = bench.folder.path().join(SPEC);
    // No checkpoint to go back to before the end.
    let text = fs::read_to_string(&spec).unwrap();
    let seldom = "folder = \"checkpoints\"\nevery_epochs = 1000";
    fs::write(&spec, text.replace("folder = \"checkpoints\"", seldom)).unwrap();
    let run = bench.run(&spec, 2, &[]);
    let is_evaluated = |file: &fs::DirEntry| {
        let bytes = fs::read(file.path()).unwrap_or_default();
        // With a number behind it.
        bytes.windows(10).any(|part| part == b"test/loss\x15")
    };
    eventually("the first evaluation on disk", || {
        let files = fs::read_dir(folder(&bench)).into_iter().flatten().flatten();
        files.into_iter().any(|file| is_evaluated(&file))
    });
    signal(run.pid(), "KILL");
    run.wait();
    let before = curves(&folder(&bench));
    assert!(steps(&before, "train/loss").contains(&STEPS_PER_EPOCH));

    let resumed = bench.run(&spec, 1, &["--resume"]).wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    let curves = curves(&folder(&bench));
    let last = bench.summary()["steps"].as_u64().unwrap();
    assert_eq!(steps(&curves, "train/loss"), Vec::from_iter(1..=last));
    let evaluated: Vec<_> = (1..=last)
        .filter(|step| step % STEPS_PER_EPOCH == 0)
        .collect();
    assert_eq!(steps(&curves, "test/accuracy"), evaluated);
    assert!(curves["generation"][0].1 > before["generation"][0].1);
}
