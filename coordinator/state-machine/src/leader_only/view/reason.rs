//! Builds a job's one-sentence status message, which explains what it is doing or waiting for. A
//! *generation* is a fixed set of workers that train the job together.

use convoy_common::ids::WorkerId;
use convoy_common::job_kind::JobKind;

use super::capacity::{Capacity, training_workers};
use super::{LiveState, progress, stall};
use crate::actions::describe_outcome;
use crate::cluster::{Cluster, RUN_ENDED};
use crate::hardware_search::HardwareSearch;
use crate::job::{AssignedWorker, Job, JobPhase, PhaseName};
use crate::membership::describe_members;
use crate::records::Progress;
use crate::scheduler::{Plan, WaitReason, awaited_withheld_slots, blocked_restore_nodes};
use crate::text::{first_line, pluralize, saturating_u32};
use crate::worker_set::{WorkerSet, format_workers};

pub(super) fn reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> String {
    let current = || {
        let mut reason = phase_reason(cluster, job, live);
        if let Some(wait) = live.data_wait.and_then(|wait| wait.reason.as_ref()) {
            reason = format!("{wait}; {reason}");
        }
        live.inputs.prefix_staging(reason, job)
    };
    match job.paused.as_ref().filter(|_| !job.phase.is_over()) {
        None => current(),
        Some(cause) if job.state() == PhaseName::Paused => paused_reason(job, cause),
        Some(cause) => format!("{}; pausing: {cause}", current()),
    }
}

fn phase_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> String {
    if let Some(reason) = super::command::reason(cluster, job) {
        return reason;
    }
    if let Some(stall) = stall::current(job, live) {
        return match live
            .broken
            .and_then(|_| recovery_reason(cluster, job, live))
        {
            Some(recovery) => format!("{}; {recovery}", stall.reason),
            None => stall.reason.clone(),
        };
    }
    let failure = live.evidence.describe_wait(job);
    match &job.phase {
        JobPhase::Training if job.has_lost_state() => {
            format!("waiting because {}", lost_state_message(job))
        }
        JobPhase::Training
            if job
                .checkpoints
                .last()
                .is_some_and(|last| last.awaits_download()) =>
        {
            "waiting for a node to download the job's checkpoint from the bucket".to_owned()
        }
        JobPhase::Waiting => queue_reason(cluster, job, live.plan),
        JobPhase::Training if job.is_queued() => preempted_reason(cluster, job, live),
        JobPhase::Forming => failure.unwrap_or_else(|| forming_reason(job, live)),
        JobPhase::Training => {
            // The first message that applies wins. The hardware search gets no reports of workers
            // (`&[]`) here, so it uses only the kinds that the replicated state records.
            let reason = failure
                .or_else(|| HardwareSearch::new(cluster, job, &[])?.describe_wait())
                .or_else(|| recovery_reason(cluster, job, live))
                .unwrap_or_else(|| training_reason(cluster, job, live));
            let reason = match live.repeated_breaks {
                Some(breaks) => format!("{reason}; {breaks}"),
                None => reason,
            };
            if live.write_errors.is_empty() {
                reason
            } else {
                format!("{reason}; checkpoints currently can't be written")
            }
        }
        JobPhase::Finished { .. } | JobPhase::Failed { .. } | JobPhase::Cancelled { .. } => {
            describe_outcome(job) + job.removal_note()
        }
    }
}

fn queue_reason(cluster: &Cluster, job: &Job, plan: &Plan) -> String {
    let Some(reason) = plan.wait_reason(cluster, job) else {
        return "being assigned slots".to_owned();
    };
    if matches!(
        reason,
        WaitReason::SlotCap { .. } | WaitReason::PreviousNodes { .. } | WaitReason::StoredBytes
    ) {
        return reason.to_string();
    }
    match plan.job(job) {
        Some(planned) if planned.target > 0 => {
            format!("{reason}; other workers are releasing their slots")
        }
        Some(_) | None if plan.never_fits(cluster, job) => too_large_reason(cluster, job, &reason),
        Some(_) | None => reason.to_string(),
    }
}

/// The status of a job that needs more slots than are usable now. Withheld slots often return in
/// seconds, as when an agent starts.
fn too_large_reason(cluster: &Cluster, job: &Job, reason: &WaitReason) -> String {
    match awaited_withheld_slots(cluster, job) {
        None => format!(
            "{reason}; the job can't fit on the current nodes, and does not block other jobs"
        ),
        Some(_) if matches!(reason, WaitReason::Withheld { .. }) => reason.to_string(),
        Some((node, withheld)) => format!(
            "{reason}; node {node} can't use {}: {}",
            pluralize(withheld.slots, "slot"),
            withheld.reason
        ),
    }
}

/// The status of a job that has trained and is queued again.
fn preempted_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> String {
    let newest = job
        .workers
        .values()
        .max_by_key(|worker| (worker.is_live(), worker.incarnation));
    let cause = newest
        .and_then(|worker| worker.released.as_deref())
        .unwrap_or_default();
    match (job.has_leaving_workers(), live.write_errors.is_empty()) {
        (true, true) => format!("saving a checkpoint before releasing its slots: {cause}"),
        (true, false) => {
            format!("can't release its slots until a checkpoint can be written: {cause}")
        }
        (false, _) => format!(
            "queued {} ({cause}); {}",
            saved_step(job),
            queue_reason(cluster, job, live.plan)
        ),
    }
}

fn lost_state_message(job: &Job) -> String {
    format!(
        "its training state is lost; restore a disk that has the job's checkpoint, or start over \
         with `convoy resume {} --from-start`",
        job.id
    )
}

fn paused_reason(job: &Job, cause: &str) -> String {
    if job.has_lost_state() {
        return format!("paused: {cause}; {}", lost_state_message(job));
    }
    let resume_command = match cause {
        RUN_ENDED => format!(
            "the original command plus --resume={}. For a sweep, rerun the original command \
             without --halving",
            job.id
        ),
        _ => format!("`convoy resume {}`", job.id),
    };
    match job.kind() {
        JobKind::Training => format!(
            "paused {}: {cause}; continue with {resume_command}",
            saved_step(job)
        ),
        JobKind::Command(_) => format!("paused: {cause}; restart it with {resume_command}"),
    }
}

fn saved_step(job: &Job) -> String {
    match job
        .restorable_checkpoint(None)
        .map(|newest| newest.key.step)
    {
        None => "before its first checkpoint".to_owned(),
        Some(step) => format!("after step {step}"),
    }
}

fn forming_reason(job: &Job, live: LiveState<'_>) -> String {
    if let Some(forming) = live.forming {
        return forming.describe_wait();
    }
    let ids = || job.current_workers().map(|(id, _)| id);
    if live.attached.len() >= job.size() as usize {
        let loading = ids().filter(|id| !live.loaded.contains(id));
        let loading: Vec<WorkerId> = loading.copied().collect();
        return format!(
            "waiting for {} to load the data and model",
            format_workers(&loading)
        );
    }
    let missing = ids().filter(|id| !live.attached.contains(id));
    let missing: Vec<WorkerId> = missing.copied().collect();
    let absent = missing.len();
    let wanted = pluralize(job.size(), "worker");
    let names = format_workers(&missing);
    format!("waiting for {absent} of {wanted} to start ({names})")
}

/// What a job waits for between two generations; `None` while a generation is running.
fn recovery_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> Option<String> {
    let newest = job.newest_generation()?;
    let worker_set = WorkerSet::new(job, |worker| live.loaded.contains(&worker.worker));
    // The message has two parts: why the last generation stopped, and what the next one waits for.
    let cause = match (&newest.restored, live.broken) {
        (Some(reason), _) => reason.clone(),
        (None, _) if !worker_set.lost.is_empty() => lost_reason(job, &worker_set),
        (None, Some(broken)) => {
            let generation = newest.number;
            format!("communication between the workers of generation {generation} failed: {broken}")
        }
        (None, None) if job.saving_attempt().is_some() => {
            let step = newest.start;
            return Some(format!(
                "saving a checkpoint of step {step} before all workers stop"
            ));
        }
        (None, None) if job.is_vacant() => vacant_reason(job),
        (None, None) => return None,
    };
    if let Some(forming) = live.forming {
        return Some(format!("{cause}; {}", forming.describe_wait()));
    }
    let (present, min_members) = (worker_set.present.len(), job.min_members());
    let restore_nodes = blocked_restore_nodes(cluster, job);
    let wait_message = if !restore_nodes.is_empty() {
        let restore_nodes: Vec<&str> = restore_nodes.iter().map(|node| node.as_str()).collect();
        let restore_nodes = restore_nodes.join(" or ");
        format!(
            "waiting for a slot on node {restore_nodes}, which has the latest checkpoint, or for \
             that checkpoint to be copied to another node"
        )
    } else if !worker_set.absent.is_empty() {
        format!(
            "waiting for {} to reconnect",
            format_workers(&worker_set.absent)
        )
    } else if present < min_members as usize {
        let loading = worker_set.loading.len();
        let missing = min_members.saturating_sub(saturating_u32(present));
        match live
            .plan
            .shortage(cluster, job, missing)
            .filter(|_| loading == 0)
        {
            Some(shortage) => shortage.to_string(),
            None => format!(
                "waiting for at least {} ({present} ready, {loading} loading)",
                describe_min_members(job)
            ),
        }
    } else if !worker_set.loading.is_empty() {
        format!(
            "waiting for {} to load the data and model",
            format_workers(&worker_set.loading)
        )
    } else {
        "about to continue".to_owned()
    };
    Some(format!("{cause}; {wait_message}"))
}

fn describe_min_members(job: &Job) -> String {
    let workers = pluralize(job.min_members(), "worker");
    if job.min_workers_for_memory() > job.spec.bounds().min_workers {
        return format!("{workers}, which the job needs to fit in memory");
    }
    workers
}

/// The status of a job whose workers all left gracefully.
fn vacant_reason(job: &Job) -> String {
    let start = job.newest_generation().map(|newest| newest.start);
    let step = start.unwrap_or_default();
    let mut members = job.last_members().map(|member| &member.worker);
    let first = members.find_map(|worker| {
        let assigned = job.workers.get(&worker.worker)?;
        assigned
            .exit_reason()
            .filter(|_| assigned.incarnation == worker.incarnation)
    });
    let cause = first.map_or_else(String::new, |cause| format!(" ({cause})"));
    format!("all workers stopped after step {step}{cause}")
}

fn lost_reason(job: &Job, worker_set: &WorkerSet) -> String {
    let (generation, names) = (job.current_generation(), format_workers(&worker_set.lost));
    let first = worker_set
        .lost
        .first()
        .and_then(|first| job.workers.get(first));
    let cause = first.and_then(AssignedWorker::exit_reason).map(first_line);
    let description = cause.map_or_else(String::new, |cause| format!(" ({cause})"));
    format!("generation {generation} lost {names}{description}")
}

fn training_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> String {
    let (training, size) = (training_workers(job), job.active_size());
    let workers = if training >= size {
        pluralize(training, "worker")
    } else {
        format!("{training} of {}", pluralize(size, "worker"))
    };
    if live.trained.len() >= job.members().count() {
        return match job.final_checkpoint() {
            None => "training is complete: writing the final checkpoint".to_owned(),
            Some(last) => {
                let step = last.key.step;
                format!(
                    "training is complete: writing the manifest of the final checkpoint (step {step})"
                )
            }
        };
    }
    let workers = workers + &Capacity::new(job).map_or_else(String::new, capacity_suffix);
    match &progress(job, live) {
        None if job.progress.is_some() => format!(
            "training with {workers}: waiting for a progress report{}",
            switch_suffix(cluster, job, live)
        ),
        None => format!("starting to train with {workers}"),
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
                "training with {workers}: step {step} of {steps}, epoch {epoch} of {epochs}{}",
                switch_suffix(cluster, job, live)
            )
        }
    }
}

/// A suffix such as " and 1 spare, at 50% capacity"; empty at full speed without spares.
fn capacity_suffix(capacity: Capacity) -> String {
    let spares = match capacity.spares_ready {
        0 => String::new(),
        ready => format!(" and {}", pluralize(ready, "spare")),
    };
    match capacity.speed < 1.0 {
        true => format!("{spares}, at {:.0}% capacity", 100.0 * capacity.speed),
        false => spares,
    }
}

/// A clause about the next generation or pending replacements; empty if there are none.
fn switch_suffix(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> String {
    match (&job.planned, live.planning) {
        (Some(planned), _) => format!(
            "; switching to generation {} {}",
            planned.number,
            describe_members(&planned.members)
        ),
        (None, Some(switch_attempt)) => format!("; {}", switch_attempt.describe_wait()),
        (None, None) if job.scheduling.has_fallen && job.active_size() < job.max_workers => {
            "; scaled down after losing workers, and will scale up when that speeds up training"
                .to_owned()
                + &replacement_suffix(cluster, job, live.plan)
        }
        (None, None) => replacement_suffix(cluster, job, live.plan),
    }
}

/// A clause on why the lost workers of a training job have no slot. Empty if a slot is free or no
/// worker is lost.
fn replacement_suffix(cluster: &Cluster, job: &Job, plan: &Plan) -> String {
    let lost = job
        .current_workers()
        .filter(|(_, worker)| !worker.is_live());
    let lost: Vec<WorkerId> = lost.map(|(id, _)| *id).collect();
    if lost.is_empty() {
        // Return early: finding free slots scans the whole cluster, and this runs for every
        // training job.
        return String::new();
    }
    let wanted = saturating_u32(lost.len());
    match plan.shortage(cluster, job, wanted) {
        Some(shortage) => format!("; to replace {}, {shortage}", format_workers(&lost)),
        None => String::new(),
    }
}
