//! A fixture for jobs that train a Python script: a project folder with `train.py` and
//! `train.toml`.

mod ranks;
mod standbys;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use serde_json::Value;

use crate::{Run, RunOutcome, TestBench, report_skipped};

pub use ranks::{LINEAR_SCRIPT, STEP_SPEC};

/// On a busy machine, five workers take minutes to import transformers.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// A script that needs only torch. Code that is appended to it may redefine its functions.
pub const TINY_SCRIPT: &str = include_str!("python/tiny.py");

/// A module `kills`, which kills a worker in each step N for which a file `N.kill` exists.
pub const KILLS_MODULE: &str = include_str!("python/kills.py");

/// Five steps an epoch with [`TINY_SCRIPT`].
pub const SPEC: &str = "name = 'train'\n[python]\nscript = 'train.py'\nclip_norm = 0.5\n\
                    [training]\nepochs = 4\nglobal_batch = 16\ndata_shards = 4\n\
                    [checkpoints]\nfolder = 'checkpoints'\n";

/// Shrinks an example to two epochs of five steps, with enough shards for three workers.
pub const SMALL_EXAMPLE: &str = "--set training.epochs=2 --set training.global_batch=6 \
     --set training.data_shards=3 --set python.parameters.samples=30 \
     --set python.parameters.validation_samples=7 --set python.parameters.width=16";

/// The folders in `.tools` that the examples need.
pub const EXAMPLE_PACKAGES: &[&str] = &["lightning", "example-packages", "torchvision"];

/// Connects a script to `python/spares.py`.
const SPARE_HOOKS: &str = "
import spares
if loss_without_hook := globals().get('loss'):
    def loss(model, batch, progress):
        spares.on_loss()
        return loss_without_hook(model, batch, progress)
def after_step(model, progress, awaited_spares):
    spares.on_step(progress.step, awaited_spares)
";
const SPARE_EPOCHS: &str = "--set training.epochs=20";

/// A script and its spec. Its jobs are `train-1`, `train-2` and so on.
pub struct ScriptJob {
    pub bench: TestBench,
    /// Added to the environment of every command.
    pub variables: BTreeMap<String, OsString>,
    /// Whether `convoy run --gpus` also gets `--share-gpus`.
    pub shares_gpus: bool,
    python: OsString,
}

impl ScriptJob {
    /// Returns `None` and reports a skip if PyTorch is unavailable.
    #[must_use]
    pub fn new(script: &str) -> Option<Self> {
        let Some(python) = env::var_os("CONVOY_PYTHON") else {
            report_skipped("set CONVOY_PYTHON=python3 where that has torch");
            return None;
        };
        let job = Self {
            bench: TestBench::new(),
            variables: BTreeMap::new(),
            shares_gpus: false,
            python,
        };
        job.write("train.py", script);
        job.write("train.toml", SPEC);
        job.write(".gitignore", "brake\ndata\n*.json\n*.kill\n*.safetensors\n");
        Some(job)
    }

    /// [`TINY_SCRIPT`], followed by `code`.
    #[must_use]
    pub fn tiny(code: &str) -> Option<Self> {
        Self::new(&format!("{TINY_SCRIPT}\n{code}\n"))
    }

    /// An example of `deploy/examples/python` with its own spec and [`EXAMPLE_PACKAGES`].
    #[must_use]
    pub fn example(name: &str) -> Option<Self> {
        let job = Self::new("")?.with_packages(EXAMPLE_PACKAGES)?;
        let folder = source_root().join("deploy/examples/python");
        let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
        let spec = read(&format!("{name}.toml")).replace(name, "train");
        job.write(
            "train.toml",
            &spec.replace(&name.replace('_', "-"), "train"),
        );
        job.write("train.py", &read(&format!("{name}.py")));
        job.write("shapes.py", &read("shapes.py"));
        Some(job)
    }

    /// Takes packages from these folders in `.tools`, or reports a skip if one is missing.
    #[must_use]
    pub fn with_packages(mut self, names: &[&str]) -> Option<Self> {
        let tools = source_root().join(".tools");
        let folders = Vec::from_iter(names.iter().map(|name| tools.join(name)));
        if !folders.iter().all(|folder| folder.exists()) {
            report_skipped("needs the packages of `cargo xtask test --long process-tests`");
            return None;
        }
        let path = env::join_paths(folders).unwrap();
        self.variables.insert("PYTHONPATH".to_owned(), path);
        Some(self)
    }

    /// Uses the Python of this folder in `.tools` with only its own packages, or reports a skip if
    /// it is missing.
    #[must_use]
    pub fn with_environment(mut self, name: &str) -> Option<Self> {
        let python = source_root().join(".tools").join(name).join("bin/python");
        if !python.exists() {
            report_skipped("needs the Python of `cargo xtask test --long versions`");
            return None;
        }
        self.python = python.into();
        let variables = [
            ("CONVOY_PYTHON", self.python.clone()),
            ("PYTHONPATH", OsString::new()),
        ];
        for (name, value) in variables {
            self.variables.insert(name.to_owned(), value);
        }
        Some(self)
    }

    /// The path of a file in the project folder.
    #[must_use]
    pub fn path(&self, file: &str) -> PathBuf {
        self.bench.folder.path().join(file)
    }

    /// Creates or replaces a file in the project folder.
    pub fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).unwrap();
    }

    /// Appends to a file in the project folder.
    pub fn append(&self, file: &str, text: &str) {
        self.write(file, &(fs::read_to_string(self.path(file)).unwrap() + text));
    }

    fn wait_for(&self, mut command: Command) -> RunOutcome {
        let folder = self.bench.folder.path();
        command.envs(&self.variables).current_dir(folder);
        Run::start(command, folder).wait_within(COMMAND_TIMEOUT)
    }

    /// Runs `convoy` with space-separated `args`, asserts its exit code and that it prints all
    /// `phrases`, and returns its output.
    pub fn expect(&self, args: &str, code: i32, phrases: &[&str]) -> String {
        let mut command = self.bench.command(args.trim());
        if self.shares_gpus && args.starts_with("run ") && args.contains("--gpus") {
            command.arg("--share-gpus");
        }
        let outcome = self.wait_for(command);
        let text = outcome.text;
        assert_eq!(outcome.code, Some(code), "{args}: {text}\n{}", self.logs());
        for phrase in phrases {
            assert!(text.contains(phrase), "{phrase:?} is not in:\n{text}");
        }
        text
    }

    /// Runs `convoy run train.toml` with `flags`, asserts success, and returns the summary.
    pub fn train(&self, flags: &str) -> Value {
        let args = format!("run train.toml --summary summary.json {flags}");
        self.expect(&args, 0, &[]);
        self.bench.summary()
    }

    /// Runs Python `code` in the project folder, and asserts that it succeeds.
    pub fn run_python(&self, code: &str) {
        let mut python = Command::new(&self.python);
        python.args(["-B", "-c", code]);
        let outcome = self.wait_for(python);
        assert_eq!(outcome.code, Some(0), "{}", outcome.text);
        println!("{}", outcome.text);
    }

    /// The logs of all runs so far.
    #[must_use]
    pub fn logs(&self) -> String {
        let folder = self.path(".convoy");
        let files = crate::files_below(&folder).into_iter();
        files
            .filter(|file| file.extension().is_some_and(|ending| ending == "log"))
            .filter_map(|file| fs::read_to_string(folder.join(file)).ok())
            .collect()
    }

    /// Asserts that [`Self::train_with_faults`] gives the results of one undisturbed worker.
    pub fn assert_faults_change_nothing(&self, flags: &str) -> Value {
        let reference = self.train(&format!("--workers 1 {flags}"));
        let summary = self.train_with_faults(flags);
        assert_same_results(&summary, &reference);
        summary
    }

    /// Trains on three workers with two kills in mid-step and a pause, asserts a clean audit, and
    /// returns the summary. Needs five steps an epoch.
    pub fn train_with_faults(&self, flags: &str) -> Value {
        self.write("kills.py", KILLS_MODULE);
        self.append("train.py", "\nimport kills\nkills.install(globals())\n");
        // Two workers continue after the first kill. The second forces a handover to a new one.
        let kills = ["2.kill", "4.kill"];
        let flags = format!("--set elastic.min_workers=2 {flags}");
        for kill in kills {
            self.write(kill, "");
        }
        let paused = self.train(&format!("--workers 3 --pause-after-epoch 1 {flags}"));
        assert_ne!(paused["outcome"], "finished", "{paused:#}");
        assert!(!kills.iter().any(|kill| self.path(kill).exists()));
        let summary = self.train(&format!("--workers 2 --resume {flags}"));
        assert!(summary["weights_sha256"].is_string(), "{summary:#}");
        assert_eq!(summary["skipped_steps"]["count"], 0, "{summary:#}");
        assert_eq!(summary["goodput"]["rework_seconds"], 0.0, "{summary:#}");
        let job = summary["job"].as_str().unwrap();
        self.expect(&format!("audit {job}"), 0, &["exactly once"]);
        summary
    }

    /// Makes the job wait until `count` processes have been its spare, and returns its flags. If
    /// the file `owner.kill` exists, the first spare is needed in mid-step.
    #[must_use]
    pub fn await_spares(&self, count: u32) -> String {
        self.write("spares.py", include_str!("python/spares.py"));
        self.append("train.py", SPARE_HOOKS);
        format!("--spares 1 --set python.parameters.awaited_spares={count} {SPARE_EPOCHS}")
    }

    /// Asserts that `count` spares took part, and that none of them differed from the others.
    pub fn assert_spares_agreed(&self, count: usize) {
        let (files, logs) = (crate::files_below(&self.path("data")), self.logs());
        let spares = files
            .iter()
            .filter(|file| file.extension() == Some("spare".as_ref()));
        assert_eq!(spares.count(), count, "{logs}");
        for phrase in ["computed different results", "differ", "evicted"] {
            assert!(!logs.contains(phrase), "{phrase:?} is in:\n{logs}");
        }
    }

    /// Asserts that a spare takes over from a killed worker without a handover, that another spare
    /// follows, and that the results are those of one undisturbed worker.
    pub fn assert_promotion_changes_nothing(&self, flags: &str) {
        let reference = self.train(&format!("--workers 1 {SPARE_EPOCHS} {flags}"));
        self.write("owner.kill", "");
        let checks = "--set checks.recompute_every_steps=7";
        let summary = self.train(&format!(
            "--workers 2 {checks} {} {flags}",
            self.await_spares(2)
        ));
        assert_same_results(&summary, &reference);
        self.assert_spares_agreed(2);
        // Three members log the handover to each of the two spares.
        let logs = self.logs();
        assert_eq!(
            logs.matches("the state was handed over").count(),
            6,
            "{logs}"
        );
        self.expect("audit train-2", 0, &["exactly once"]);
    }
}

/// Compares the summaries of two finished jobs that skipped no step.
pub fn assert_same_results(summary: &Value, reference: &Value) {
    assert!(reference["weights_sha256"].is_string(), "{reference:#}");
    for key in ["weights_sha256", "test_loss", "test_accuracy", "metrics"] {
        assert_eq!(summary[key], reference[key], "{key}");
        println!("{key}: {}", summary[key]);
    }
    assert_eq!(summary["skipped_steps"]["count"], 0, "{summary:#}");
}

fn source_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}
