//! Keeps a job's object storage bucket up to date. The leader orders one agent at a time to upload
//! a checkpoint and the job's *record* (the metadata from which a new job can continue the
//! training). Training never waits for this, and checkpoints that expire before their turn are
//! skipped. Progress is committed as the job's upload *note*.
//!
//! When a job stops, its machines may be about to shut down. So its *saved step*, the newest
//! checkpoint, is uploaded before any other.

mod node_files;
mod orders;
mod related_jobs;

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_common::bucket::{UploadNote, UploadedCheckpoint};
use convoy_common::ids::{Attempt, Generation, JobId, NodeId, StepIndex};
use convoy_common::inputs::Pins;
use convoy_common::owner::JobOwner;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::retention::{Retention, expired_checkpoints};
use convoy_state_machine::time::MonotonicTime;

use self::node_files::FilesVersion;
use self::related_jobs::RelatedJobs;
use crate::leader::planner::Planner;
use crate::leader::sessions::{SessionId, Sessions};

/// How long agents get to connect to a new leader, such as that of a resumed run.
const RECONNECT_GRACE_MS: u64 = 10_000;

/// A set of checkpoints, as a map from each one's step to its generation.
type Steps = BTreeMap<u64, u64>;

/// See [`convoy_proto::v1::SyncBucket`].
#[derive(Clone, Debug)]
pub(crate) struct SyncBucket {
    pub(crate) job: JobId,
    pub(crate) spec_json: Arc<str>,
    pub(crate) owner: JobOwner,
    pub(crate) is_confined: bool,
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) kept: Steps,
    pub(crate) record: Vec<u8>,
    pub(crate) revision: Attempt,
    pub(crate) inputs: Pins,
    pub(crate) began_unix_ms: Option<u64>,
}

/// See [`convoy_proto::v1::BucketSynced`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncedBucket {
    pub(crate) address: String,
    pub(crate) uploaded: Steps,
    pub(crate) related_jobs: BTreeMap<String, u64>,
}

/// The error says why the order failed.
pub(crate) type SyncResult = Result<SyncedBucket, String>;

/// The leader's volatile state about buckets. Jobs are identified by their numbers.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    planner: Planner<u64, Order>,
    jobs: BTreeMap<u64, BucketState>,
    /// The job at which the next sweep begins.
    cursor: u64,
}

#[derive(Debug, Default)]
struct BucketState {
    /// The note to commit next. A CLI command that waits for the upload returns when the note
    /// appears, so a job without workers first uploads all that it can.
    note: Option<UploadNote>,
    uploaded: Steps,
    /// The copies that their nodes could not read, and when to try each again.
    unreadable: BTreeMap<((Generation, StepIndex), NodeId), MonotonicTime>,
    /// The job's summary as of the last order that succeeded.
    synced: Option<Summary>,
    /// The loss files and output files that each node has uploaded.
    files: BTreeMap<NodeId, FilesVersion>,
    problem: Option<String>,
    /// When to warn that no node with a missing checkpoint is connected.
    reconnect_deadline: Option<MonotonicTime>,
    related_jobs: RelatedJobs,
}

#[derive(Clone, Debug)]
struct Order {
    session: SessionId,
    job: u64,
    checkpoint: Option<(Generation, StepIndex)>,
    summary: Summary,
    files: FilesVersion,
    /// Whether the agent was told to stop. If so, a checkpoint that wasn't uploaded does not mean
    /// that the node's copy is unreadable.
    is_cancelled: bool,
    /// Since when the agent has been retrying parts of the upload without a break.
    retried_since: Option<MonotonicTime>,
    /// The reason, once that has lasted long enough for a warning.
    delay: Option<String>,
}

/// The parts of a job's state that require a new record to be uploaded when they change.
#[derive(Clone, Debug, PartialEq)]
struct Summary {
    kept: Steps,
    evaluated: Option<StepIndex>,
    is_finished: bool,
}

impl Summary {
    fn new(job: &Job) -> Self {
        let kept = job.bucket_checkpoints().into_iter().map(Checkpoint::id);
        Self {
            kept: kept
                .map(|(generation, step)| (step.0, generation.0))
                .collect(),
            evaluated: job.evaluations.last().map(|last| last.step),
            is_finished: matches!(job.phase, JobPhase::Finished { .. }),
        }
    }

    fn newest(&self) -> Option<UploadedCheckpoint> {
        let (step, generation) = self.kept.last_key_value()?;
        Some(UploadedCheckpoint::new(
            Generation(*generation),
            StepIndex(*step),
            self.is_finished,
        ))
    }
}

fn contains(steps: &Steps, (generation, step): (Generation, StepIndex)) -> bool {
    steps.get(&step.0) == Some(&generation.0)
}

/// Whether the job has ended, and its committed note shows that nothing is left to upload.
fn is_settled(job: &Job) -> bool {
    let is_noted = |newest| {
        let note = job.upload_note.as_ref();
        note.is_some_and(|note| note.is_complete(newest))
    };
    job.phase.is_over() && Summary::new(job).newest().is_none_or(is_noted)
}

/// The newest checkpoint of a job whose workers have left, or are leaving.
fn saved_step(job: &Job) -> Option<&Checkpoint> {
    let has_stopped = (job.is_vacant() && job.is_saved()) || job.busy_nodes().is_empty();
    job.restorable_checkpoint(None).filter(|_| has_stopped)
}

impl BucketState {
    /// Returns the checkpoint to upload next (or `None` to upload only the record and the node's
    /// files), and the nodes that can do the upload.
    fn next_task<'a>(
        &self,
        job: &'a Job,
        summary: &Summary,
        sessions: &Sessions,
        now: MonotonicTime,
    ) -> Option<(Option<&'a Checkpoint>, Vec<&'a NodeId>)> {
        let missing = self.missing(job);
        let on_nodes = missing
            .iter()
            .filter(|entry| job.checkpoints.contains(entry));
        // A task is `Some(checkpoint)`, or `None` for the record alone. The missing checkpoints
        // come first, then the record if it has changed, then the files of the remaining nodes.
        // The first task that some node can do is chosen.
        let record = (self.synced.as_ref() != Some(summary)).then_some(None);
        let tasks = on_nodes.copied().map(Some).chain(record);
        let mut tasks = tasks.map(|task| {
            let mut nodes = uploaders(job, task, sessions);
            if let Some(checkpoint) = task {
                nodes.retain(|node| {
                    let retry_at = self.unreadable.get(&(checkpoint.id(), (*node).clone()));
                    retry_at.is_none_or(|retry_at| now >= *retry_at)
                });
            }
            (task, nodes)
        });
        tasks.find(|(_, nodes)| !nodes.is_empty()).or_else(|| {
            let nodes = node_files::due_nodes(job, summary, &self.files, sessions);
            (!nodes.is_empty()).then_some((None, nodes))
        })
    }

    /// Records why a checkpoint is still not uploaded. Call when no node can be given a task.
    fn update_problem(&mut self, job: &Job, now: MonotonicTime) {
        let Some(missing) = self.missing(job).pop() else {
            self.problem = None;
            return;
        };
        let is_unreadable = self.unreadable.keys().any(|(id, _)| *id == missing.id());
        let deadline = self
            .reconnect_deadline
            .get_or_insert(now.plus_ms(RECONNECT_GRACE_MS));
        if is_unreadable || now >= *deadline {
            let step = missing.key.step;
            self.problem = Some(format!(
                "no connected node can read the checkpoint of step {step}"
            ));
        }
    }

    /// The job's note, or `None` until its newest checkpoint is uploaded.
    fn describe(&self, summary: &Summary, address: &str) -> Option<UploadNote> {
        let newest = summary.newest()?;
        let steps = summary.kept.keys().copied();
        let note = UploadNote {
            address: address.to_owned(),
            newest,
            missing_steps: Vec::from_iter(steps.filter(|step| !self.uploaded.contains_key(step))),
        };
        (!note.missing_steps.contains(&newest.step.0)).then_some(note)
    }

    /// The checkpoints to upload, most urgent first. A saved step always comes first. While the
    /// bucket is empty, the newest checkpoint is next. After that, the checkpoints that the
    /// retention rule keeps for long have priority, because they would otherwise never get a turn
    /// when uploads can't keep up.
    fn missing<'a>(&self, job: &'a Job) -> Vec<&'a Checkpoint> {
        let mut missing = job.bucket_checkpoints();
        missing.retain(|entry| !contains(&self.uploaded, entry.id()) && !entry.awaits_download());
        // Newest first.
        missing.reverse();
        if let Some(rule) = job.spec.retention()
            && !self.uploaded.is_empty()
        {
            // `expiring` holds the checkpoints that the rule keeps only for being recent, except
            // the newest. They go last, and both groups are ordered oldest first.
            let rule = Retention { last: 1, ..rule };
            let expiring = expired_checkpoints(&job.checkpoints, &job.evaluations, rule, []);
            missing.sort_by_key(|entry| (expiring.contains(&&entry.key), entry.key.step));
        }
        let saved = saved_step(job).map(Checkpoint::id);
        // The sort is stable, so this only moves the saved step to the front.
        missing.sort_by_key(|entry| Some(entry.id()) != saved);
        missing
    }
}

impl Uploads {
    pub(super) fn on_job_changed(&mut self, job: &Job) {
        if job.spec.has_bucket() && job.phase != JobPhase::Waiting && !is_settled(job) {
            self.jobs.entry(job.number).or_default();
        }
    }

    /// The step that is being uploaded, and so must not be deleted.
    pub(super) fn step_in_use(&self, job: &Job) -> Option<StepIndex> {
        let mut orders = self.planner.orders();
        let (_, order) = orders.find(|(_, order)| order.job == job.number)?;
        order.checkpoint.map(|(_, step)| step)
    }

    pub(super) fn problem(&self, job: &Job) -> Option<&str> {
        self.jobs.get(&job.number)?.problem.as_deref()
    }

    /// Why the job's running upload is waiting for its bucket, if it is.
    pub(super) fn delay(&self, job: &Job) -> Option<&str> {
        let mut orders = self.planner.orders();
        let (_, order) = orders.find(|(_, order)| order.job == job.number)?;
        order.delay.as_deref()
    }

    /// The address of another job that continues the same training as this open one.
    pub(super) fn duplicate_run(&self, job: &Job) -> Option<&str> {
        let state = self
            .jobs
            .get(&job.number)
            .filter(|_| !job.phase.is_over())?;
        state.related_jobs.duplicate()
    }

    /// Whether the job's bucket is known to have the checkpoint.
    pub(super) fn has(&self, job: &Job, checkpoint: &Checkpoint) -> bool {
        let state = self.jobs.get(&job.number);
        let is_reported = state.is_some_and(|state| contains(&state.uploaded, checkpoint.id()));
        job.spec.has_bucket() && (is_reported || is_settled(job))
    }

    /// The newest step that an agent has found complete in the job's bucket.
    pub(super) fn newest_uploaded(&self, job: &Job) -> Option<StepIndex> {
        let (step, _) = self.jobs.get(&job.number)?.uploaded.last_key_value()?;
        Some(StepIndex(*step))
    }

    /// Whether the job's checkpoints are in a bucket, or on their way there.
    pub(super) fn is_safe(&self, job: &Job) -> bool {
        job.spec.has_bucket() && self.problem(job).is_none()
    }

    /// Whether the newest checkpoint of a job without workers is still on its way to the bucket.
    pub(super) fn is_saving(&self, job: &Job) -> bool {
        self.jobs.get(&job.number).is_some_and(|state| {
            let newest = job.restorable_checkpoint(None);
            state.problem.is_none()
                && job.busy_nodes().is_empty()
                && newest.is_some_and(|newest| state.missing(job).contains(&newest))
        })
    }
}

/// The connected nodes that can upload `checkpoint`, or the job's record if it is `None`.
fn uploaders<'a>(
    job: &'a Job,
    checkpoint: Option<&'a Checkpoint>,
    sessions: &Sessions,
) -> Vec<&'a NodeId> {
    let holders = |entry: &'a Checkpoint| entry.holders.iter().map(|holder| &holder.node);
    let mut nodes = Vec::from_iter(checkpoint.into_iter().flat_map(holders));
    // The record, or a checkpoint in a shared folder, has no holders. Any node that runs the job or
    // has one of its checkpoints can upload it.
    if nodes.is_empty() {
        nodes.extend(job.workers.values().map(|worker| &worker.node));
        nodes.extend(job.checkpoints.iter().flat_map(holders));
    }
    nodes.retain(|node| sessions.agent(node).is_some());
    nodes
}
