//! Networks that PyTorch exports: the examples in `deploy/examples/tasks`, and a transformer.
//! `tests/processes/gallery.rs` shows that the examples learn; here they get little data.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use harness::{Bench, Run, binary, say_skipped};
use serde_json::Value;

use crate::gpus::Gpus;
use crate::training::result;

const TRANSFORMER: &str = "\
from torchvision.models import VisionTransformer

def model(classes: int) -> VisionTransformer:
    return VisionTransformer(32, 8, 2, 2, 32, 64, dropout=0.1, num_classes=classes)
";

/// `deploy/gpu/run` names the bundle's copy.
fn gallery() -> PathBuf {
    let in_tree = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/tasks");
    env::var_os("CONVOY_GALLERY").map_or_else(in_tree, PathBuf::from)
}

/// A copy of an example, ready for the `convoy run job.toml` of its README.
struct Example {
    bench: Bench,
    folder: PathBuf,
}

impl Example {
    /// None, and the test is skipped, without PyTorch.
    fn copy(name: &str) -> Option<Self> {
        if env::var_os("CONVOY_PYTHON").is_none() {
            say_skipped("set CONVOY_PYTHON=python3 where that has torch 2.11.0 and Pillow");
            return None;
        }
        let bench = Bench::new();
        let (from, to) = (gallery(), bench.folder.path());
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

    /// Runs what its README has before the job.
    fn prepare(&self) {
        let readme = fs::read_to_string(self.folder.join("README.md")).unwrap();
        let commands: Vec<&str> = readme
            .lines()
            .filter_map(|line| line.strip_prefix("    "))
            .take_while(|command| !command.starts_with("convoy run job.toml"))
            .collect();
        shell(&self.folder, &commands.join("\n"));
    }

    /// One epoch of its job.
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

    fn assert_same_bits(&self, gpus: &Gpus, workers: u32) {
        let [alone, together] = [1, workers].map(|workers| self.train(gpus, workers, "f32"));
        assert_eq!(result(&together), result(&alone));
        assert_eq!(together["metrics"], alone["metrics"]);
    }
}

fn edit(file: &Path, old: &str, new: &str) {
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(old), "{} lacks {old}", file.display());
    fs::write(file, text.replace(old, new)).unwrap();
}

/// Without the stand-in, whose libtorch is not that of PyTorch.
fn shell(folder: &Path, script: &str) {
    let programs = binary("convoy").with_file_name("");
    let path = format!("{}:{}", programs.display(), env::var("PATH").unwrap());
    // PyTorch itself may be found by that variable.
    let script = script.replace("PYTHONPATH=..", "PYTHONPATH=..:$PYTHONPATH");
    let mut command = Command::new("bash");
    command
        .args(["-ec", &script])
        .env("PATH", path)
        .current_dir(folder);
    let ended = Run::start(command, folder).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
}

#[test]
fn detector_has_the_same_weights_and_metrics_on_one_and_two_gpus() {
    let (gpus, workers) = Gpus::up_to(2);
    if let Some(example) = Example::copy("detection") {
        example.prepare();
        example.assert_same_bits(&gpus, workers);
    }
}

#[test]
#[ignore = "some minutes"]
fn long_every_example_has_the_same_bits_on_one_and_two_gpus_and_trains_in_bf16() {
    let folders = fs::read_dir(gallery()).unwrap().map(Result::unwrap);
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
        let (gpus, workers) = Gpus::up_to(2);
        example.prepare();
        example.assert_same_bits(&gpus, workers);
        example.train(&gpus, workers, "bf16");
    }
}

/// It has no BatchNorm, so its workers have no buffers to reduce.
#[test]
#[ignore = "half a minute"]
fn long_vision_transformer_has_the_same_bits_on_one_and_two_gpus_and_trains_in_bf16() {
    let (gpus, workers) = Gpus::up_to(2);
    // A classifier, whose data and job serve any network.
    if let Some(example) = Example::copy("attention") {
        fs::write(example.folder.join("model.py"), TRANSFORMER).unwrap();
        example.prepare();
        example.assert_same_bits(&gpus, workers);
        example.train(&gpus, workers, "bf16");
    }
}
