//! Runs the test jobs of `convoy doctor --gpus` and `--train` as subprocesses. They train on
//! synthetic images in a temporary folder, within a deadline.

use std::env;
use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use convoy_cli::{Interrupt, Interrupts};
use convoy_common::diagnostic::ERROR_PREFIX;
use convoy_data::synthetic::write_idx_dataset;
use convoy_output::eprint_line;
use convoy_process::{Signal, signal_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{interval, sleep_until, timeout};

use super::report_file::{Logs, collect_logs};

/// The number of workers is limited, because all of them must load the CUDA libraries within the
/// time limit.
const MAX_WORKERS: u32 = 8;

/// Enough epochs that the job outlasts the 50 ms which `convoy chaos` needs to see the first step
/// and kill a worker.
const EPOCHS: u32 = 6;
const STEPS_PER_EPOCH: u32 = 20;
const SAMPLES_PER_WORKER: u32 = 4;
const TEST_IMAGES: u32 = 96;
const SIDE_PX: u32 = 8;
const CLASSES: u32 = 4;
const SEED: u64 = 7;

/// Time allowed for the four jobs of the script, in addition to the startup timeout.
const SCRIPT_TIMEOUT: Duration = Duration::from_mins(5);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Grace period between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// The environment variable that makes NCCL log its transports and errors.
const NCCL_DEBUG: &str = "NCCL_DEBUG";

pub(super) struct Trial {
    folder: TempDir,
    /// 0 for a trial on CPUs.
    gpus: u32,
    deadline: Instant,
    interrupts: Interrupts,
    interrupt: Option<Interrupt>,
    logs: Logs,
}

/// The JSON result of a command, which may describe a success or a failure.
pub(super) struct TrialOutput {
    pub(super) result: Value,
    pub(super) elapsed: Duration,
}

impl Trial {
    /// Creates the temporary folder and writes the dataset into it.
    pub(super) fn prepare(
        gpus: u32,
        deadline: Instant,
        interrupts: Interrupts,
    ) -> anyhow::Result<Self> {
        let folder = TempDir::with_prefix("convoy-doctor-");
        let folder = folder.context("cannot create a temporary folder")?;
        let data = folder.path().join("data");
        let trial = Self {
            folder,
            gpus,
            deadline,
            interrupts,
            interrupt: None,
            logs: Logs::new(),
        };
        let images = STEPS_PER_EPOCH * trial.global_batch();
        write_idx_dataset(&data, images, TEST_IMAGES, SIDE_PX, CLASSES, SEED)
            .with_context(|| format!("cannot write a dataset into {}", data.display()))?;
        Ok(trial)
    }

    pub(super) fn workers(&self) -> u32 {
        self.gpus.clamp(2, MAX_WORKERS)
    }

    pub(super) fn shares_gpu(&self) -> bool {
        self.on_gpus() && self.gpus < self.workers()
    }

    /// The largest number of workers that can run without sharing a GPU.
    pub(super) fn unshared_workers(&self) -> u32 {
        if self.shares_gpu() { 1 } else { self.workers() }
    }

    pub(super) fn on_gpus(&self) -> bool {
        self.gpus > 0
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Resets the deadline, to give the script's jobs their own time limit.
    pub(super) fn start_script_jobs(&mut self) {
        self.deadline = Instant::now() + convoy_process::STARTUP_TIMEOUT.get() + SCRIPT_TIMEOUT;
    }

    pub(super) fn logs(&self) -> &Logs {
        &self.logs
    }

    /// The signal that interrupted a command, if any.
    pub(super) fn interrupt(&self) -> Option<Interrupt> {
        self.interrupt
    }

    /// Returns the summary of `convoy run`.
    pub(super) async fn run_one_worker(&mut self) -> anyhow::Result<TrialOutput> {
        self.write("alone.toml", &self.spec(1))?;
        let arguments =
            "run alone.toml --workers 1 --verbose --listen 127.0.0.1:0 --work-dir run --summary";
        let command = self.convoy(arguments, "run")?;
        self.run_convoy(command, "training with 1 worker", "run")
            .await
    }

    pub(super) async fn run_group_with_kill(
        &mut self,
        weights: &str,
    ) -> anyhow::Result<TrialOutput> {
        let spec = self.spec(self.workers());
        self.run_with_kill("chaos", &spec, weights).await
    }

    /// Returns the JSON report of `convoy chaos`. The job must wait for the killed worker's
    /// replacement.
    pub(super) async fn run_with_kill(
        &mut self,
        name: &str,
        spec: &str,
        weights: &str,
    ) -> anyhow::Result<TrialOutput> {
        let workers = self.workers();
        // NCCL lets two workers share a GPU only if they appear to be on different hosts.
        let (nodes, slots) = match self.shares_gpu() {
            true => (workers, 1),
            false => (1, workers),
        };
        let scenario = format!(
            r#"name = "doctor"
cluster = {{ coordinators = 1, nodes = {nodes}, slots = {slots} }}
job = {{ spec = "group.toml", workers = {workers} }}
fault = [{{ at_step = 1, action = "kill" }}]
checks = {{ weights_sha256 = "{weights}" }}
"#
        );
        self.write("group.toml", spec)?;
        self.write("scenario.toml", &scenario)?;
        let activity = format!("training with {workers} workers, of which one is killed");
        let arguments = format!("chaos scenario.toml --data-dir {name} --json");
        let command = self.convoy(&arguments, name)?;
        self.run_convoy(command, &activity, name).await
    }

    fn global_batch(&self) -> u32 {
        SAMPLES_PER_WORKER * self.workers()
    }

    fn spec(&self, min_workers: u32) -> String {
        let (workers, batch) = (self.workers(), self.global_batch());
        format!(
            r#"name = "doctor"
model = {{ name = "small_cnn", classes = {CLASSES} }}
training = {{ epochs = {EPOCHS}, global_batch = {batch}, data_shards = {workers} }}
optimizer = {{ name = "sgd", learning_rate = 0.001, momentum = 0.9 }}
elastic = {{ min_workers = {min_workers}, max_workers = {workers} }}
checkpoints = {{ folder = "checkpoints" }}

[data]
format = "idx"
train_images = "data/train-images-idx3-ubyte"
train_labels = "data/train-labels-idx1-ubyte"
test_images = "data/t10k-images-idx3-ubyte"
test_labels = "data/t10k-labels-idx1-ubyte"
mean = [0.25]
std = [0.25]
"#
        )
    }

    pub(super) fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let file = self.folder().join(name);
        convoy_files::ensure_folder(&file.with_file_name(""))?;
        fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))
    }

    /// The command `convoy ARGUMENTS NAME.json`.
    pub(super) fn convoy(&self, arguments: &str, name: &str) -> anyhow::Result<Command> {
        let mut command =
            Command::new(env::current_exe().context("cannot find the convoy executable")?);
        command.args(arguments.split(' '));
        command.arg(self.folder().join(format!("{name}.json")));
        command
            .args(self.on_gpus().then_some("--gpus"))
            .arg("--plain");
        Ok(command)
    }

    /// Runs a command of [`Trial::convoy`], and reads its result.
    pub(super) async fn run_convoy(
        &mut self,
        command: Command,
        activity: &str,
        name: &str,
    ) -> anyhow::Result<TrialOutput> {
        let started = Instant::now();
        self.run(command, activity, name).await?;
        let file = |extension| self.folder().join(name).with_extension(extension);
        let Ok(result) = fs::read(file("json")) else {
            let log_text = fs::read_to_string(file("log")).unwrap_or_default();
            let lines = Vec::from_iter(log_text.lines().map(str::trim));
            // The error is the last message, unless the command crashed.
            let start = lines
                .iter()
                .rposition(|line| line.starts_with(ERROR_PREFIX));
            let error = match &lines[start.unwrap_or(lines.len().saturating_sub(1))..] {
                [] => "no output".to_owned(),
                error => error.join("; "),
            };
            return Err(anyhow!("convoy {name} failed: {error}"));
        };
        Ok(TrialOutput {
            result: serde_json::from_slice(&result)?,
            elapsed: started.elapsed(),
        })
    }

    /// Runs `command` in the folder, redirecting its output to `NAME.log`.
    pub(super) async fn run(
        &mut self,
        mut command: Command,
        activity: &str,
        name: &str,
    ) -> anyhow::Result<()> {
        let log = self.folder().join(format!("{name}.log"));
        let output =
            File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        command.current_dir(self.folder());
        command.env(NCCL_DEBUG, env::var_os(NCCL_DEBUG).unwrap_or("INFO".into()));
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        // Use a separate process group, so that Ctrl-C reaches only this process. It can then
        // collect the logs before they are removed.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn().context("cannot start a test job")?;
        let wait_result = self.wait(&mut child, activity).await;
        collect_logs(self.folder.path(), &mut self.logs);
        // The child still has an id only if it has not exited, as after a timeout or an interrupt.
        if let Some(pid) = child.id() {
            // If the child does not stop gracefully, it is killed on drop.
            let _ = signal_process(pid, Signal::TERM);
            let _ = timeout(STOP_TIMEOUT, child.wait()).await;
        }
        wait_result
    }

    async fn wait(&mut self, child: &mut Child, activity: &str) -> anyhow::Result<()> {
        let (started, mut progress) = (Instant::now(), interval(PROGRESS_INTERVAL));
        loop {
            tokio::select! {
                status = child.wait() => return Ok(status.map(drop)?),
                _ = progress.tick() => {
                    eprint_line(format_args!("{activity}: {} s", started.elapsed().as_secs()));
                    // Collect the logs now: `convoy chaos` deletes them on success.
                    collect_logs(self.folder.path(), &mut self.logs);
                }
                () = sleep_until(self.deadline.into()) => {
                    let seconds = started.elapsed().as_secs();
                    return Err(anyhow!(
                        "{activity} timed out after {seconds} s; if CUDA or NCCL start slowly here, raise {}", convoy_process::STARTUP_TIMEOUT.name
                    ));
                }
                interrupt = self.interrupts.next() => {
                    self.interrupt = Some(interrupt);
                    return Err(anyhow!(interrupt.reason()));
                }
            }
        }
    }
}
