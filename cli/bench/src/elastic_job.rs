//! A local Convoy cluster with one long-running job, shared by several benchmarks. Each agent has
//! one slot, and step times are read from the workers' logs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_cli::audit::audit_job;
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_status::JobState;
use convoy_testbed::agents::Node;
use convoy_testbed::certificates::Security;
use convoy_testbed::child_process::ChildProcess;
use convoy_testbed::coordinators::LocalCoordinators;
use convoy_testbed::hosts::Hosts;
use convoy_testbed::polling::eventually;
use convoy_testbed::small_job::{SmallJob, SyntheticDataset};
use convoy_testbed::steps::{StepFormat, StepReader};
use serde_json::{Value, json};

use crate::python::Python;
use crate::timeline::Timeline;
use crate::training_group::TrainingGroup;

/// The global batch size.
pub(super) const BATCH: u32 = 192;
/// The number of parts of each batch. It divides evenly among one to four workers.
pub(super) const DATA_SHARDS: u32 = 12;
/// The size of Fashion-MNIST, so epochs are long and evaluations rare.
const TRAIN_IMAGES: u32 = 60_000;
const SIDE_PX: u32 = 28;
/// Enough to outlast any benchmark.
pub(super) const EPOCHS: u32 = 100_000;
/// How long an agent may take to replace a killed worker.
const WORKER_RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes the synthetic dataset that all jobs of a benchmark share.
pub(super) fn write_dataset(folder: &Path) -> anyhow::Result<SyntheticDataset> {
    SyntheticDataset::write(folder, TRAIN_IMAGES, SIDE_PX)
}

/// Adds a file to the code of the job in `folder`, and returns its path. The code has its own
/// subfolder, because a job uploads every file that is next to its script.
pub(super) fn write_code(folder: &Path, name: &str, text: &str) -> anyhow::Result<PathBuf> {
    let code = folder.join("code");
    convoy_files::ensure_folder(&code)?;
    let file = code.join(name);
    std::fs::write(&file, text).with_context(|| format!("can't write {}", file.display()))?;
    Ok(file)
}

/// The spec of a long-running job that trains `script`.
pub(super) fn script_spec(folder: &Path, script: &Path, batch: u32, data_shards: u32) -> Value {
    json!({
        "name": "script",
        "python": { "script": script },
        "training": { "epochs": EPOCHS, "global_batch": batch, "data_shards": data_shards },
        "elastic": { "max_workers": data_shards },
        "checkpoints": { "folder": folder.join("checkpoints"), "every_epochs": EPOCHS },
    })
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterConfig {
    pub(super) coordinators: usize,
    pub(super) workers: u32,
    /// Slots beyond those of the workers.
    pub(super) extra_slots: u32,
    pub(super) security: Security,
}

/// A job and its cluster; trains until dropped.
pub(super) struct ElasticJob {
    // Declared first so that agents, and with them their workers, are dropped first.
    agents: Vec<ChildProcess>,
    pub(super) coordinators: LocalCoordinators,
    jobs: JobsClient,
    job: JobId,
    steps: StepReader,
}

impl ElasticJob {
    /// Starts a cluster on `hosts`, with its files under `folder`, and submits the job. Does not
    /// wait for the workers.
    pub(super) async fn start(
        hosts: &Hosts,
        folder: &Path,
        dataset: &SyntheticDataset,
        config: ClusterConfig,
    ) -> anyhow::Result<Self> {
        let spec_json = spec(folder, dataset, config.workers);
        Self::start_spec(hosts, folder, spec_json, None, config).await
    }

    /// Like [`Self::start`], but with any spec. `python` is needed if the job trains a script.
    pub(super) async fn start_spec(
        hosts: &Hosts,
        folder: &Path,
        spec_json: String,
        python: Option<&Python>,
        config: ClusterConfig,
    ) -> anyhow::Result<Self> {
        let python_flag = python.map(|python| format!("--python={}", python.program().display()));
        let coordinators = LocalCoordinators::start(
            hosts.hub(),
            folder,
            config.coordinators,
            config.security,
            "",
        );
        let coordinators = coordinators.await?;
        let jobs = JobsClient::new(coordinators.caller());
        let job = jobs.submit(spec_json, config.workers);
        let job = job.await.context("the job was rejected")?;
        let (mut agents, mut logs) = (Vec::new(), Vec::new());
        for index in 0..(config.workers + config.extra_slots) as usize {
            let name = node_name(index);
            let node = Node {
                name: &name,
                slots: 1,
                gpus: false,
                shares_gpus: false,
                host: hosts.node(index),
                folder,
            };
            agents.push(node.start(&coordinators, python_flag.as_deref().as_slice())?);
            logs.push(folder.join(name).join(job.as_str()).join("logs"));
        }
        Ok(Self {
            agents,
            coordinators,
            jobs,
            job,
            steps: StepReader::new(logs, StepFormat::Log),
        })
    }

    /// Fetches the job's status from the coordinators.
    pub(super) async fn view(&self) -> anyhow::Result<v1::JobView> {
        let view = self.jobs.describe(&self.job).await;
        view.context("can't get the status of the job")
    }

    /// The PID of the worker that computes data shard `shard`.
    pub(super) async fn shard_owner_pid(&self, shard: u32) -> anyhow::Result<u32> {
        let workers = self.view().await?.workers;
        let owner = workers
            .iter()
            .find(|worker| worker.gone.is_none() && worker.shards.contains(&shard));
        let owner = owner.with_context(|| format!("no live worker owns data shard {shard}"))?;
        Ok(owner.pid)
    }

    /// Waits for the job to end, and returns the SHA-256 of its weights.
    ///
    /// # Errors
    /// Fails if the job ends without finishing, or does not pass `convoy audit`.
    pub(super) async fn audited_weights(&self, timeout: Duration) -> anyhow::Result<Vec<u8>> {
        let ended = eventually("the end of the job", timeout, async || {
            let view = self.view().await?;
            Ok(JobState::from(view.state()).has_ended().then_some(view))
        });
        let mut view = ended.await?;
        ensure!(
            view.state() == v1::JobState::Finished,
            "the job did not finish: {}",
            view.reason
        );
        let (is_proven, verdict) = audit_job(&self.jobs, &self.job).await?;
        ensure!(is_proven, "the job failed its audit: {verdict}");
        let last = view
            .checkpoints
            .pop()
            .context("the job has no checkpoint")?;
        Ok(last.weights_sha256)
    }

    /// Waits until agent `index` has a worker, and returns its PID. Not every child process of an
    /// agent is a worker, since one may be a standby.
    pub(super) async fn worker_pid(&self, index: usize) -> anyhow::Result<u32> {
        let node = node_name(index);
        let goal = "an agent to start its worker";
        eventually(goal, WORKER_RESTART_TIMEOUT, async || {
            let mut workers = self.view().await?.workers.into_iter();
            let worker = workers.find(|worker| worker.node_id == node && worker.gone.is_none());
            Ok(worker.map(|worker| worker.pid).filter(|pid| *pid > 0))
        })
        .await
    }
}

impl TrainingGroup for ElasticJob {
    fn timeline(&mut self) -> anyhow::Result<Timeline> {
        Ok(Timeline::from_completions(self.steps.poll()?))
    }

    async fn supervise(&mut self) -> anyhow::Result<()> {
        self.agents.iter().try_for_each(ChildProcess::check)?;
        // A leader may just have been killed; the client library finds the next.
        let view = self.view().await?;
        ensure!(
            !JobState::from(view.state()).has_ended(),
            "the benchmark's job ended early: {}",
            view.reason
        );
        Ok(())
    }
}

fn node_name(index: usize) -> String {
    format!("node-{}", index + 1)
}

fn spec(folder: &Path, dataset: &SyntheticDataset, workers: u32) -> String {
    let job = SmallJob {
        name: "elastic",
        batch: BATCH,
        data_shards: DATA_SHARDS,
        epochs: EPOCHS,
        checkpoint_every_epochs: EPOCHS,
        workers,
    };
    job.spec(&folder.join("checkpoints"), dataset)
}
