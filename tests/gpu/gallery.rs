//! Trains networks exported from PyTorch on GPUs: the examples in `deploy/examples/tasks`, and a
//! transformer. They get little data here; `tests/processes/gallery.rs` checks that they learn.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use harness::{Run, TestBench, binary, report_skipped};
use serde_json::Value;

use crate::gpus::Gpus;
use crate::training::weights_and_loss;

const TRANSFORMER: &str = "\
from torchvision.models import VisionTransformer

def model(classes: int) -> VisionTransformer:
    return VisionTransformer(32, 8, 2, 2, 32, 64, dropout=0.1, num_classes=classes)
";

/// In the GPU test bundle, `deploy/gpu/run` points `CONVOY_GALLERY` at the bundled copy.
fn examples_folder() -> PathBuf {
    let in_tree = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/tasks");
    env::var_os("CONVOY_GALLERY").map_or_else(in_tree, PathBuf::from)
}

/// A copy of an example, ready for the `convoy run job.toml` of its README.
struct Example {
    bench: TestBench,
    folder: PathBuf,
}

impl Example {
    /// Returns `None` and reports a skip if PyTorch is unavailable.
    fn copy(name: &str) -> Option<Self> {
        if env::var_os("CONVOY_PYTHON").is_none() {
            report_skipped("set CONVOY_PYTHON=python3 where that has torch 2.11.0 and Pillow");
            return None;
        }
        let bench = TestBench::new();
        let (from, to) = (examples_folder(), bench.folder.path());
        let files = "*.py */*.py */*.toml */*.md";
        shell(to, &format!("cd {from:?}; cp --parents {files} {to:?}"));
        edit(
            &to.join("make_data.py"),
            "1_200, \"test\": 200",
            "96, \"test\": 24",
        );
        let folder = to.join(name);
        Some(Self { bench, folder })
    }

    /// Runs the commands in the example's README that precede `convoy run`.
    fn prepare(&self) {
        let readme = fs::read_to_string(self.folder.join("README.md")).unwrap();
        let commands: Vec<&str> = readme
            .lines()
            .filter_map(|line| line.strip_prefix("    "))
            .take_while(|command| !command.starts_with("convoy run job.toml"))
            .collect();
        shell(&self.folder, &commands.join("\n"));
    }

    /// Trains the example for one epoch and returns the summary.
    fn train(&self, gpus: &Gpus, workers: u32, precision: &str) -> Value {
        let job = fs::read_to_string(self.folder.join("job.toml")).unwrap();
        let (before, rest) = job.split_once("training = { epochs = ").unwrap();
        let after = rest.trim_start_matches(|next: char| next.is_ascii_digit());
        let spec = self.folder.join("gpu.toml");
        let training = format!("training = {{ precision = \"{precision}\", epochs = 1");
        fs::write(&spec, [before, &training, after].concat()).unwrap();
        let summary = gpus.train(&self.bench, &spec, workers);
        assert_eq!(summary["workers"], workers);
        assert_eq!(summary["skipped_steps"]["count"], 0, "{summary:#}");
        assert!(summary["test_loss"].is_number(), "{summary:#}");
        summary
    }

    fn assert_bit_identical(&self, gpus: &Gpus, workers: u32) {
        let [single_gpu, multi_gpu] = [1, workers].map(|workers| self.train(gpus, workers, "f32"));
        assert_eq!(weights_and_loss(&multi_gpu), weights_and_loss(&single_gpu));
        assert_eq!(multi_gpu["metrics"], single_gpu["metrics"]);
    }
}

fn edit(file: &Path, old: &str, new: &str) {
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(old), "{} lacks {old}", file.display());
    fs::write(file, text.replace(old, new)).unwrap();
}

/// Runs a bash script without the GPU stand-in, whose libtorch differs from PyTorch's.
fn shell(folder: &Path, script: &str) {
    let programs = binary("convoy").with_file_name("");
    let path = format!("{}:{}", programs.display(), env::var("PATH").unwrap());
    // Keep the inherited `PYTHONPATH`, which may be needed to find PyTorch.
    let script = script.replace("PYTHONPATH=..", "PYTHONPATH=..:$PYTHONPATH");
    let mut command = Command::new("bash");
    command
        .args(["-ec", &script])
        .env("PATH", path)
        .current_dir(folder);
    let outcome = Run::start(command, folder).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
}

#[test]
#[ignore = "over ten seconds"]
fn long_detector_has_the_same_weights_and_metrics_on_one_and_two_gpus() {
    let workers = 2;
    let gpus = Gpus::for_workers(workers);
    if let Some(example) = Example::copy("detection") {
        example.prepare();
        example.assert_bit_identical(&gpus, workers);
    }
}

#[test]
#[ignore = "some minutes"]
fn long_every_example_is_bit_identical_on_one_and_two_gpus_and_trains_in_bf16() {
    let folders = fs::read_dir(examples_folder()).unwrap().map(Result::unwrap);
    let mut names: Vec<String> = folders
        .filter(|folder| folder.path().join("job.toml").exists())
        .map(|folder| folder.file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert!(!names.is_empty());
    for name in names {
        let Some(example) = Example::copy(&name) else {
            return;
        };
        println!("{name}");
        let workers = 2;
        let gpus = Gpus::for_workers(workers);
        example.prepare();
        example.assert_bit_identical(&gpus, workers);
        example.train(&gpus, workers, "bf16");
    }
}

/// The transformer has no BatchNorm, so workers have no buffers to reduce.
#[test]
#[ignore = "half a minute"]
fn long_vision_transformer_is_bit_identical_on_one_and_two_gpus_and_trains_in_bf16() {
    let workers = 2;
    let gpus = Gpus::for_workers(workers);
    // This example is a classifier, so its data and spec work with any network.
    if let Some(example) = Example::copy("attention") {
        fs::write(example.folder.join("model.py"), TRANSFORMER).unwrap();
        example.prepare();
        example.assert_bit_identical(&gpus, workers);
        example.train(&gpus, workers, "bf16");
    }
}

#[test]
#[ignore = "half a minute"]
fn long_pooling_sampling_and_ctc_are_bit_identical_on_one_and_two_gpus_and_train_in_bf16() {
    let workers = 2;
    let gpus = Gpus::for_workers(workers);
    if let Some(example) = Example::copy("text-recognition") {
        let model = include_str!("../../deploy/gpu/cases/layers_model.py");
        fs::write(example.folder.join("model.py"), model).unwrap();
        example.prepare();
        example.assert_bit_identical(&gpus, workers);
        example.train(&gpus, workers, "bf16");
    }
}
