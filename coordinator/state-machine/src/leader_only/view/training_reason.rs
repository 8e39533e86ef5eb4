//! The status of a job whose generation (set of workers) trains.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::WorkerId;

use super::capacity::{Capacity, training_workers};
use super::wording::note;
use super::{LiveState, progress};
use crate::cluster::Cluster;
use crate::job::Job;
use crate::membership::describe_members;
use crate::records::Progress;
use crate::scheduler::Plan;
use crate::text::{pluralize, saturating_u32};
use crate::worker_set::format_workers;

pub(super) fn training_reason(cluster: &Cluster, job: &Job, live: LiveState<'_>) -> Diagnostic {
    if live.trained.len() >= job.members().count() {
        return finishing_reason(job);
    }
    let (training, size) = (training_workers(job), job.active_size());
    let workers = if training >= size {
        pluralize(training, "worker")
    } else {
        format!("{training} of {}", pluralize(size, "worker"))
    };
    let capacity = Capacity::new(job).map_or_else(String::new, capacity_suffix);
    let progress = progress(job, live);
    if progress.is_none() && job.progress.is_none() {
        let headline = format!("starting to train with {workers}{capacity}");
        return note(Code::STARTING, headline);
    }
    let switch = switch_suffix(cluster, job, live);
    let has_full_speed = Capacity::new(job).is_none_or(|capacity| capacity.speed >= 1.0);
    let has_all_workers = training >= size && has_full_speed;
    let is_routine = progress.is_some() && has_all_workers && switch.is_empty();
    let code = match is_routine {
        true => Code::RUNNING,
        false => Code::DEGRADED,
    };
    let position = match &progress {
        Some(progress) => describe_position(progress),
        None => "waiting for a progress report".to_owned(),
    };
    let headline = format!("training with {workers}{capacity}: {position}{switch}");
    note(code, headline)
}

fn finishing_reason(job: &Job) -> Diagnostic {
    let file = match job.final_checkpoint() {
        None => "the final checkpoint".to_owned(),
        Some(last) => format!(
            "the manifest of the final checkpoint (step {})",
            last.key.step
        ),
    };
    note(
        Code::FINISHING,
        format!("training is complete: writing {file}"),
    )
}

fn describe_position(progress: &Progress) -> String {
    let (step, steps, epochs) = (progress.position.step, progress.steps, progress.epochs);
    let epoch = (progress.epoch.0 + 1).min(epochs);
    format!("step {step} of {steps}, epoch {epoch} of {epochs}")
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
