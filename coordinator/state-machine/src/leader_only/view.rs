//! Builds the views of jobs that users see, from the replicated state and from what the leader
//! knows only in memory. A *generation* is a fixed set of workers that train a job together.

mod capacity;
mod command;
mod data_wait;
mod inputs;
mod lists;
mod lost_time;
mod reason;
mod recovery_point;
mod scheduling;
mod stall;
mod training_reason;
mod wording;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use convoy_common::bucket::{UPLOADED_ANNOTATION, UploadNote, UploadProblem};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::goodput::Goodput;
use convoy_common::ids::{EpochIndex, Generation, JobId, NodeId, StepIndex, UserName, WorkerId};
use convoy_common::inputs::StagingView;
use convoy_common::job_kind::JobKind;
use convoy_common::metrics::{NO_ACCURACY, NO_LOSS};
use convoy_common::not_finite::NotFiniteStep;
use convoy_common::spec::JobSpec;
use convoy_common::units::MAX_LISTED;
use convoy_common::watch::WatchedSteps;

use crate::cause::Evidence;
use crate::cluster::Cluster;
use crate::job::{Job, JobTimes, PhaseName};
use crate::membership::{FormationAttempt, SwitchAttempt};
use crate::numerics::NodeExclusion;
use crate::records::{Checkpoint, ClassResult, Evaluation, Progress};
use crate::scheduler::Plan;
use crate::worker_set::format_workers;

use reason::reason;
use workers::worker_view;

pub use capacity::Capacity;
pub use command::CommandView;
pub use data_wait::{DataWait, data_advice};
pub use inputs::{InputView, LiveInputs};
pub use lists::{JobSummary, NodeView, SlotUse, job_summary, node_view};
pub use lost_time::{LargestLoss, PeriodView, TimeView};
pub use recovery_point::RecoveryPoint;
pub use scheduling::SchedulingView;
pub use stall::StallView;
pub use workers::{Pace, StepTimes, WorkerView};

/// A job as a user sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct JobView {
    pub id: JobId,
    /// The name in the spec.
    pub name: String,
    /// Unmasked, so it must not be sent.
    pub spec_json: Arc<str>,
    /// The user who submitted the job.
    pub owner: Option<UserName>,
    pub state: PhaseName,
    /// A one-sentence status message, present in every phase.
    pub reason: String,
    /// `reason` with its code, and with its hints apart.
    pub diagnostic: Diagnostic,
    /// 0 before the first generation.
    pub generation: Generation,
    pub max_workers: u32,
    /// Priority and queue position.
    pub scheduling: SchedulingView,
    /// Present for a job that runs an arbitrary command instead of training steps.
    pub command: Option<CommandView>,
    pub capacity: Option<Capacity>,
    pub data_wait: Option<DataWait>,
    pub gpus: Option<GpuView>,
    pub stall: Option<StallView>,
    pub ring: Option<RingView>,
    /// The number of parts into which each batch is split.
    pub data_shards: u32,
    pub times: JobTimes,
    /// Includes exited workers.
    pub workers: Vec<WorkerView>,
    /// `None` while unknown.
    pub progress: Option<Progress>,
    pub time: Option<TimeView>,
    /// The time breakdown, once the job trains.
    pub goodput: Option<Goodput>,
    /// Newest last.
    pub evaluations: Vec<Evaluation>,
    /// The per-class results of the newest evaluation.
    pub classes: Vec<ClassResult>,
    /// The explanations of steps that were skipped because of NaN or infinite values.
    pub not_finite_steps: Vec<NotFiniteStep>,
    /// The checkpoints with a manifest, newest last.
    pub checkpoints: Vec<Checkpoint>,
    /// Notes from users and tools.
    pub annotations: BTreeMap<String, String>,
    /// Oldest first.
    pub excluded_nodes: Vec<NodeExclusion>,
    /// Why the job was rolled back to a checkpoint. Set until its workers form a new generation.
    pub rollback_reason: Option<String>,
    /// See [`Job::comparable_until`].
    pub comparable_until: Option<StepIndex>,
    /// See [`Job::is_untrained_continuation`].
    pub is_untrained_continuation: bool,
    /// Problems that need the user's attention.
    pub warnings: Vec<String>,
    /// Whether a worker can't write a checkpoint.
    pub cannot_save: bool,
    pub upload_note: Option<Box<UploadNote>>,
    pub upload_problem: Option<UploadProblem>,
    pub recovery_point: Option<RecoveryPoint>,
    /// See [`Job::lost_checkpoints`].
    pub lost_checkpoints: BTreeMap<StepIndex, String>,
    /// See [`LiveState::repeated_breaks`].
    pub repeated_breaks: Option<String>,
    /// The job's inputs, such as its code and data, whose contents are fixed.
    pub inputs: Vec<InputView>,
    /// Set while a node fetches the job's inputs.
    pub staging: Option<StagingView>,
    /// The nodes that received the job's files from drained nodes, each with its folder of output
    /// files.
    pub file_holders: BTreeMap<NodeId, Option<String>>,
    /// The drained nodes whose files are all on live nodes.
    pub copied_nodes: BTreeSet<NodeId>,
}

/// How a job uses its GPUs.
#[derive(Clone, Debug, PartialEq)]
pub struct GpuView {
    /// The recent mean, from 0 to 1. `None` without workers.
    pub utilization: Option<f64>,
    /// The highest memory use of any one GPU.
    pub peak_memory_bytes: u64,
    /// Why workers on one node can't use NVLink, if they can't.
    pub no_nvlink: Option<String>,
}

/// Whether the links between the workers of different nodes are encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingView {
    pub is_encrypted: bool,
    /// What the encryption covers, or why the links are not encrypted.
    pub reason: String,
}

/// The leader's soft state about a job, which is not replicated.
#[derive(Clone, Copy, Debug)]
pub struct LiveState<'a> {
    /// The workers that are connected to the leader.
    pub attached: &'a BTreeSet<WorkerId>,
    /// The attached workers that have loaded the job.
    pub loaded: &'a BTreeSet<WorkerId>,
    /// Why the collective of the newest generation is broken, if it is.
    pub broken: Option<&'a str>,
    /// How often and why the group broke, while it keeps breaking without progress.
    pub repeated_breaks: Option<&'a str>,
    /// Workers that are done with every step, evaluation and checkpoint.
    pub trained: &'a BTreeSet<WorkerId>,
    /// The attempt to form a generation that is in progress.
    pub forming: Option<&'a FormationAttempt>,
    /// The change of workers that is being prepared while training continues.
    pub planning: Option<&'a SwitchAttempt>,
    /// Each worker's speed, if known.
    pub paces: &'a BTreeMap<WorkerId, Pace>,
    pub data_wait: Option<&'a DataWait>,
    pub gpus: Option<&'a GpuView>,
    pub stall: Option<&'a StallView>,
    /// The optimizer steps of a watched command's latest run.
    pub watched: Option<WatchedSteps>,
    pub ring: Option<&'a RingView>,
    /// Each worker's current errors in writing checkpoints.
    pub write_errors: &'a BTreeMap<WorkerId, Vec<String>>,
    /// The warnings that the leader derives from its own observations.
    pub warnings: &'a [String],
    /// The newest step in the job's bucket, once an agent has told this leader.
    pub uploaded: Option<StepIndex>,
    pub upload_problem: Option<&'a UploadProblem>,
    /// Reported progress that is newer than the committed one.
    pub progress: Option<&'a Progress>,
    /// The problems reported for the job.
    pub evidence: &'a Evidence,
    /// The locations and staging status of inputs.
    pub inputs: LiveInputs<'a>,
    /// The scheduler's newest plan, which may lag slightly behind the state.
    pub plan: &'a Plan,
    /// Whether the cluster lasts for one CLI command, which provides its nodes.
    pub is_single_run: bool,
    /// The current time.
    pub unix_ms: u64,
}

#[must_use]
pub fn job_view(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> JobView {
    let progress = progress(job, live);
    let goodput = stall::goodput(job, live);
    let generation = job.newest_generation();
    let warnings = warnings(cluster, job, live);
    let diagnostic = reason(cluster, job, live, &warnings);
    let workers = job.workers.iter();
    let workers = workers.map(|(id, worker)| worker_view(job, *id, worker, live));
    JobView {
        id: job.id.clone(),
        name: job.spec.name().to_owned(),
        spec_json: Arc::clone(job.spec.json()),
        owner: job.owner_name().cloned(),
        state: job.state(),
        reason: diagnostic.to_string(),
        diagnostic,
        generation: job.current_generation(),
        max_workers: job.max_workers,
        scheduling: SchedulingView::new(cluster, job, live.plan),
        capacity: stall::capacity(job, live),
        data_wait: live.data_wait.cloned(),
        gpus: live.gpus.cloned(),
        stall: stall::current(job, live).cloned(),
        ring: live.ring.cloned(),
        command: CommandView::new(job, live),
        data_shards: match job.kind() {
            JobKind::Training => job.spec.bounds().data_shards,
            JobKind::Command(_) => 0,
        },
        times: job.times,
        workers: workers.collect(),
        progress: progress.map(|progress| with_total_times(progress, goodput.as_ref())),
        time: TimeView::new(job, live),
        goodput,
        evaluations: job.evaluations.clone(),
        classes: job
            .classes
            .as_ref()
            .map_or_else(Vec::new, |results| results.classes.clone()),
        not_finite_steps: job.not_finite_steps.clone(),
        checkpoints: written_checkpoints(job),
        annotations: shown_annotations(job),
        excluded_nodes: job.excluded_nodes.clone(),
        repeated_breaks: live
            .repeated_breaks
            .filter(|_| !job.phase.is_over())
            .map(str::to_owned),
        rollback_reason: generation.and_then(|newest| newest.restored.clone()),
        comparable_until: job.comparable_until(),
        is_untrained_continuation: job.is_untrained_continuation(),
        warnings,
        cannot_save: !job.phase.is_over() && !live.write_errors.is_empty(),
        upload_note: job.upload_note.clone(),
        upload_problem: live.upload_problem.cloned(),
        recovery_point: RecoveryPoint::new(job, live.uploaded),
        lost_checkpoints: job.lost_checkpoints(),
        inputs: live.inputs.views(job),
        staging: live.inputs.active_staging(job),
        file_holders: job.file_holders(cluster),
        copied_nodes: job.copied_nodes(cluster),
    }
}

fn shown_annotations(job: &Job) -> BTreeMap<String, String> {
    let mut annotations = job.annotations.clone();
    if let Some(note) = &job.upload_note {
        annotations.insert(UPLOADED_ANNOTATION.to_owned(), note.to_string());
    }
    annotations
}

fn written_checkpoints(job: &Job) -> Vec<Checkpoint> {
    let all = job.checkpoints.iter();
    all.filter(|entry| entry.manifest_written)
        .cloned()
        .collect()
}

/// The job's warnings, starting with the most serious.
fn warnings(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> Vec<String> {
    let mut lost = job.lost_checkpoints().into_values();
    let newest_lost = lost.next_back().map(|newest| match lost.len() {
        0 => newest,
        older => format!("{newest}; older checkpoints lost: {older}"),
    });
    let all = newest_lost.into_iter().chain(write_warnings(job, live));
    let all = all.chain(super::unchecked_steps::warnings(job));
    let all = all.chain(crate::changed_code::warnings(job));
    let all = all.chain(command::warnings(cluster, job));
    all.chain(live.warnings.iter().cloned()).collect()
}

/// Warnings about checkpoints that workers fail to write.
fn write_warnings(job: &Job, live: LiveState<'_>) -> Vec<String> {
    if job.phase.is_over() {
        return Vec::new();
    }
    let worker_warnings = |(id, messages): (&WorkerId, &Vec<String>)| {
        let node = job.workers.get(id).map(|worker| worker.node.clone());
        let location = node.map_or_else(String::new, |node| format!(" on node {node}"));
        let format_warning = |message: &String| format!("worker {id}{location}: {message}");
        messages.iter().map(format_warning).collect::<Vec<_>>()
    };
    let warnings = live.write_errors.iter().flat_map(worker_warnings);
    // If many workers fail, show one warning in full, and only name the other workers.
    if live.write_errors.len() <= MAX_LISTED {
        return warnings.collect();
    }
    let others = format_workers(&Vec::from_iter(live.write_errors.keys().skip(1).copied()));
    let others = format!("{others} can't write a checkpoint either");
    warnings.take(1).chain([others]).collect()
}

/// The length of an epoch. A job that trains by steps may have a shorter last epoch, so the length
/// is then taken from its spec instead of dividing the total.
fn steps_per_epoch(job: &Job, progress: &Progress) -> u64 {
    let spec = JobSpec::from_json(job.spec.json()).ok();
    let interval = spec.and_then(|spec| spec.training.evaluate_every_steps);
    interval.map_or(
        progress.steps / u64::from(progress.epochs.max(1)),
        u64::from,
    )
}

/// The job's progress, without values that were not measured at its step. `None` for a training job
/// until its members have reported to this leader, because the committed step is out of date.
fn progress(job: &Job, live: LiveState<'_>) -> Option<Progress> {
    let mut progress = live.progress.or(job.progress.as_ref())?.clone();
    let (step, reached) = (progress.position.step, job.reached());
    let is_rolled_back = progress.position.generation < job.oldest_valid_generation();
    let is_training = !job.phase.is_over() && job.live_members().next().is_some();
    if live.progress.is_none() && is_training && !is_rolled_back {
        return None;
    }
    // The last report is not from the current step if the job rolled back, or saved its state some
    // steps later. Estimate the epoch and samples at the current step.
    let has_stopped = job.is_queued() || !is_training;
    if is_rolled_back || (has_stopped && step < reached) {
        let epoch = reached.0.saturating_sub(1) / steps_per_epoch(job, &progress).max(1);
        progress.epoch = EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX));
        progress.samples = (progress.samples / step.0.max(1)).saturating_mul(reached.0);
        progress.position.step = reached;
    }
    // Stored progress may have zeros until the first step.
    if is_rolled_back || (progress.images_per_second == 0.0 && progress.loss == 0.0) {
        (progress.loss, progress.accuracy) = (NO_LOSS, NO_ACCURACY);
    }
    if is_rolled_back {
        progress.values.clear();
    }
    if stall::has_no_speed(job, live) {
        progress.images_per_second = 0.0;
    }
    // A finished job has completed its last epoch.
    if job.state() == PhaseName::Finished {
        progress.epoch = EpochIndex(job.epochs());
    }
    Some(progress)
}

/// Replaces the workers' times, which only count from the last restore, with the job's totals.
fn with_total_times(mut progress: Progress, goodput: Option<&Goodput>) -> Progress {
    if let Some(total) = goodput {
        progress.step_seconds = total.steps_seconds;
        progress.other_seconds = total.evaluation_seconds + total.checkpoints_seconds;
    }
    progress
}
