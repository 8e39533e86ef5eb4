//! A job of ours that loses workers: coordinators, agents with one slot each, and the steps that the workers log.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_process::Spawner;
use convoy_proto::v1;
use convoy_status::JobState;

use crate::agents::Node;
use crate::certificates::Security;
use crate::coordinators::Coordinators;
use crate::hosts::{Host, Hosts};
use crate::member::Member;
use crate::processes::children;
use crate::small_job::{Dataset, SmallJob};
use crate::steps::{Format, Steps, Watched};
use crate::workplace::eventually;

/// Samples of a step over all workers.
pub(super) const BATCH: u32 = 192;
/// So many can be shared out evenly between up to four workers.
pub(super) const DATA_SHARDS: u32 = 12;
/// As many as Fashion-MNIST has: an epoch takes long, and evaluations are rare.
const TRAIN_IMAGES: u32 = 60_000;
const SIDE_PX: u32 = 28;
/// More than a benchmark lasts.
const EPOCHS: u32 = 100_000;
/// From a kill to the next worker of the same agent.
const WORKER_LIMIT: Duration = Duration::from_secs(60);
/// What the program is called, as far as the kernel remembers names.
const WORKER_NAME: &str = "convoy-worker";

/// What the jobs of a benchmark train on, made once.
pub(super) fn write_dataset(folder: &Path) -> anyhow::Result<Dataset> {
    Dataset::write(folder, TRAIN_IMAGES, SIDE_PX)
}

/// How many of what.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) coordinators: usize,
    pub(super) workers: u32,
    pub(super) security: Security,
}

/// A job that trains until it is dropped, with everything that it needs.
pub(super) struct ElasticJob {
    // Workers end with their agents, and agents first.
    agents: Vec<Member>,
    pub(super) coordinators: Coordinators,
    jobs: JobsClient,
    job: JobId,
    steps: Steps,
}

impl ElasticJob {
    /// Starts everything on `hosts`, with its files below `folder`, and submits the job; its workers are not there yet.
    pub(super) async fn start(
        spawner: &Spawner,
        hosts: &Hosts,
        folder: &Path,
        dataset: &Dataset,
        size: Size,
    ) -> anyhow::Result<Self> {
        let coordinators = Coordinators::start(
            spawner,
            hosts.center(),
            folder,
            size.coordinators,
            size.security,
            "",
        );
        let coordinators = coordinators.await?;
        let jobs = JobsClient::new(coordinators.caller());
        let job = jobs.submit(spec(folder, dataset, size.workers), size.workers);
        let job = job.await.context("the job was not taken")?;
        let nodes: Vec<_> = (1..=size.workers)
            .map(|node| format!("node-{node}"))
            .collect();
        let logs = nodes.iter().map(|node| {
            let work_dir = folder.join(node);
            work_dir.join(job.as_str()).join("logs")
        });
        let steps = Steps::new(logs.collect(), Format::Log);
        let mut elastic = Self {
            agents: Vec::new(),
            coordinators,
            jobs,
            job,
            steps,
        };
        for (place, node) in nodes.iter().enumerate() {
            let agent = elastic.start_agent(spawner, hosts.node(place), folder, node)?;
            elastic.agents.push(agent);
        }
        Ok(elastic)
    }

    fn start_agent(
        &self,
        spawner: &Spawner,
        host: &Host,
        folder: &Path,
        node: &str,
    ) -> anyhow::Result<Member> {
        let node = Node {
            name: node,
            slots: 1,
            gpus: false,
            shares_gpus: false,
            host,
            folder,
        };
        node.start(spawner, &self.coordinators, &[])
    }

    /// What the coordinators say of it.
    pub(super) async fn view(&self) -> anyhow::Result<v1::JobView> {
        let view = self.jobs.describe(&self.job).await;
        view.context("the job can't be looked at")
    }

    /// The process that runs in the slot of this agent, from 0.
    pub(super) async fn worker(&self, place: usize) -> anyhow::Result<u32> {
        let Some(agent) = self.agents.get(place) else {
            bail!("there are {} agents, none at {place}", self.agents.len());
        };
        eventually("a worker in an agent's slot", WORKER_LIMIT, async || {
            let workers = children(agent.pid(), WORKER_NAME)?;
            match workers[..] {
                [worker] => Ok(Some(worker)),
                // A worker that ends and one that begins may be there together for a moment.
                _ => Ok(None),
            }
        })
        .await
    }
}

impl Watched for ElasticJob {
    fn steps(&mut self) -> &mut Steps {
        &mut self.steps
    }

    async fn tend(&mut self, _: &Spawner) -> anyhow::Result<()> {
        self.agents.iter().try_for_each(Member::check)?;
        // A leader may just have been killed; the client library finds the next.
        let view = self.view().await?;
        ensure!(
            !JobState::from(view.state()).has_ended(),
            "the job ended: {}",
            view.reason
        );
        Ok(())
    }
}

fn spec(folder: &Path, dataset: &Dataset, workers: u32) -> String {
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
