//! Why a job is where it is, in a sentence for people.

use convoy_common::ids::WorkerId;

use super::{Live, progress};
use crate::actions::outcome;
use crate::cluster::{Cluster, RUN_ENDED};
use crate::crew::{self, Crew};
use crate::hardware::Search;
use crate::job::{AssignedWorker, Job, JobPhase, PhaseName};
use crate::membership::next_members;
use crate::records::Progress;
use crate::scheduler::{Plan, missing_homes};
use crate::text::count;

pub(super) fn reason(cluster: &Cluster, job: &Job, live: Live<'_>) -> String {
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
        JobPhase::Training if job.has_lost_state() => format!("waits, as {}", lost_state(job)),
        JobPhase::Waiting => queue_reason(cluster, job, live.plan),
        JobPhase::Training if job.is_queued() => preempted_reason(cluster, job, live),
        JobPhase::Forming => trouble.unwrap_or_else(|| forming_reason(job, live)),
        JobPhase::Training => {
            let reason = trouble
                .or_else(|| Search::new(cluster, job, &[])?.waits_for())
                .or_else(|| recovery_reason(cluster, job, live))
                .unwrap_or_else(|| training_reason(cluster, job, live));
            let reason = match live.repeated_breaks {
                Some(breaks) => format!("{reason}; {breaks}"),
                None => reason,
            };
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

fn queue_reason(cluster: &Cluster, job: &Job, plan: &Plan) -> String {
    let Some(reason) = plan.wait_reason(cluster, job) else {
        return "is being given slots".to_owned();
    };
    match plan.job(job) {
        Some(planned) if planned.target > 0 => {
            format!("{reason}; other workers are making room for it")
        }
        Some(_) | None if plan.never_fits(cluster, job) => {
            format!("{reason}; it can't fit on the present nodes, and holds up no other job")
        }
        Some(_) | None => reason.to_string(),
    }
}

/// Of a job that has trained and is queued again.
fn preempted_reason(cluster: &Cluster, job: &Job, live: Live<'_>) -> String {
    let newest = job
        .workers
        .values()
        .max_by_key(|worker| (worker.is_live(), worker.incarnation));
    let why = newest
        .and_then(|worker| worker.released.as_deref())
        .unwrap_or_default();
    match (job.has_leaving_workers(), live.unwritten.is_empty()) {
        (true, true) => format!("saves its state to make room: {why}"),
        (true, false) => format!("can't write the checkpoint that it needs to make room: {why}"),
        (false, _) => format!(
            "queued {} ({why}); {}",
            saved_step(job),
            queue_reason(cluster, job, live.plan)
        ),
    }
}

fn lost_state(job: &Job) -> String {
    format!(
        "its state is lost: bring back a disk with its checkpoint, or give that up with `convoy resume {} --from-start`",
        job.id
    )
}

fn rest_reason(job: &Job, why: &str) -> String {
    if job.has_lost_state() {
        return format!("paused: {why}; {}", lost_state(job));
    }
    let cure = match why {
        RUN_ENDED => format!(
            "the command that began it, with --resume={} or as a sweep without --halving,",
            job.id
        ),
        _ => format!("`convoy resume {}`", job.id),
    };
    format!("paused {}: {why}; {cure} continues it", saved_step(job))
}

fn saved_step(job: &Job) -> String {
    let mut newest_first = job.checkpoints.iter().rev();
    let newest = newest_first.find(|known| known.manifest_written);
    match newest.map(|newest| newest.key.step) {
        None => "before its first checkpoint".to_owned(),
        Some(step) => format!("after step {step}"),
    }
}

fn forming_reason(job: &Job, live: Live<'_>) -> String {
    if let Some(forming) = live.forming {
        return forming.waits_for();
    }
    let ids = || job.current_workers().map(|(id, _)| id);
    if live.attached.len() >= job.size() as usize {
        let loading = ids().filter(|id| !live.loaded.contains(id));
        let loading: Vec<WorkerId> = loading.copied().collect();
        return format!("waits for {} to load data and model", crew::names(&loading));
    }
    let missing = ids().filter(|id| !live.attached.contains(id));
    let missing: Vec<WorkerId> = missing.copied().collect();
    let (absent, wanted, names) = (missing.len(), job.size(), crew::names(&missing));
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
        format!(
            "waits for a slot on node {homes}, where its newest checkpoint is kept, or for a copy of that"
        )
    } else if !crew.absent.is_empty() {
        format!("waits for {} to reconnect", crew::names(&crew.absent))
    } else if present < least as usize {
        let loading = crew.loading.len();
        let missing = least.saturating_sub(u32::try_from(present).unwrap_or(u32::MAX));
        match live
            .plan
            .shortage(cluster, job, missing)
            .filter(|_| loading == 0)
        {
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
    let workers = if members >= job.size() {
        count(members, "worker")
    } else {
        format!("{members} of {}", count(job.size(), "worker"))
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
        (None, None) => lost_wait_for(cluster, job, live.plan),
    }
}

/// What the lost workers of a job that goes on without them wait for, as the end of a sentence;
/// empty while there is room for one, or nobody is lost.
fn lost_wait_for(cluster: &Cluster, job: &Job, plan: &Plan) -> String {
    let lost = job
        .current_workers()
        .filter(|(_, worker)| !worker.is_live());
    let lost: Vec<WorkerId> = lost.map(|(id, _)| *id).collect();
    if lost.is_empty() {
        // To look for room goes through all slots of the cluster, and every job that trains is
        // asked.
        return String::new();
    }
    let wanted = u32::try_from(lost.len()).unwrap_or(u32::MAX);
    match plan.shortage(cluster, job, wanted) {
        Some(shortage) => format!("; for {} it {shortage}", crew::names(&lost)),
        None => String::new(),
    }
}
