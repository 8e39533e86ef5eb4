//! Runs the test jobs of `convoy doctor --gpus` as `convoy` subprocesses. They train on synthetic
//! images in a temporary folder and share one deadline.

use std::env;
use std::fs::{self, File};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use convoy_cli::{Interrupt, Interrupts};
use convoy_data::synthetic::write_idx_dataset;
use convoy_output::eprint_line;
use convoy_process::{Signal, signal_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{interval, sleep_until, timeout};

use super::report_file::{Logs, collect_logs};

/// Every worker has to load the CUDA libraries within the time limit.
const MAX_WORKERS: u32 = 8;

/// Long enough to outlast the 50 ms that `convoy chaos` needs to see the first step and kill a
/// worker.
const EPOCHS: u32 = 6;
const STEPS_PER_EPOCH: u32 = 20;
const SAMPLES_PER_WORKER: u32 = 4;
const TEST_IMAGES: u32 = 96;
const SIDE_PX: u32 = 8;
const CLASSES: u32 = 4;
const SEED: u64 = 7;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Grace period between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// The environment variable that makes NCCL log its transports and errors.
const NCCL_DEBUG: &str = "NCCL_DEBUG";

pub(super) struct Trial {
    folder: TempDir,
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
        let folder = folder.context("cannot make a temporary folder")?;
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
        self.gpus < self.workers()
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
        let arguments = "run alone.toml --workers 1 --listen 127.0.0.1:0 --work-dir run --summary";
        self.run("training with 1 worker", arguments, "run").await
    }

    /// Returns the JSON report of `convoy chaos`. The job waits for the killed worker's
    /// replacement.
    pub(super) async fn run_group_with_kill(
        &mut self,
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
        self.write("group.toml", &self.spec(workers))?;
        self.write("scenario.toml", &scenario)?;
        let activity = format!("training with {workers} workers, of which one is killed");
        let arguments = "chaos scenario.toml --data-dir chaos --json";
        self.run(&activity, arguments, "chaos").await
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

    fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let file = self.folder.path().join(name);
        fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))
    }

    /// Runs `convoy ARGUMENTS NAME.json`, redirecting its output to `NAME.log`.
    async fn run(
        &mut self,
        activity: &str,
        arguments: &str,
        name: &str,
    ) -> anyhow::Result<TrialOutput> {
        let (started, folder) = (Instant::now(), self.folder.path());
        let result = folder.join(format!("{name}.json"));
        let log = folder.join(format!("{name}.log"));
        let output =
            File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let mut command = Command::new(env::current_exe().context("this program can't be found")?);
        command.args(arguments.split(' ')).arg(&result);
        command.args(["--gpus", "--plain"]).current_dir(folder);
        command.env(NCCL_DEBUG, env::var_os(NCCL_DEBUG).unwrap_or("INFO".into()));
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        // Ctrl-C reaches only this process, which reads the logs before they are removed.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn().context("cannot start convoy")?;
        let wait_result = self.wait(&mut child, activity).await;
        collect_logs(self.folder.path(), &mut self.logs);
        if let Some(pid) = child.id() {
            // If the child does not stop gracefully, it is killed on drop.
            let _ = signal_process(pid, Signal::TERM);
            let _ = timeout(STOP_TIMEOUT, child.wait()).await;
        }
        wait_result?;
        let Ok(result) = fs::read(result) else {
            let log_text = fs::read_to_string(log).unwrap_or_default();
            let error = log_text.lines().rfind(|line| line.starts_with("error"));
            let error = error.or(log_text.lines().last()).unwrap_or("no output");
            return Err(anyhow!("convoy {name} failed: {error}"));
        };
        Ok(TrialOutput {
            result: serde_json::from_slice(&result)?,
            elapsed: started.elapsed(),
        })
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
                        "{activity} was stopped after {seconds} s, at the time limit; if CUDA or NCCL start slowly here, raise {}", convoy_process::STARTUP_TIMEOUT.name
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
