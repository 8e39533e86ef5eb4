//! Runs multi-node benchmarks as ordinary jobs on a cluster, where they queue like any other job.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use convoy_cli::failure::emit;
use convoy_cli::formatting::one_line;
use convoy_cli::inputs::InputUploader;
use convoy_client::{Caller, JobWatch, JobsClient, RemovalsClient};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;
use convoy_common::worker_stage::WorkerStage;
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_testbed::submission::Submission;
use tokio::time::timeout;

use crate::arguments::ClusterArguments;

/// The reason why a job waits is printed only after this long.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(3);
/// How long to wait for a job that does not fit: newly started nodes offer their slots only after
/// running a test worker.
const FIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a job's workers may take to exit, and its nodes to delete its files.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs one job at a time, and tracks it so that it can be cleaned up after an interrupt.
pub(crate) struct JobRunner {
    pub(crate) jobs: JobsClient,
    pub(crate) request: JobRequest,
    caller: Caller,
    submission: Submission,
}

/// A benchmark job that is still training with its original set of workers (its first generation).
pub(crate) struct RunningJob {
    pub(crate) id: JobId,
    pub(crate) view: v1::JobView,
    watch: JobWatch,
}

impl JobRunner {
    pub(crate) fn new(caller: &Caller, arguments: &ClusterArguments) -> Self {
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
    pub(crate) async fn slots(&self) -> anyhow::Result<Vec<u32>> {
        let mut slots = Vec::from_iter(self.nodes().await?.iter().map(|node| node.slots));
        slots.sort_unstable_by(|a, b| b.cmp(a));
        Ok(slots)
    }

    /// The nodes that the job could use.
    pub(crate) async fn nodes(&self) -> anyhow::Result<Vec<v1::NodeView>> {
        let usable = |node: &v1::NodeView| {
            let labels = node.labels.clone().into_iter().collect();
            node.lost.is_none() && node.drains.is_none() && self.request.matches(&labels)
        };
        let nodes = self.jobs.list_nodes().await?.into_iter().filter(usable);
        let nodes = Vec::from_iter(nodes);
        let labels = self.request.required_labels.iter();
        let labels = Vec::from_iter(labels.map(|(key, value)| format!("{key}={value}")));
        if nodes.is_empty() && !labels.is_empty() {
            bail!(
                Diagnostic::error(
                    Code::NO_MATCHING_NODE,
                    format!("no available node has the labels {}", labels.join(", "))
                )
                .hint("`convoy nodes` lists each node's labels")
            );
        }
        Ok(nodes)
    }

    /// Uploads the inputs that the nodes lack. The spec's relative paths are resolved against
    /// `folder`.
    pub(crate) async fn upload_inputs(
        &self,
        spec: &mut JobSpec,
        folder: &Path,
        print_line: &dyn Fn(&str),
    ) -> anyhow::Result<()> {
        let uploader = InputUploader {
            caller: &self.caller,
            folder,
            always_uploads: false,
            prefers_nodes: true,
            plain: true,
            print_line,
        };
        uploader.prepare_inputs(spec).await.map(drop)
    }

    /// Submits a job, and waits until it trains or has finished.
    pub(crate) async fn start(
        &mut self,
        spec: &JobSpec,
        workers: u32,
    ) -> anyhow::Result<RunningJob> {
        let (json, request) = (spec.to_json()?, self.request.clone());
        let id = self
            .submission
            .submit(&self.jobs, json, workers, request)
            .await?;
        let mut job = RunningJob {
            watch: self.jobs.watch(&id).await?,
            view: v1::JobView::default(),
            id,
        };
        let (started, mut last_reason) = (Instant::now(), String::new());
        // The generation is 0 until the workers have started to train.
        while job.view.generation == 0 {
            // A timeout is not an error: the checks below must also run while the view is
            // unchanged.
            timeout(WAIT_NOTICE_DELAY, job.next())
                .await
                .unwrap_or(Ok(()))?;
            let view = &job.view;
            let never_fits = view
                .scheduling
                .as_ref()
                .is_some_and(|scheduling| scheduling.never_fits);
            if never_fits && started.elapsed() >= FIT_TIMEOUT {
                bail!("job {} can't start: {}", job.id, one_line(&view.reason));
            }
            if view.state() == v1::JobState::Waiting
                && started.elapsed() >= WAIT_NOTICE_DELAY
                && view.reason != last_reason
            {
                last_reason.clone_from(&view.reason);
                eprint_line(format_args!("job {}: {}", job.id, one_line(&last_reason)));
            }
        }
        Ok(job)
    }

    /// Cancels the current job, if any, and deletes its files. A failed job's files are kept for
    /// their logs.
    pub(crate) async fn clean_up(&mut self) {
        let Ok(Some(job)) = self.submission.job().await else {
            return;
        };
        let result = timeout(CLEAN_UP_TIMEOUT, self.remove(&job)).await;
        if let Err(error) = result.context("it took too long").flatten() {
            emit(
                &Diagnostic::warning(Code::OTHER, format!("job {job} was not removed: {error:#}"))
                    .hint(format!(
                        "run `convoy cancel {job}` and `convoy rm {job} --unfinished`"
                    )),
            );
        }
        self.submission.clear();
    }

    async fn remove(&self, job: &JobId) -> anyhow::Result<()> {
        // Fails if the job has already ended.
        let _ = self.jobs.cancel_now(job, "the benchmark is over").await;
        let mut watch = self.jobs.watch(job).await?;
        let mut view = self.jobs.describe(job).await?;
        let has_exited = |worker: &v1::WorkerView| {
            WorkerStage::parse(&worker.state) == Some(WorkerStage::Exited)
        };
        while !view.workers.iter().all(has_exited) {
            view = match watch.next().await? {
                Some(view) => view,
                None => self.jobs.describe(job).await?,
            };
        }
        if view.state() == v1::JobState::Failed {
            return Ok(());
        }
        let removals = RemovalsClient::new(self.caller.clone());
        // `true` removes the job's models too.
        removals.remove(job, true).await?;
        for node in job_nodes(&view) {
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

impl RunningJob {
    pub(crate) fn is_finished(&self) -> bool {
        self.view.state() == v1::JobState::Finished
    }

    /// Waits for the next update of the job's status. Cancel safe.
    ///
    /// # Errors
    /// Fails if the job stopped without finishing, or if its set of workers changed: the timings
    /// would then not be for the requested workers.
    pub(crate) async fn next(&mut self) -> anyhow::Result<()> {
        self.view = self
            .watch
            .next()
            .await?
            .context("lost the connection to the coordinators")?;
        let (id, view) = (&self.id, &self.view);
        if matches!(
            view.state(),
            v1::JobState::Failed | v1::JobState::Cancelled | v1::JobState::Paused
        ) {
            bail!("job {id} has stopped: {}", view.reason);
        }
        let is_disrupted =
            view.generation > 1 || (view.generation == 1 && view.state() == v1::JobState::Waiting);
        if is_disrupted {
            bail!(
                "job {id} lost a worker or was preempted (see `convoy events {id}`): run the \
                 benchmark again"
            );
        }
        Ok(())
    }
}

/// The nodes that the job's workers run on.
pub(crate) fn job_nodes(view: &v1::JobView) -> std::collections::BTreeSet<&str> {
    view.workers
        .iter()
        .map(|worker| worker.node_id.as_str())
        .collect()
}
