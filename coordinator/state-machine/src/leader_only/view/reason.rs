//! Builds a job's status, which explains what it is doing, what it waits for or why it has ended. A
//! *generation* is a fixed set of workers that train the job together.
//!
//! **Invariant:** a wait is a warning if it won't end until someone acts, and then it has a hint.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::WorkerId;
use convoy_common::job_kind::JobKind;

use super::training_reason::training_reason;
use super::wording::{append, not_routine, note, prepend};
use super::{LiveState, stall};
use crate::actions::describe_outcome;
use crate::cluster::{Cluster, RUN_ENDED};
use crate::hardware_search::HardwareSearch;
use crate::job::{AssignedWorker, Job, JobPhase, PhaseName};
use crate::scheduler::{WaitReason, awaited_withheld_slots, blocked_restore_nodes};
use crate::text::{first_line, pluralize, saturating_u32};
use crate::worker_set::{WorkerSet, format_workers};

pub(super) fn reason(
    cluster: &Cluster,
    job: &Job,
    live: LiveState<'_>,
    warnings: &[String],
) -> Diagnostic {
    let pause_cause = job.paused.as_ref().filter(|_| !job.phase.is_over());
    if let Some(cause) = pause_cause.filter(|_| job.state() == PhaseName::Paused) {
        return paused_reason(job, cause);
    }
    let mut reason = phase_reason(cluster, job, live);
    if let Some(wait) = live.data_wait.and_then(|wait| wait.reason.as_ref()) {
        if [Code::STARTING, Code::RUNNING, Code::DEGRADED].contains(&reason.code) {
            reason.code = Code::WAITING_FOR_DATA;
        }
        reason = prepend(wait, reason);
    }
    // The staging status comes first, since lists truncate long messages.
    if let Some(staging) = live.inputs.active_staging(job) {
        if reason.code == Code::STARTING {
            reason.code = Code::WAITING_FOR_DATA;
        }
        reason = prepend(staging, reason);
    }
    if let Some(cause) = pause_cause {
        reason = append(reason, format!("pausing: {cause}"));
    }
    match warnings.is_empty() && job.not_finite_steps.is_empty() {
        true => reason,
        false => not_routine(reason),
    }
}

fn phase_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> Diagnostic {
    if let Some(reason) = super::command::reason(cluster, job, live) {
        return reason;
    }
    if let Some(stall) = stall::current(job, live) {
        let recovery = live
            .broken
            .and_then(|_| recovery_reason(cluster, job, live));
        return match recovery {
            Some(recovery) => Diagnostic {
                code: Code::STALLED,
                ..prepend(&stall.reason, recovery)
            },
            None => note(Code::STALLED, &stall.reason),
        };
    }
    let failure = live.evidence.describe_wait(job);
    match &job.phase {
        JobPhase::Training if job.has_lost_state() => lost_state_reason(job, "waiting because"),
        JobPhase::Training
            if job
                .checkpoints
                .last()
                .is_some_and(|last| last.awaits_download()) =>
        {
            let headline = "waiting for a node to download the job's checkpoint from the bucket";
            note(Code::WAITING_FOR_FILES, headline)
        }
        JobPhase::Waiting => queue_reason(cluster, job, live),
        JobPhase::Training if job.is_queued() => preempted_reason(cluster, job, live),
        JobPhase::Forming => {
            failure.unwrap_or_else(|| note(Code::STARTING, forming_reason(job, live)))
        }
        JobPhase::Training => {
            // The first message that applies wins. The hardware search gets no reports of workers
            // (`&[]`) here, so it uses only the kinds that the replicated state records.
            let mut reason = failure
                .or_else(|| HardwareSearch::new(cluster, job, &[])?.describe_wait())
                .or_else(|| recovery_reason(cluster, job, live))
                .unwrap_or_else(|| training_reason(cluster, job, live));
            if let Some(breaks) = live.repeated_breaks {
                reason = append(reason, breaks);
            }
            if !live.write_errors.is_empty() {
                reason = append(reason, "checkpoints currently can't be written");
            }
            reason
        }
        JobPhase::Finished { .. } => {
            note(Code::FINISHED, describe_outcome(job) + job.removal_note())
        }
        JobPhase::Cancelled { .. } => {
            note(Code::CANCELLED, describe_outcome(job) + job.removal_note())
        }
        JobPhase::Failed { reason } => {
            let stored = job.failure.as_deref().cloned();
            let mut failure = stored.unwrap_or_else(|| crate::migrations::text::failure(reason));
            failure.headline += job.removal_note();
            failure
        }
    }
}

fn queue_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> Diagnostic {
    let plan = live.plan;
    let Some(reason) = plan.wait_reason(cluster, job) else {
        return note(Code::STARTING, "being assigned slots");
    };
    let is_about_capacity = !matches!(
        reason,
        WaitReason::SlotCap { .. } | WaitReason::PreviousNodes { .. } | WaitReason::StoredBytes
    );
    let is_granted = plan.job(job).is_some_and(|planned| planned.target > 0);
    let wait = reason.diagnostic(cluster, job);
    let wait = if is_about_capacity && is_granted {
        append(wait, "other workers are releasing their slots")
    } else if is_about_capacity && plan.never_fits(cluster, job) {
        too_large_reason(cluster, job, &reason)
    } else {
        wait
    };
    for_cluster_kind(wait, live)
}

/// Drops the advice on a wait for slots in a single run, whose user can't manage its nodes. A job
/// that matches no node keeps it, because its spec can be changed.
fn for_cluster_kind(wait: Diagnostic, live: LiveState<'_>) -> Diagnostic {
    match live.is_single_run && wait.code != Code::NO_MATCHING_NODE {
        true => note(wait.code, wait.headline),
        false => wait,
    }
}

/// The status of a job that needs more slots than are usable now. Withheld slots often return in
/// seconds, as when an agent starts.
fn too_large_reason(cluster: &Cluster, job: &Job, reason: &WaitReason) -> Diagnostic {
    let Some((node, withheld)) = awaited_withheld_slots(cluster, job) else {
        return reason.never_fits(cluster, job);
    };
    let wait = reason.diagnostic(cluster, job);
    if matches!(reason, WaitReason::Withheld { .. }) {
        return wait;
    }
    let slots = pluralize(withheld.slots, "slot");
    append(
        wait,
        format!("node {node} can't use {slots}: {}", withheld.reason),
    )
}

/// The status of a job that has trained and is queued again.
fn preempted_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> Diagnostic {
    let newest = job
        .workers
        .values()
        .max_by_key(|worker| (worker.is_live(), worker.incarnation));
    let cause = newest
        .and_then(|worker| worker.released.as_deref())
        .unwrap_or_default();
    if !job.has_leaving_workers() {
        let queued = format!("queued {} ({cause})", saved_step(job));
        return prepend(queued, queue_reason(cluster, job, live));
    }
    if live.write_errors.is_empty() {
        let headline = format!("saving a checkpoint before releasing its slots: {cause}");
        return note(Code::QUEUED, headline);
    }
    let headline = format!("can't release its slots until a checkpoint can be written: {cause}");
    Diagnostic::warning(Code::CHECKPOINT_WRITE, headline)
        .hint("fix the write error that the job's warnings name")
}

fn lost_state_reason(job: &Job, prefix: &str) -> Diagnostic {
    let headline = format!("{prefix} its training state is lost");
    Diagnostic::warning(Code::STATE_LOST, headline).hint(format!(
        "restore a disk that has the job's checkpoint, or start over with `convoy resume {} \
         --from-start`",
        job.id
    ))
}

fn paused_reason(job: &Job, cause: &str) -> Diagnostic {
    if job.has_lost_state() {
        return lost_state_reason(job, &format!("paused: {cause};"));
    }
    let (headline, verb) = match job.kind() {
        JobKind::Training => (format!("paused {}: {cause}", saved_step(job)), "continue"),
        JobKind::Command(_) => (format!("paused: {cause}"), "restart it"),
    };
    let (paused, id) = (Diagnostic::warning(Code::PAUSED, headline), &job.id);
    if cause != RUN_ENDED {
        return paused.hint(format!("{verb} with `convoy resume {id}`"));
    }
    paused
        .hint(format!(
            "{verb} with the original command plus --resume={id}"
        ))
        .hint("if it is part of a sweep, rerun that without --halving")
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
fn recovery_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> Option<Diagnostic> {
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
            let headline = format!("saving a checkpoint of step {step} before all workers stop");
            return Some(note(Code::RECOVERING, headline));
        }
        (None, None) if job.is_vacant() => vacant_reason(job),
        (None, None) => return None,
    };
    Some(prepend(
        cause,
        next_generation_wait(cluster, job, live, &worker_set),
    ))
}

fn next_generation_wait(
    cluster: &Cluster,
    job: &Job,
    live: LiveState<'_>,
    worker_set: &WorkerSet,
) -> Diagnostic {
    if let Some(forming) = live.forming {
        return note(Code::RECOVERING, forming.describe_wait());
    }
    let restore_nodes = blocked_restore_nodes(cluster, job);
    if !restore_nodes.is_empty() {
        let restore_nodes: Vec<&str> = restore_nodes.iter().map(|node| node.as_str()).collect();
        let restore_nodes = restore_nodes.join(" or ");
        let headline = format!(
            "waiting for a slot on node {restore_nodes}, which has the latest checkpoint, or for \
             that checkpoint to be copied to another node"
        );
        return note(Code::WAITING_FOR_FILES, headline);
    }
    let (present, min_members) = (worker_set.present.len(), job.min_members());
    let headline = if !worker_set.absent.is_empty() {
        format!(
            "waiting for {} to reconnect",
            format_workers(&worker_set.absent)
        )
    } else if present < min_members as usize {
        let loading = worker_set.loading.len();
        let missing = min_members.saturating_sub(saturating_u32(present));
        let shortage = live.plan.shortage(cluster, job, missing);
        if let Some(shortage) = shortage.filter(|_| loading == 0) {
            return for_cluster_kind(shortage.diagnostic(cluster, job), live);
        }
        format!(
            "waiting for at least {} ({present} ready, {loading} loading)",
            describe_min_members(job)
        )
    } else if !worker_set.loading.is_empty() {
        format!(
            "waiting for {} to load the data and model",
            format_workers(&worker_set.loading)
        )
    } else {
        "about to continue".to_owned()
    };
    note(Code::RECOVERING, headline)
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
