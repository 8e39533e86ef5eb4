//! Status API types for the paginated list of jobs.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::capacity::Capacity;
use crate::evaluation::Evaluation;
use crate::input::Staging;
use crate::scheduling::Scheduling;
use crate::state::JobState;
use crate::unsaved::UnsavedWork;

/// A page of the job list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobPage {
    /// The jobs, in submission order.
    pub jobs: Vec<JobSummary>,
    /// Pass this as `after` to get the next page; null on the last page.
    pub next: Option<u64>,
}

/// A job in a list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobSummary {
    /// The job's id.
    #[schema(example = "fashion-mnist-12")]
    pub job: String,
    /// The job's sequence number in the cluster, from 1.
    pub number: u64,
    /// The name in its spec.
    pub name: String,
    /// The user who submitted it; null if no user did.
    pub owner: Option<String>,
    /// The job's current state.
    pub state: JobState,
    /// A one-sentence explanation of the state.
    #[schema(example = "generation 3 trains with 4 workers: step 120 of 5000, epoch 1 of 40")]
    pub reason: String,
    /// The code of the job's `diagnostic`.
    #[serde(default)]
    #[schema(example = "running")]
    pub reason_code: Option<String>,
    /// The first few warnings of the job.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The maximum number of workers.
    pub workers_wanted: u32,
    /// Scheduling options and queue position.
    #[serde(default)]
    pub scheduling: Option<Scheduling>,
    /// Spare workers, and the slowdown if a worker is lost; null unless the job is training.
    pub capacity: Option<Capacity>,
    /// Workers that hold a slot, without spares.
    pub workers_live: u32,
    /// Workers that are training; 0 during recovery.
    pub workers_training: Option<u32>,
    /// The current generation (set of workers); 0 before the first.
    pub generation: u64,
    /// The number of completed steps.
    pub step: Option<u64>,
    /// The total number of steps.
    pub steps: Option<u64>,
    /// The work lost if all workers failed now; null before the first step and after the end.
    pub unsaved: Option<UnsavedWork>,
    /// The current epoch, from 0; equals `epochs` once the job is finished.
    pub epoch: Option<u32>,
    /// The total number of epochs.
    pub epochs: Option<u32>,
    /// Total throughput in the last few seconds of steps, excluding evaluations and checkpoints.
    pub images_per_second: Option<f64>,
    /// The latest step's loss.
    pub loss: Option<f64>,
    /// Whether `loss` is null because it is NaN or infinite.
    #[serde(default)]
    pub has_diverged: bool,
    /// The accuracy of the latest evaluation, from 0 to 1.
    pub test_accuracy: Option<f64>,
    /// The latest evaluation; null if there is none.
    pub evaluation: Option<Evaluation>,
    /// The best evaluation, according to `training.best_by`; null like `evaluation`.
    #[serde(default)]
    pub best_evaluation: Option<Evaluation>,
    /// Progress of fetching the inputs to the nodes; null unless a node is doing so.
    pub staging: Option<Staging>,
    /// When it was submitted.
    pub submitted_unix_ms: Option<u64>,
    /// When its first generation was formed.
    pub started_unix_ms: Option<u64>,
    /// When it ended.
    pub ended_unix_ms: Option<u64>,
    /// When its current pause started; null if the job has not had a generation yet.
    #[serde(default)]
    pub paused_unix_ms: Option<u64>,
    /// The total time spent in earlier pauses, and between ending and being resumed.
    #[serde(default)]
    pub idle_ms: u64,
}

impl JobSummary {
    /// One line for a table. Warnings come first, because the line may be truncated.
    #[must_use]
    pub fn reason_with_warnings(&self) -> String {
        let warnings = self
            .warnings
            .iter()
            .map(|warning| format!("warning: {warning}; "));
        warnings.chain([self.reason.clone()]).collect()
    }
}

impl From<v1::ListJobsReply> for JobPage {
    fn from(page: v1::ListJobsReply) -> Self {
        let last = page.jobs.last().map(|last| last.number);
        Self {
            jobs: page.jobs.into_iter().map(JobSummary::from).collect(),
            next: last.filter(|_| page.more),
        }
    }
}

impl From<v1::JobSummary> for JobSummary {
    fn from(job: v1::JobSummary) -> Self {
        let state = job.state().into();
        let unsaved = UnsavedWork::from_summary(&job);
        let times = job.times.unwrap_or_default();
        Self {
            job: job.job_id,
            number: job.number,
            name: job.name,
            owner: crate::non_default(job.owner),
            state,
            reason: job.reason,
            reason_code: crate::non_default(job.reason_code),
            warnings: job.warnings,
            workers_wanted: job.workers_wanted,
            scheduling: job.scheduling.map(Scheduling::from),
            capacity: job.capacity.map(Capacity::from),
            workers_live: job.workers_live,
            workers_training: job.workers_training,
            generation: job.generation,
            step: job.step,
            steps: job.steps,
            unsaved,
            epoch: job.epoch,
            epochs: job.epochs,
            images_per_second: job.images_per_second,
            loss: job.loss.filter(|loss| loss.is_finite()),
            has_diverged: job.loss.is_some_and(crate::curve::has_diverged),
            test_accuracy: job.test_accuracy,
            evaluation: job.evaluation.map(Evaluation::from),
            best_evaluation: job.best_evaluation.map(Evaluation::from),
            staging: job.staging.map(Staging::from),
            submitted_unix_ms: times.submitted_unix_ms,
            started_unix_ms: times.started_unix_ms,
            ended_unix_ms: times.ended_unix_ms,
            paused_unix_ms: times.paused_unix_ms,
            idle_ms: times.idle_ms,
        }
    }
}
