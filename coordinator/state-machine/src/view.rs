//! What a job looks like from outside: its state together with what the leader knows beyond it.

mod inputs;
mod lists;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::goodput::Goodput;
use convoy_common::ids::{EpochIndex, Generation, JobId, StepIndex, WorkerId};
use convoy_common::inputs::StagingView;
use convoy_common::metrics::{NO_ACCURACY, NO_LOSS};

use crate::actions::outcome;
use crate::cause::Evidence;
use crate::cluster::Cluster;
use crate::crew::{self, Crew};
use crate::hardware::Search;
use crate::job::{AssignedWorker, Job, JobPhase, JobTimes, PhaseName};
use crate::membership::{Forming, Planning, next_members};
use crate::numerics::Barred;
use crate::placement::{Decision, count, decide, lost_wait_for, missing_homes, no_room};
use crate::records::{Checkpoint, ClassResult, Evaluation, Progress};

use workers::worker_view;

pub use inputs::{InputView, LiveInputs};
pub use lists::{JobSummary, NodeView, SlotUse, job_summary, node_view};
pub use workers::{Pace, StepTimes, WorkerStage, WorkerView};

/// A job as a user sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct JobView {
    /// Which job.
    pub id: JobId,
    /// The name in its spec.
    pub name: String,
    /// Where it stands.
    pub state: PhaseName,
    /// One sentence with subject and numbers, in every phase.
    pub reason: String,
    /// Its current generation; 0 before the first.
    pub generation: Generation,
    /// Exactly so many workers.
    pub wanted: u32,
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
    /// What somebody should do something about while it goes on.
    pub warnings: Vec<String>,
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
    /// Newer than what the state holds.
    pub progress: Option<&'a Progress>,
    /// What is known about its trouble.
    pub evidence: &'a Evidence,
    /// Where its inputs are.
    pub inputs: LiveInputs<'a>,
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
        state: job.state(),
        reason: reason(cluster, job, live),
        generation: job.current_generation(),
        wanted: job.wanted,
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
        inputs: live.inputs.views(job),
        staging: live.inputs.staging_of(job),
    }
}

/// Checkpoints that the disks of workers don't take.
fn warnings(job: &Job, live: Live<'_>) -> Vec<String> {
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
    if is_undone {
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

fn reason(cluster: &Cluster, job: &Job, live: Live<'_>) -> String {
    let why_paused = job.paused.as_ref().filter(|_| !job.phase.is_over());
    match why_paused {
        None => live.inputs.added_to(phase_reason(cluster, job, live), job),
        Some(why) if job.state() == PhaseName::Paused => rest_reason(job, why),
        Some(why) => {
            let until_then = live.inputs.added_to(phase_reason(cluster, job, live), job);
            format!("{until_then}; is being paused: {why}")
        }
    }
}

fn phase_reason(cluster: &Cluster, job: &Job, live: Live<'_>) -> String {
    let trouble = live.evidence.waits_for(job);
    match &job.phase {
        JobPhase::Waiting => match decide(cluster, job) {
            Decision::Wait(reason) => reason.to_string(),
            Decision::Place(slots) => format!("is being placed on {} slots", slots.len()),
        },
        JobPhase::Forming => trouble.unwrap_or_else(|| forming_reason(job, live)),
        JobPhase::Training => {
            let reason = trouble
                .or_else(|| Search::new(cluster, job, &[])?.waits_for())
                .or_else(|| {
                    live.repeated_breaks
                        .map(|breaks| format!("{breaks}; tries again"))
                })
                .or_else(|| recovery_reason(cluster, job, live))
                .unwrap_or_else(|| training_reason(cluster, job, live));
            if live.unwritten.is_empty() {
                reason
            } else {
                format!("{reason}; a checkpoint can't be written at the moment")
            }
        }
        JobPhase::Finished { .. } | JobPhase::Failed { .. } | JobPhase::Cancelled { .. } => {
            outcome(job) + job.removal_note()
        }
    }
}

fn rest_reason(job: &Job, why: &str) -> String {
    let id = &job.id;
    let mut newest_first = job.checkpoints.iter().rev();
    let newest = newest_first.find(|known| known.manifest_written);
    let at = match newest.map(|newest| newest.key.step) {
        None => "before its first checkpoint".to_owned(),
        Some(step) => format!("after step {step}"),
    };
    format!("paused {at}: {why}; `convoy resume {id}` continues it")
}

fn forming_reason(job: &Job, live: Live<'_>) -> String {
    if let Some(forming) = live.forming {
        return forming.waits_for();
    }
    if live.attached.len() >= job.workers.len() {
        let loading = job.workers.keys().filter(|id| !live.loaded.contains(id));
        let loading: Vec<WorkerId> = loading.copied().collect();
        return format!("waits for {} to load data and model", crew::names(&loading));
    }
    let missing = job.workers.keys().filter(|id| !live.attached.contains(id));
    let missing: Vec<WorkerId> = missing.copied().collect();
    let (absent, wanted, names) = (missing.len(), job.wanted, crew::names(&missing));
    format!("waits for {absent} of {wanted} workers to start and attach: {names}")
}

/// What a job waits for between two generations; none while one goes on.
fn recovery_reason(cluster: &Cluster, job: &Job, live: Live<'_>) -> Option<String> {
    let newest = job.newest_generation()?;
    let crew = Crew::of(job, |worker| live.loaded.contains(&worker.worker));
    let why = match (&newest.restored, live.broken) {
        (Some(reason), _) => reason.clone(),
        (None, _) if !crew.lost.is_empty() => lost_reason(job, &crew),
        (None, Some(broken)) => {
            let generation = newest.number;
            format!("the collective of generation {generation} broke: {broken}")
        }
        (None, None) if job.saving_attempt().is_some() => {
            let step = newest.start;
            return Some(format!(
                "all workers leave after step {step}, and save the job's state first"
            ));
        }
        (None, None) if job.is_vacant() => left_reason(job),
        (None, None) => return None,
    };
    if let Some(forming) = live.forming {
        return Some(format!("{why}; {}", forming.waits_for()));
    }
    let (present, least) = (crew.present.len(), job.least_members());
    let homes = missing_homes(cluster, job);
    let waits = if !homes.is_empty() {
        let homes: Vec<&str> = homes.iter().map(|node| node.as_str()).collect();
        let homes = homes.join(" or ");
        format!("waits for a slot on node {homes}, where its newest checkpoint is kept")
    } else if !crew.absent.is_empty() {
        format!("waits for {} to reconnect", crew::names(&crew.absent))
    } else if present < least as usize {
        let loading = crew.loading.len();
        let missing = least.saturating_sub(u32::try_from(present).unwrap_or(u32::MAX));
        match no_room(cluster, job, missing).filter(|_| loading == 0) {
            Some(no_room) => no_room.to_string(),
            None => format!(
                "waits for {}: {present} there, {loading} loading data and model",
                count(least, "worker")
            ),
        }
    } else if !crew.loading.is_empty() {
        format!(
            "waits for {} to load data and model",
            crew::names(&crew.loading)
        )
    } else {
        "is about to continue".to_owned()
    };
    Some(format!("{why}; {waits}"))
}

/// Why nobody is in the newest generation, although nobody was lost.
fn left_reason(job: &Job) -> String {
    let start = job.newest_generation().map(|newest| newest.start);
    let step = start.unwrap_or_default();
    let mut keepers = job.keepers().map(|member| &member.worker);
    let first = keepers.find_map(|keeper| {
        let life = job.workers.get(&keeper.worker)?;
        life.gone()
            .filter(|_| life.incarnation == keeper.incarnation)
    });
    let why = first.map_or_else(String::new, |why| format!(" ({why})"));
    format!("all workers left after step {step}, where the job goes on{why}")
}

fn lost_reason(job: &Job, crew: &Crew) -> String {
    let (generation, names) = (job.current_generation(), crew::names(&crew.lost));
    let first = crew.lost.first().and_then(|first| job.workers.get(first));
    let how = first
        .and_then(AssignedWorker::gone)
        .map_or_else(String::new, |how| {
            let first_line = how.lines().next().unwrap_or_default();
            format!(" ({first_line})")
        });
    format!("generation {generation} lost {names}{how}")
}

fn training_reason(cluster: &Cluster, job: &Job, live: Live<'_>) -> String {
    let generation = job.current_generation();
    let members = u32::try_from(job.members().count()).unwrap_or(u32::MAX);
    let workers = if members == job.wanted {
        count(members, "worker")
    } else {
        format!("{members} of {}", count(job.wanted, "worker"))
    };
    if live.trained.len() >= members as usize {
        return match job.last_checkpoint() {
            None => format!("all {workers} are done: waits for the slices of the final checkpoint"),
            Some(last) => {
                let step = last.key.step;
                format!(
                    "all {workers} are done: waits for the manifest of the final checkpoint, after step {step}"
                )
            }
        };
    }
    match &progress(job, live) {
        None if job.progress.is_some() => format!(
            "generation {generation} trains with {workers}: waits for a report of its step{}",
            next_reason(cluster, job, live)
        ),
        None => format!("generation {generation} begins with {workers}"),
        Some(progress) => {
            let Progress {
                position,
                steps,
                epoch,
                epochs,
                ..
            } = progress;
            let (step, epoch) = (position.step, (epoch.0 + 1).min(*epochs));
            format!(
                "generation {generation} trains with {workers}: step {step} of {steps}, epoch {epoch} of {epochs}{}",
                next_reason(cluster, job, live)
            )
        }
    }
}

/// What is about to follow on the running generation, as the end of a sentence; empty if nothing is.
fn next_reason(cluster: &Cluster, job: &Job, live: Live<'_>) -> String {
    match (&job.planned, live.planning) {
        (Some(planned), _) => format!(
            "; goes over to generation {}, {}",
            planned.number,
            next_members(&planned.members)
        ),
        (None, Some(planning)) => format!("; {}", planning.waits_for()),
        (None, None) => lost_wait_for(cluster, job),
    }
}
