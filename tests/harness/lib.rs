//! The harness for end-to-end tests: runs `convoy` with real agents and workers, and tracks the
//! processes and files that they leave behind.

mod built_in_tasks;
pub mod capture;
mod commands;
pub mod coordinators;
mod daemon;
mod hosted_cluster;
pub mod linearizability;
mod network;
pub mod python;
pub mod random;
mod shared_node;
mod site;
mod team;
mod test_folder;
mod thread_freezer;
mod wait;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

pub use convoy_skip::{report_forbidden, report_skipped, report_unsupported};

pub use daemon::Daemon;
pub use hosted_cluster::{AGENTS, COORDINATORS, HostedCluster};
pub use network::{Host, Network};
pub use shared_node::{SharedNode, User};
pub use site::{OUTLAST_OUTAGES, Site};
pub use team::Team;
pub use test_folder::TestFolder;
pub use thread_freezer::ThreadFreezer;
pub use wait::{WAIT_TIMEOUT, eventually, eventually_within};

/// The timeout for runs that train an example to completion.
const LONG_WAIT_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

/// An environment variable that identifies a run's processes, which all inherit it.
const RUN_MARKER_VARIABLE: &str = "CONVOY_TEST_RUN";

/// A test fixture: a temporary folder with a small dataset, in which jobs are run.
pub struct TestBench {
    /// Holds all the test's files.
    pub folder: TestFolder,
}

impl TestBench {
    /// 240 training and 40 test images of 4 classes.
    #[must_use]
    pub fn new() -> Self {
        let folder = TestFolder::new();
        write_dataset(&folder.path().join("data"), IMAGES);
        Self { folder }
    }

    /// Writes the default spec with `change` applied, and returns its path.
    #[must_use]
    pub fn spec(&self, epochs: u32, change: impl Fn(String) -> String) -> PathBuf {
        let text = spec(epochs);
        let path = self.folder.path().join("tiny.toml");
        fs::write(&path, change(text)).unwrap();
        path
    }

    /// Starts `convoy run --verbose` on `spec`.
    #[must_use]
    pub fn run(&self, spec: &Path, workers: u32, extra_args: &[&str]) -> Run {
        self.run_with(convoy(), spec, workers, extra_args)
    }

    /// Like [`Self::run`], with a custom command: another `convoy` binary, or a wrapper whose last
    /// argument is `convoy`.
    #[must_use]
    pub fn run_with(
        &self,
        mut command: Command,
        spec: &Path,
        workers: u32,
        extra_args: &[&str],
    ) -> Run {
        command
            .arg("run")
            .arg(spec)
            .args(["--plain", "--verbose", "--workers"])
            .arg(workers.to_string());
        command
            .arg("--work-dir")
            .arg(self.folder.path().join("work"));
        command
            .arg("--summary")
            .arg(self.summary_path())
            .args(extra_args);
        Run::start(command, self.folder.path())
    }

    fn summary_path(&self) -> PathBuf {
        self.folder.path().join("summary.json")
    }

    /// The JSON that the last run wrote to its `--summary` file.
    #[must_use]
    pub fn summary(&self) -> serde_json::Value {
        serde_json::from_slice(&fs::read(self.summary_path()).unwrap()).unwrap()
    }
}

impl Default for TestBench {
    fn default() -> Self {
        Self::new()
    }
}

/// The number of training images in the default dataset.
pub const IMAGES: u32 = 240;

/// Image width and height in pixels. Small, to keep steps fast.
pub const SIDE: u32 = 8;

/// Writes `images` training images and 40 test images, in 4 classes.
///
/// # Panics
/// If they can't be written.
pub fn write_dataset(folder: &Path, images: u32) {
    convoy_data::synthetic::write_idx_dataset(folder, images, 40, SIDE, 4, 7).unwrap();
}

/// The default test spec. It reads the dataset in `data` and writes checkpoints to `checkpoints`.
#[must_use]
pub fn spec(epochs: u32) -> String {
    format!(
        "name = \"tiny\"\n[model]\nname = \"small_cnn\"\nclasses = 4\n[data]\nformat = \"idx\"\n\
         train_images = \"data/train-images-idx3-ubyte\"\ntrain_labels = \"data/train-labels-idx1-ubyte\"\n\
         test_images = \"data/t10k-images-idx3-ubyte\"\ntest_labels = \"data/t10k-labels-idx1-ubyte\"\nmean = [0.25]\nstd = [0.25]\n\
         [training]\nepochs = {epochs}\nglobal_batch = 24\ndata_shards = 2\n[optimizer]\nname = \"sgd\"\nlearning_rate = 0.05\n\
         momentum = 0.9\nnesterov = true\n[elastic]\nmin_workers = 1\nmax_workers = 2\n[checkpoints]\nfolder = \"checkpoints\"\n"
    )
}

/// A command for the `convoy` in `CONVOY_BIN_DIR`, or else the one built with this test.
#[must_use]
pub fn convoy() -> Command {
    isolated(binary("convoy"))
}

/// Runs `program`, which is or starts `convoy`, so that it reaches no service outside this machine.
#[must_use]
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = interruptible(program);
    command.env("HF_HUB_OFFLINE", "1");
    // Without credentials, it would ask a cloud's metadata service for them.
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command.env("NO_GCE_CHECK", "true");
    command
}

/// Runs `program` with SIGINT reset to its default. The test runner may ignore SIGINT, as
/// background jobs of scripts do.
#[must_use]
pub fn interruptible(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("env");
    command.arg("--default-signal=INT").arg(program);
    command
}

/// The path of one of our programs.
///
/// # Panics
/// If it was not built.
#[must_use]
pub fn binary(name: &str) -> PathBuf {
    let build_folder = || {
        let test = std::env::current_exe().unwrap();
        // Cargo puts a test at `PROFILE/build/PACKAGE/HASH/out/TEST`, and programs in `PROFILE`.
        test.ancestors().nth(5).unwrap().to_owned()
    };
    let folder = std::env::var_os("CONVOY_BIN_DIR").map_or_else(build_folder, PathBuf::from);
    let program = folder.join(name);
    assert!(
        program.exists(),
        "{} is not there: run `cargo xtask test`",
        program.display()
    );
    program
}

/// A running `convoy` command, killed on drop. A failing test saves its output in its folder.
pub struct Run {
    child: Child,
    marker: String,
    folder: PathBuf,
    files_before: BTreeSet<PathBuf>,
    lines: Receiver<String>,
    received_lines: Vec<String>,
}

/// The result of a finished [`Run`].
pub struct RunOutcome {
    /// The exit code, or `None` if a signal killed the process.
    pub code: Option<i32>,
    /// Stdout and stderr, interleaved.
    pub text: String,
    /// Files that appeared in the run's folder, as relative paths.
    pub new_files: BTreeSet<PathBuf>,
}

impl Run {
    /// Starts `command`. `folder` also identifies its descendant processes, so no other run may
    /// share it.
    #[must_use]
    pub fn start(mut command: Command, folder: &Path) -> Self {
        let marker = folder.display().to_string();
        let files_before = files_below(folder);
        command
            .env(RUN_MARKER_VARIABLE, &marker)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (sender, lines) = channel();
        let (out, err) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
        let stdout_sender = sender.clone();
        std::thread::spawn(move || {
            BufReader::new(out)
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| stdout_sender.send(line))
        });
        std::thread::spawn(move || {
            BufReader::new(err)
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        Self {
            child,
            marker,
            folder: folder.to_owned(),
            files_before,
            lines,
            received_lines: Vec::new(),
        }
    }

    /// Process id of `convoy` itself.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for an output line that starts with `prefix`, and returns it.
    pub fn wait_for_line(&mut self, prefix: &str) -> &str {
        self.wait_for(prefix, |line| line.starts_with(prefix));
        &self.received_lines[self.received_lines.len() - 1]
    }

    /// Waits for an output line that contains `phrase`.
    pub fn wait_for_line_with(&mut self, phrase: &str) {
        self.wait_for(phrase, |line| line.contains(phrase));
    }

    fn wait_for(&mut self, phrase: &str, matches: impl Fn(&str) -> bool) {
        let start = Instant::now();
        loop {
            let remaining = WAIT_TIMEOUT.saturating_sub(start.elapsed());
            let line = self.lines.recv_timeout(remaining);
            let line = line
                .unwrap_or_else(|_| panic!("no line has {phrase:?} in {:#?}", self.received_lines));
            self.received_lines.push(line);
            if matches(&self.received_lines[self.received_lines.len() - 1]) {
                return;
            }
        }
    }

    /// The pids of this run's processes whose name starts with `program`.
    #[must_use]
    pub fn processes(&self, program: &str) -> Vec<u32> {
        let entries = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        pids.filter(|pid| self.belongs_to_run(*pid, program))
            .collect()
    }

    fn belongs_to_run(&self, pid: u32, program: &str) -> bool {
        let read = |file: &str| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let variable = format!("{RUN_MARKER_VARIABLE}={}", self.marker).into_bytes();
        let has_marker = read("environ")
            .split(|byte| *byte == 0)
            .any(|entry| entry == variable);
        let name = read("cmdline");
        let name =
            String::from_utf8_lossy(name.split(|byte| *byte == 0).next().unwrap_or_default())
                .into_owned();
        has_marker
            && Path::new(&name)
                .file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with(program))
    }

    /// Waits for `convoy` to exit, and then for all the processes that it started.
    pub fn wait(self) -> RunOutcome {
        self.wait_within(WAIT_TIMEOUT)
    }

    /// Like [`Self::wait`], for runs that take hours.
    pub fn wait_long(self) -> RunOutcome {
        self.wait_within(LONG_WAIT_TIMEOUT)
    }

    pub fn wait_within(mut self, timeout: Duration) -> RunOutcome {
        eventually_within(timeout, "convoy ends", || {
            self.child.try_wait().unwrap().is_some()
        });
        let code = self.child.wait().unwrap().code();
        eventually("no process is left", || self.processes("convoy").is_empty());
        self.received_lines.extend(self.lines.iter());
        RunOutcome {
            code,
            text: self.received_lines.join("\n"),
            new_files: files_below(&self.folder)
                .difference(&self.files_before)
                .cloned()
                .collect(),
        }
    }

    /// Writes the output so far to a file, and prints its last lines.
    fn save_output(&mut self) {
        self.received_lines.extend(self.lines.try_iter());
        let output = self.received_lines.join("\n");
        let file = self.folder.join(format!("process-{}.out", self.pid()));
        // The test is already failing, so a write error is ignored.
        let _ = fs::write(&file, &output);
        let tail = test_folder::last_lines(&output);
        eprintln!("--- {}\n{tail}", file.display());
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.save_output();
        }
        // Normally the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// All files under `folder`, as relative paths.
#[must_use]
pub fn files_below(folder: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    let mut pending = vec![folder.to_owned()];
    while let Some(subfolder) = pending.pop() {
        // Folders and files may be deleted during the walk.
        for entry in fs::read_dir(subfolder).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(entry.path());
            } else {
                files.insert(entry.path().strip_prefix(folder).unwrap().to_owned());
            }
        }
    }
    files
}

/// Sends a signal by name.
pub fn signal(pid: u32, name: &str) {
    let status = Command::new("kill")
        .args(["-s", name, &pid.to_string()])
        .status()
        .unwrap();
    assert!(status.success(), "kill -s {name} {pid}");
}
