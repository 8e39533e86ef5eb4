//! Benchmarks that run as jobs of a cluster, and so wait in its queue like any other.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use convoy_cli::arguments::{ClusterFlags, RendezvousFlags, label};
use convoy_cli::formatting::one_line;
use convoy_cli::inputs::InputUploader;
use convoy_client::{Caller, JobWatch, JobsClient, RemovalsClient};
use convoy_common::ids::JobId;
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;
use convoy_output::eprint_line;
use convoy_proto::v1;
use tokio::time::timeout;

use crate::submission::Submission;

/// A job that starts at once does not say what it waits for.
const QUIET_START: Duration = Duration::from_secs(3);
/// Nodes that have just started offer their slots only after a test worker.
const FIT_TIMEOUT: Duration = Duration::from_secs(30);
/// For the workers of a job to end, and its nodes to delete its files.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Where a benchmark across nodes runs.
#[derive(Debug, Args)]
pub struct ClusterArguments {
    /// Use only nodes with this label, such as gpu=h100; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    require: Vec<(String, String)>,
    /// With --nnodes: use the GPUs of each node.
    #[arg(long)]
    pub gpus: bool,
    /// A cluster that runs, unless this command is started by srun or with --nnodes.
    #[command(flatten)]
    pub coordinators: ClusterFlags,
    /// Makes the nodes that run this command a cluster of their own.
    #[command(flatten)]
    pub rendezvous: RendezvousFlags,
}

/// Runs one job at a time, and knows it also when the benchmark is interrupted.
pub(super) struct Runner {
    pub(super) jobs: JobsClient,
    pub(super) request: JobRequest,
    caller: Caller,
    submission: Submission,
}

/// A job whose first generation trains.
pub(super) struct Training {
    pub(super) id: JobId,
    pub(super) view: v1::JobView,
    watch: JobWatch,
}

impl Runner {
    pub(super) fn new(caller: &Caller, arguments: &ClusterArguments) -> Self {
        Self {
            jobs: JobsClient::new(caller.clone()),
            request: JobRequest {
                required_labels: arguments.require.iter().cloned().collect(),
                ..JobRequest::default()
            },
            caller: caller.clone(),
            submission: Submission::default(),
        }
    }

    /// The slots of each node that the job could use, the largest first.
    pub(super) async fn slots(&self) -> anyhow::Result<Vec<u32>> {
        let usable = |node: &v1::NodeView| {
            let labels = node.labels.clone().into_iter().collect();
            node.lost.is_none() && node.drains.is_none() && self.request.matches(&labels)
        };
        let nodes = self.jobs.list_nodes().await?.into_iter().filter(usable);
        let mut slots = Vec::from_iter(nodes.map(|node| node.slots));
        let labels = self.request.required_labels.iter();
        let labels = Vec::from_iter(labels.map(|(key, value)| format!("{key}={value}")));
        if slots.is_empty() && !labels.is_empty() {
            bail!(
                "no node that can be used has the labels {}: `convoy nodes` lists theirs",
                labels.join(", ")
            );
        }
        slots.sort_unstable_by(|one, other| other.cmp(one));
        Ok(slots)
    }

    /// Uploads what the nodes lack; relative paths of the spec start in `folder`.
    pub(super) async fn ship(
        &self,
        spec: &mut JobSpec,
        folder: &Path,
        say: &dyn Fn(&str),
    ) -> anyhow::Result<()> {
        let shipping = InputUploader {
            caller: &self.caller,
            folder,
            always_uploads: false,
            plain: true,
            print_line: say,
        };
        shipping.prepare_inputs(spec).await.map(drop)
    }

    /// Submits a job, and waits until it trains or has finished.
    pub(super) async fn start(&mut self, spec: &JobSpec, workers: u32) -> anyhow::Result<Training> {
        let (json, request) = (spec.to_json()?, self.request.clone());
        let id = self
            .submission
            .submit(&self.jobs, json, workers, request)
            .await?;
        let mut job = Training {
            watch: self.jobs.watch(&id).await?,
            view: v1::JobView::default(),
            id,
        };
        let (began, mut said) = (Instant::now(), String::new());
        while job.view.generation == 0 {
            timeout(QUIET_START, job.next()).await.unwrap_or(Ok(()))?;
            let view = &job.view;
            let never_fits = view.scheduling.as_ref().is_some_and(|own| own.never_fits);
            if never_fits && began.elapsed() >= FIT_TIMEOUT {
                bail!("job {} can't start: {}", job.id, one_line(&view.reason));
            }
            if view.state() == v1::JobState::Waiting
                && began.elapsed() >= QUIET_START
                && view.reason != said
            {
                said.clone_from(&view.reason);
                eprint_line(format_args!("job {}: {}", job.id, one_line(&said)));
            }
        }
        Ok(job)
    }

    /// Cancels the job, if there is one, and deletes its files. Those of one that failed stay, for
    /// its logs.
    pub(super) async fn clean_up(&mut self) {
        let Ok(Some(job)) = self.submission.job().await else {
            return;
        };
        let removed = timeout(CLEAN_UP_TIMEOUT, self.remove(&job)).await;
        if let Err(error) = removed.context("it took too long").flatten() {
            eprint_line(format_args!(
                "warning: job {job} was not removed: {error:#}; run `convoy cancel {job}` and `convoy rm {job}`"
            ));
        }
        self.submission.forget();
    }

    async fn remove(&self, job: &JobId) -> anyhow::Result<()> {
        // Refused for one that is over.
        let _ = self.jobs.cancel(job, "the benchmark is over").await;
        let mut watch = self.jobs.watch(job).await?;
        let mut view = self.jobs.describe(job).await?;
        while view.workers.iter().any(|worker| worker.state != "exited") {
            view = match watch.next().await? {
                Some(view) => view,
                None => self.jobs.describe(job).await?,
            };
        }
        if view.state() == v1::JobState::Failed {
            return Ok(());
        }
        let removals = RemovalsClient::new(self.caller.clone());
        removals.remove(job, true).await?;
        for node in nodes(&view) {
            let request = v1::CleanNodeRequest {
                node_id: node.to_owned(),
                job_ids: vec![job.to_string()],
                options: Some(v1::CleanOptions::default()),
            };
            removals.clean(&request).await?;
        }
        Ok(())
    }
}

impl Training {
    pub(super) fn is_finished(&self) -> bool {
        self.view.state() == v1::JobState::Finished
    }

    /// Waits for the next view. Cancelling the wait loses nothing.
    ///
    /// # Errors
    /// If the job ended otherwise than finished, or lost its first generation: its times would not
    /// be those of the workers that were asked for.
    pub(super) async fn next(&mut self) -> anyhow::Result<()> {
        self.view = self
            .watch
            .next()
            .await?
            .context("the coordinators no longer answer")?;
        let (id, view) = (&self.id, &self.view);
        if matches!(
            view.state(),
            v1::JobState::Failed | v1::JobState::Cancelled | v1::JobState::Paused
        ) {
            bail!("job {id} has stopped: {}", view.reason);
        }
        let is_disturbed =
            view.generation > 1 || (view.generation == 1 && view.state() == v1::JobState::Waiting);
        if is_disturbed {
            bail!(
                "job {id} lost a worker or had to make room, as `convoy events {id}` shows: run the benchmark again"
            );
        }
        Ok(())
    }
}

/// Those of its workers, each once.
pub(super) fn nodes(view: &v1::JobView) -> std::collections::BTreeSet<&str> {
    view.workers
        .iter()
        .map(|worker| worker.node_id.as_str())
        .collect()
}
