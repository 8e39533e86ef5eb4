//! The fixture of the CLI tests: runs the `convoy` binary in a temporary folder with a job spec and
//! a small dataset.
#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests; clippy's allowance reaches only test functions"
)]

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use convoy_data::synthetic::{write_cifar10_dataset, write_idx_dataset};
use tempfile::TempDir;

pub(crate) const SPEC: &str = r#"name = "shapes"

[model]
name = "small_cnn"
classes = 10

[data]
format = "idx"
train_images = "data/train-images-idx3-ubyte"
train_labels = "data/train-labels-idx1-ubyte"
test_images = "data/t10k-images-idx3-ubyte"
test_labels = "data/t10k-labels-idx1-ubyte"
mean = [0.25]
std = [0.25]

[training]
epochs = 2
global_batch = 64
data_shards = 2

[optimizer]
name = "sgd"
learning_rate = 0.1

[elastic]
max_workers = 2

[checkpoints]
folder = "checkpoints"
"#;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl CommandOutput {
    pub(crate) fn capture(command: &mut Command) -> Self {
        let Output {
            status,
            stdout,
            stderr,
        } = command.output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Self {
            code: status.code(),
            stdout: text(stdout),
            stderr: text(stderr),
        }
    }
}

/// A temporary folder for one test.
pub(crate) struct TestDir {
    folder: TempDir,
}

impl TestDir {
    /// Writes [`SPEC`] as `job.toml`, with 320 training and 40 test images.
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        write_idx_dataset(&folder.path().join("data"), 320, 40, 12, 10, 7).unwrap();
        fs::write(folder.path().join("job.toml"), SPEC).unwrap();
        Self { folder }
    }

    /// Also writes a CIFAR-10 dataset to `specs/cifar`, with `specs/job.toml` for it.
    pub(crate) fn with_cifar() -> Self {
        let dir = Self::new();
        write_cifar10_dataset(&dir.path().join("specs/cifar"), 320, 40, 10, 7).unwrap();
        let lines: Vec<&str> = SPEC
            .lines()
            .filter(|line| !line.contains("data/"))
            .collect();
        let spec = lines
            .join("\n")
            .replace("\"idx\"", "\"cifar10\"\nfolder = \"cifar\"")
            .replace("[0.25]", "[0.25, 0.25, 0.25]");
        fs::write(dir.path().join("specs/job.toml"), spec).unwrap();
        dir
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Replaces `old`, which must occur exactly once in the spec.
    pub(crate) fn edit_spec(self, old: &str, new: &str) -> Self {
        let file = self.path().join("job.toml");
        let spec = fs::read_to_string(&file).unwrap();
        assert_eq!(spec.matches(old).count(), 1, "{old}");
        fs::write(file, spec.replace(old, new)).unwrap();
        self
    }

    /// Runs `convoy` in the folder.
    pub(crate) fn convoy(&self, arguments: &[&str]) -> CommandOutput {
        CommandOutput::capture(&mut self.command(arguments))
    }

    /// Builds a `convoy` command that runs in the folder.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.command_of(Path::new(env!("CARGO_BIN_EXE_convoy")));
        command.args(arguments);
        command
    }

    /// Like [`Self::command`], for another copy of `convoy` and without arguments.
    pub(crate) fn command_of(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.path())
            // Isolate the test from the user's environment.
            .env_remove("CONVOY_LOG")
            .env_remove("CONVOY_CLUSTER")
            .env_remove("CONVOY_CLUSTER_KEY")
            .env_remove("CONVOY_CONFIG")
            .env_remove("CONVOY_COORDINATORS")
            .env_remove("NO_COLOR")
            .env("XDG_CONFIG_HOME", self.path())
            .env("HF_HUB_OFFLINE", "1")
            .env("HF_HUB_CACHE", self.path().join("hub"))
            .env("RUST_BACKTRACE", "1");
        command
    }

    /// Runs `convoy` and asserts its exit code, exact stderr and empty stdout.
    #[track_caller]
    pub(crate) fn assert_fails(&self, arguments: &[&str], code: i32, stderr: &str) {
        let expected = CommandOutput {
            code: Some(code),
            stdout: String::new(),
            stderr: format!("{stderr}\n"),
        };
        assert_eq!(self.convoy(arguments), expected);
    }

    /// Parses a JSON file in the folder.
    pub(crate) fn json(&self, file: &str) -> serde_json::Value {
        serde_json::from_slice(&fs::read(self.path().join(file)).unwrap()).unwrap()
    }

    /// The sorted names of the folder's entries.
    pub(crate) fn file_names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path()).unwrap();
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }
}
