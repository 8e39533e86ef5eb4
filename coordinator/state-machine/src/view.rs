//! What a job looks like from outside: its state together with what the leader knows beyond it.

mod inputs;
mod lists;
mod reason;
mod scheduling;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::goodput::Goodput;
use convoy_common::ids::{EpochIndex, Generation, JobId, StepIndex, UserName, WorkerId};
use convoy_common::inputs::StagingView;
use convoy_common::metrics::{NO_ACCURACY, NO_LOSS};

use crate::cause::Evidence;
use crate::cluster::Cluster;
use crate::job::{Job, JobTimes, PhaseName};
use crate::membership::{Forming, Planning};
use crate::numerics::Barred;
use crate::records::{Checkpoint, ClassResult, Evaluation, Progress};
use crate::scheduler::Plan;

use reason::reason;
use workers::worker_view;

pub use inputs::{InputView, LiveInputs};
pub use lists::{JobSummary, NodeView, SlotUse, job_summary, node_view};
pub use scheduling::Scheduling;
pub use workers::{Pace, StepTimes, WorkerStage, WorkerView};

/// A job as a user sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct JobView {
    /// Which job.
    pub id: JobId,
    /// The name in its spec.
    pub name: String,
    /// The user who submitted it.
    pub owner: Option<UserName>,
    /// Where it stands.
    pub state: PhaseName,
    /// One sentence with subject and numbers, in every phase.
    pub reason: String,
    /// Its current generation; 0 before the first.
    pub generation: Generation,
    /// The most workers that it may have.
    pub wanted: u32,
    /// Its priority and its place in the queue.
    pub scheduling: Scheduling,
    /// Parts of the data, which workers own.
    pub data_shards: u32,
    /// When what happened to it.
    pub times: JobTimes,
    /// Its workers, also those that ended.
    pub workers: Vec<WorkerView>,
    /// How far it is, once known.
    pub progress: Option<Progress>,
    /// What its time was worth, once it trains.
    pub goodput: Option<Goodput>,
    /// Newest last.
    pub evaluations: Vec<Evaluation>,
    /// Of the newest one, class by class.
    pub classes: Vec<ClassResult>,
    /// Those with a manifest, newest last.
    pub checkpoints: Vec<Checkpoint>,
    /// What people and tools noted about it.
    pub annotations: BTreeMap<String, String>,
    /// Machines that it does without, oldest first.
    pub barred: Vec<Barred>,
    /// See [`Job::comparable_until`].
    pub comparable_until: Option<StepIndex>,
    /// What somebody should do something about.
    pub warnings: Vec<String>,
    /// Whether a worker can't write a checkpoint.
    pub cannot_save: bool,
    /// See [`Job::lost_checkpoints`].
    pub lost_checkpoints: BTreeMap<StepIndex, String>,
    /// See [`Live::repeated_breaks`].
    pub repeated_breaks: Option<String>,
    /// What it is bound to.
    pub inputs: Vec<InputView>,
    /// While a node stages its inputs.
    pub staging: Option<StagingView>,
}

/// What the leader knows about a job beyond the state.
#[derive(Clone, Copy, Debug)]
pub struct Live<'a> {
    /// Workers that have a session.
    pub attached: &'a BTreeSet<WorkerId>,
    /// Of these, those that have loaded the job.
    pub loaded: &'a BTreeSet<WorkerId>,
    /// Why the collective of the newest generation is broken, if it is.
    pub broken: Option<&'a str>,
    /// How often and why the group broke, while it keeps breaking without progress.
    pub repeated_breaks: Option<&'a str>,
    /// Workers that are done with every step, evaluation and checkpoint.
    pub trained: &'a BTreeSet<WorkerId>,
    /// The attempt that is going on.
    pub forming: Option<&'a Forming>,
    /// The next generation that is being prepared beside the running one.
    pub planning: Option<&'a Planning>,
    /// How fast each worker is, as far as is known.
    pub paces: &'a BTreeMap<WorkerId, Pace>,
    /// What workers can't write at the moment, each in one sentence.
    pub unwritten: &'a BTreeMap<WorkerId, Vec<String>>,
    /// About missing copies and slow workers.
    pub warnings: &'a [String],
    /// Newer than what the state holds.
    pub progress: Option<&'a Progress>,
    /// What is known about its trouble.
    pub evidence: &'a Evidence,
    /// Where its inputs are.
    pub inputs: LiveInputs<'a>,
    /// The scheduler's newest plan, which may be a moment older than the state.
    pub plan: &'a Plan,
}

/// What `job` looks like from outside.
#[must_use]
pub fn job_view(cluster: &Cluster, job: &Job, live: Live<'_>) -> JobView {
    let progress = progress(job, live);
    let goodput = job.goodput(live.progress);
    let written = job
        .checkpoints
        .iter()
        .filter(|checkpoint| checkpoint.manifest_written);
    JobView {
        id: job.id.clone(),
        name: job.spec.name().to_owned(),
        owner: job.owner_name().cloned(),
        state: job.state(),
        reason: reason(cluster, job, live),
        generation: job.current_generation(),
        wanted: job.wanted,
        scheduling: Scheduling::new(cluster, job, live.plan),
        data_shards: job.spec.bounds().data_shards,
        times: job.times,
        workers: job
            .workers
            .iter()
            .map(|(id, worker)| worker_view(job, *id, worker, live))
            .collect(),
        progress: progress.map(|progress| of_the_whole_job(progress, goodput.as_ref())),
        goodput,
        evaluations: job.evaluations.clone(),
        classes: job
            .classes
            .as_ref()
            .map_or_else(Vec::new, |results| results.classes.clone()),
        checkpoints: written.cloned().collect(),
        annotations: job.annotations.clone(),
        barred: job.barred.clone(),
        repeated_breaks: live
            .repeated_breaks
            .filter(|_| !job.phase.is_over())
            .map(str::to_owned),
        comparable_until: job.comparable_until(),
        warnings: warnings(job, live),
        cannot_save: !job.phase.is_over() && !live.unwritten.is_empty(),
        lost_checkpoints: job.lost_checkpoints(),
        inputs: live.inputs.views(job),
        staging: live.inputs.staging_of(job),
    }
}

/// The most serious first.
fn warnings(job: &Job, live: Live<'_>) -> Vec<String> {
    let mut lost = job.lost_checkpoints().into_values();
    let newest_lost = lost.next_back().map(|newest| match lost.len() {
        0 => newest,
        older => format!("{newest}; older checkpoints lost: {older}"),
    });
    let all = newest_lost.into_iter().chain(unwritten(job, live));
    all.chain(live.warnings.iter().cloned()).collect()
}

/// Checkpoints that the disks of workers don't take.
fn unwritten(job: &Job, live: Live<'_>) -> Vec<String> {
    if job.phase.is_over() {
        return Vec::new();
    }
    let of_worker = |(id, sentences): (&WorkerId, &Vec<String>)| {
        let node = job.workers.get(id).map(|worker| worker.node.clone());
        let place = node.map_or_else(String::new, |node| format!(" on node {node}"));
        let told = |sentence: &String| format!("worker {id}{place}: {sentence}");
        sentences.iter().map(told).collect::<Vec<_>>()
    };
    live.unwritten.iter().flat_map(of_worker).collect()
}

/// How far the job is, without a value that was not measured at that step. None also while its
/// members have not reported to this leader: they are past the step in the log.
fn progress(job: &Job, live: Live<'_>) -> Option<Progress> {
    let mut progress = live.progress.or(job.progress.as_ref())?.clone();
    let (step, reached) = (progress.position.step, job.reached());
    let restored = job.newest_restored();
    let is_undone = restored.is_some_and(|point| progress.position.generation < point.number);
    let trains = !job.phase.is_over() && job.members().any(|member| job.is_live(&member.worker));
    if live.progress.is_none() && trains && !is_undone {
        return None;
    }
    // Its workers saved the state some steps after their last recorded report.
    if is_undone || (job.is_queued() && step < reached) {
        let steps_per_epoch = (progress.steps / u64::from(progress.epochs.max(1))).max(1);
        let epoch = reached.0.saturating_sub(1) / steps_per_epoch;
        progress.epoch = EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX));
        progress.samples = (progress.samples / step.0.max(1)).saturating_mul(reached.0);
        progress.position.step = reached;
    }
    // Older workers report zeros until their first step.
    if is_undone || (progress.images_per_second == 0.0 && progress.loss == 0.0) {
        (progress.loss, progress.accuracy) = (NO_LOSS, NO_ACCURACY);
    }
    // A finished job is behind its last epoch.
    if job.state() == PhaseName::Finished {
        progress.epoch = EpochIndex(job.epochs());
    }
    Some(progress)
}

/// Workers know the time since the job last went back to a checkpoint.
fn of_the_whole_job(mut progress: Progress, goodput: Option<&Goodput>) -> Progress {
    if let Some(whole) = goodput {
        progress.step_seconds = whole.steps_seconds;
        progress.other_seconds = whole.evaluation_seconds + whole.checkpoints_seconds;
    }
    progress
}
