//! The jobs of `convoy doctor --gpus`: commands of this program on synthetic images, in a temporary
//! folder and under one deadline.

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

/// Each further worker loads CUDA's libraries, which must fit into the time limit.
const MAX_WORKERS: u32 = 8;

/// The job outlasts the 50 ms in which `convoy chaos` notices its first step and kills a worker.
const EPOCHS: u32 = 6;
const STEPS_PER_EPOCH: u32 = 20;
const SAMPLES_PER_WORKER: u32 = 4;
const TEST_IMAGES: u32 = 96;
const SIDE_PX: u32 = 8;
const CLASSES: u32 = 4;
const SEED: u64 = 7;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// From SIGTERM to SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Has NCCL log its transports and what it fails at.
const NCCL_DEBUG: &str = "NCCL_DEBUG";

pub(super) struct Trial {
    folder: TempDir,
    gpus: u32,
    deadline: Instant,
    interrupts: Interrupts,
    interrupt: Option<Interrupt>,
    logs: Logs,
}

/// A command that wrote its result, whether that is a success or not.
pub(super) struct Ended {
    pub(super) result: Value,
    pub(super) took: Duration,
}

impl Trial {
    /// Writes the dataset.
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
        let images = STEPS_PER_EPOCH * trial.batch();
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

    /// The signal that ended a command, if one did.
    pub(super) fn interrupt(&self) -> Option<Interrupt> {
        self.interrupt
    }

    /// Its result is the summary of `convoy run`.
    pub(super) async fn run_one_worker(&mut self) -> anyhow::Result<Ended> {
        self.write("alone.toml", &self.spec(1))?;
        let words = "run alone.toml --workers 1 --listen 127.0.0.1:0 --work-dir run --summary";
        self.run("training with 1 worker", words, "run").await
    }

    /// Its result is the JSON of `convoy chaos`. The job waits for the killed worker's replacement.
    pub(super) async fn run_group_with_kill(&mut self, weights: &str) -> anyhow::Result<Ended> {
        let workers = self.workers();
        // NCCL lets two workers share a GPU only if it takes them for two hosts.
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
        let words = "chaos scenario.toml --data-dir chaos --json";
        self.run(&activity, words, "chaos").await
    }

    fn batch(&self) -> u32 {
        SAMPLES_PER_WORKER * self.workers()
    }

    fn spec(&self, min_workers: u32) -> String {
        let (workers, batch) = (self.workers(), self.batch());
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

    /// Runs `convoy WORDS NAME.json` with its output in `NAME.log`.
    async fn run(&mut self, activity: &str, words: &str, name: &str) -> anyhow::Result<Ended> {
        let (began, folder) = (Instant::now(), self.folder.path());
        let result = folder.join(format!("{name}.json"));
        let log = folder.join(format!("{name}.log"));
        let output =
            File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let mut command = Command::new(env::current_exe().context("this program can't be found")?);
        command.args(words.split(' ')).arg(&result);
        command.args(["--gpus", "--plain"]).current_dir(folder);
        command.env(NCCL_DEBUG, env::var_os(NCCL_DEBUG).unwrap_or("INFO".into()));
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        // Ctrl-C reaches only this process, which reads the logs before they are removed.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn().context("cannot start convoy")?;
        let waited = self.wait(&mut child, activity).await;
        collect_logs(self.folder.path(), &mut self.logs);
        if let Some(pid) = child.id() {
            // If it can't be stopped in order, it is killed when it is dropped.
            let _ = signal_process(pid, Signal::TERM);
            let _ = timeout(STOP_TIMEOUT, child.wait()).await;
        }
        waited?;
        let Ok(result) = fs::read(result) else {
            let said = fs::read_to_string(log).unwrap_or_default();
            let error = said.lines().rfind(|line| line.starts_with("error"));
            let error = error.or(said.lines().last()).unwrap_or("no output");
            return Err(anyhow!("convoy {name} failed: {error}"));
        };
        Ok(Ended {
            result: serde_json::from_slice(&result)?,
            took: began.elapsed(),
        })
    }

    async fn wait(&mut self, child: &mut Child, activity: &str) -> anyhow::Result<()> {
        let (began, mut progress) = (Instant::now(), interval(PROGRESS_INTERVAL));
        loop {
            tokio::select! {
                ended = child.wait() => return Ok(ended.map(drop)?),
                _ = progress.tick() => {
                    eprint_line(format_args!("{activity}: {} s", began.elapsed().as_secs()));
                    // `convoy chaos` removes them when it succeeds.
                    collect_logs(self.folder.path(), &mut self.logs);
                }
                () = sleep_until(self.deadline.into()) => {
                    let seconds = began.elapsed().as_secs();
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
