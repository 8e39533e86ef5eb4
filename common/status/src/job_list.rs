//! Jobs, one line each.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::evaluation::Evaluation;
use crate::input::Staging;
use crate::scheduling::Scheduling;
use crate::state::JobState;

/// Some jobs, in the order of their submission.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobPage {
    /// The jobs.
    pub jobs: Vec<JobSummary>,
    /// What to give as `after` for the next page; null on the last.
    pub next: Option<u64>,
}

/// A job in a list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobSummary {
    /// Its id.
    #[schema(example = "fashion-mnist-12")]
    pub job: String,
    /// Counts the jobs of the cluster, from 1.
    pub number: u64,
    /// The name in its spec.
    pub name: String,
    /// The user who submitted it; null if no user did.
    pub owner: Option<String>,
    /// Where it stands.
    pub state: JobState,
    /// One sentence with subject and numbers, in every state.
    #[schema(example = "generation 3 trains with 4 workers: step 120 of 5000, epoch 1 of 40")]
    pub reason: String,
    /// The first few warnings of the job.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The most workers that it may have.
    pub workers_wanted: u32,
    /// Null where a coordinator of an older build leads.
    #[serde(default)]
    pub scheduling: Option<Scheduling>,
    /// Workers that hold a slot.
    pub workers_live: u32,
    /// Workers that train: 0 while the job recovers. Null where a coordinator of an older build leads.
    pub workers_training: Option<u32>,
    /// 0 before the first.
    pub generation: u64,
    /// Completed steps.
    pub step: Option<u64>,
    /// Steps of the whole job.
    pub steps: Option<u64>,
    /// The epoch that it is in, from 0; as many as `epochs` once it is finished.
    pub epoch: Option<u32>,
    /// Epochs of the whole job.
    pub epochs: Option<u32>,
    /// Over all workers, without evaluations and checkpoints.
    pub images_per_second: Option<f64>,
    /// Of the newest step that is known.
    pub loss: Option<f64>,
    /// Share of right answers in the newest evaluation, from 0 to 1.
    pub test_accuracy: Option<f64>,
    /// The newest one; null also where a coordinator of an older build leads.
    pub evaluation: Option<Evaluation>,
    /// Null unless a node stages its inputs.
    pub staging: Option<Staging>,
    /// When it was submitted.
    pub submitted_unix_ms: Option<u64>,
    /// When its first generation was formed.
    pub started_unix_ms: Option<u64>,
    /// When it was over.
    pub ended_unix_ms: Option<u64>,
    /// When its current pause began; null for a job that had no generation yet.
    #[serde(default)]
    pub paused_unix_ms: Option<u64>,
    /// Total of its earlier pauses, and of the times between an end and a resume.
    #[serde(default)]
    pub idle_ms: u64,
}

impl JobSummary {
    /// For a table, in which a job has one line. Warnings come first, as its end may be cut off.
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
        let times = job.times.unwrap_or_default();
        Self {
            job: job.job_id,
            number: job.number,
            name: job.name,
            owner: crate::unless_default(job.owner),
            state,
            reason: job.reason,
            warnings: job.warnings,
            workers_wanted: job.workers_wanted,
            scheduling: job.scheduling.map(Scheduling::from),
            workers_live: job.workers_live,
            workers_training: job.workers_training,
            generation: job.generation,
            step: job.step,
            steps: job.steps,
            epoch: job.epoch,
            epochs: job.epochs,
            images_per_second: job.images_per_second,
            loss: job.loss.filter(|loss| loss.is_finite()),
            test_accuracy: job.test_accuracy,
            evaluation: job.evaluation.map(Evaluation::from),
            staging: job.staging.map(Staging::from),
            submitted_unix_ms: times.submitted_unix_ms,
            started_unix_ms: times.started_unix_ms,
            ended_unix_ms: times.ended_unix_ms,
            paused_unix_ms: times.paused_unix_ms,
            idle_ms: times.idle_ms,
        }
    }
}
