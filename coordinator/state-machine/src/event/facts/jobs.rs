//! Builds event log entries about jobs: their end, workers, generations and checkpoints. Each entry
//! is a [`Fact`] (what happened) and an [`EventSubject`] (to which job, worker or step).

use convoy_common::ids::{JobId, NodeId, SlotIndex, StepIndex, WorkerId, WorkerRef};
use convoy_common::job_kind::JobKind;
use convoy_common::limits::MAX_METRIC_NAME_BYTES;
use convoy_common::metrics::Metrics;

use super::{EventContent, summary};
use crate::Cluster;
use crate::command::{Command, Fence, Outcome, RunChange};
use crate::event::{EventSubject, Fact};
use crate::job::{ExitReport, Job, JobPhase};
use crate::limits::MAX_EVENT_METRICS;
use crate::records::{Checkpoint, Evaluation, Member};
use crate::text::{saturating_u32, truncate_text};
use crate::version::ClusterVersion;

/// The evaluation's first metrics as (name, `f64` bits); bits, because events must be `Eq`. Empty
/// at older cluster versions, whose coordinators don't store metrics in events.
pub(super) fn metrics(cluster: &Cluster, evaluation: Option<&Evaluation>) -> Vec<(String, u64)> {
    if cluster.version() < ClusterVersion::EVENT_METRICS {
        return Vec::new();
    }
    let all = evaluation
        .into_iter()
        .flat_map(|evaluation| Metrics::with_unmeasured(evaluation.encoded()).all);
    all.take(MAX_EVENT_METRICS)
        .map(|metric| {
            (
                truncate_text(metric.name, MAX_METRIC_NAME_BYTES),
                metric.value.to_bits(),
            )
        })
        .collect()
}

pub(super) fn job_ended(cluster: &Cluster, id: &JobId) -> Option<EventContent> {
    let job = cluster.job(id)?;
    let fact = match &job.phase {
        JobPhase::Waiting | JobPhase::Forming | JobPhase::Training => return None,
        JobPhase::Finished { .. } => Fact::JobFinished {
            epochs: job.epochs(),
            // (correct, total) test samples. The field's name is part of the stored format.
            tested: job
                .evaluations
                .last()
                .filter(|last| !last.without_accuracy)
                .map(|last| (last.correct, last.samples)),
            metrics: metrics(cluster, job.evaluations.last()),
        },
        JobPhase::Failed { reason } => Fact::JobFailed {
            reason: summary(reason),
        },
        JobPhase::Cancelled { reason } => Fact::JobCancelled {
            reason: summary(reason),
        },
    };
    let subject = EventSubject {
        step: match job.kind() {
            JobKind::Training => Some(job.reached()),
            JobKind::Command(_) => None,
        },
        ..EventSubject::job(id)
    };
    Some((fact, subject))
}

pub(super) fn run_changed(
    cluster: &Cluster,
    id: &JobId,
    change: &RunChange,
) -> Option<EventContent> {
    match change {
        RunChange::SetMasterPort(_) | RunChange::Stop => None,
        RunChange::Restart { reason } => {
            let reason = summary(reason);
            Some((Fact::JobRestarted { reason }, EventSubject::job(id)))
        }
        RunChange::Fail { .. } | RunChange::Finish => job_ended(cluster, id),
    }
}

/// The command job that `command` has finished because its success came to light in the queue.
pub(super) fn finished_in_queue<'a>(cluster: &Cluster, command: &'a Command) -> Option<&'a JobId> {
    let may_finish = matches!(
        command,
        Command::WorkerEnded { .. } | Command::ResizeJob { .. } | Command::PauseJob { .. }
    );
    let id = command.job().filter(|_| may_finish)?;
    let job = cluster.job(id)?;
    let is_finished = matches!(job.phase, JobPhase::Finished { .. });
    (job.is_command() && is_finished).then_some(id)
}

pub(super) fn worker_ended(
    cluster: &Cluster,
    worker: &WorkerRef,
    node: &NodeId,
    exit_report: &ExitReport,
) -> EventContent {
    let description = summary(&exit_report.description);
    let entry = cluster.current_worker(worker).ok();
    // Don't report a loss if the worker was already replaced or evicted (that was reported then),
    // if it was asked to leave, or if its job has ended.
    let is_expected = entry.is_none_or(|(job, assigned)| {
        assigned.is_evicted || assigned.is_drained || job.phase.is_over()
    });
    let fact = match exit_report.clean || is_expected {
        true => Fact::WorkerEnded { description },
        false => Fact::WorkerLost { description },
    };
    (fact, EventSubject::worker(worker, node))
}

pub(super) fn worker_evicted(
    cluster: &Cluster,
    worker: &WorkerRef,
    reason: &str,
) -> Option<EventContent> {
    let (_, assigned) = cluster.current_worker(worker).ok()?;
    let description = summary(reason);
    let fact = match assigned.is_drained {
        true => Fact::WorkerEnded { description },
        false => Fact::WorkerLost { description },
    };
    Some((fact, EventSubject::worker(worker, &assigned.node)))
}

/// Splits the job's size into (active workers, standby spares). Older cluster versions have no
/// spares.
pub(super) fn workers_and_spares(cluster: &Cluster, job: &Job) -> (u32, u32) {
    match cluster.version() < ClusterVersion::SPARES {
        true => (job.size(), 0),
        false => (job.active_size(), job.size() - job.active_size()),
    }
}

/// Returns (members that own a part of each batch, standby spares).
pub(super) fn count_members(members: &[Member]) -> (u32, u32) {
    let spares = members.iter().filter(|member| member.is_spare()).count();
    (
        saturating_u32(members.len() - spares),
        saturating_u32(spares),
    )
}

pub(super) fn generation_formed(
    cluster: &Cluster,
    id: &JobId,
    outcome: &Outcome,
) -> Option<EventContent> {
    let Outcome::Formed(number) = outcome else {
        return None;
    };
    let job = cluster.job(id)?;
    let formed = job.generation(*number)?;
    let (workers, spares) = count_members(&formed.members);
    let (job_size, _) = workers_and_spares(cluster, job);
    let fact = Fact::GenerationFormed {
        workers,
        job_size,
        spares,
    };
    Some((
        fact,
        EventSubject::generation(id, *number).at_step(formed.start),
    ))
}

/// Every node with a copy of a checkpoint writes a manifest, but only the first one creates an
/// event. Older cluster versions logged them all, and their logs must replay identically.
pub(super) fn checkpoint_saved(
    cluster: &Cluster,
    fence: &Fence,
    step: StepIndex,
) -> Option<EventContent> {
    let id = &fence.worker.job;
    let is_target = |checkpoint: &&Checkpoint| checkpoint.id() == (fence.generation, step);
    let checkpoint = cluster.job(id)?.checkpoints.iter().find(is_target)?;
    let holders = checkpoint.holders.iter();
    let copies = holders.filter(|holder| holder.manifest_written).count();
    if copies > 1 && cluster.version() >= ClusterVersion::CHECKPOINT_COPIES {
        return None;
    }
    Some((Fact::CheckpointSaved, EventSubject::job(id).at_step(step)))
}

/// The event for lost workers that were given new slots. Its subject names the worker and node only
/// if there is exactly one.
pub(super) fn replacements_placed(
    job: &JobId,
    placements: &[(WorkerId, NodeId, SlotIndex)],
) -> EventContent {
    let mut subject = EventSubject::job(job);
    if let [(worker, node, _)] = placements {
        subject.worker = Some(*worker);
        subject.node = Some(node.clone());
    }
    let workers = placements.iter().map(|(worker, _, _)| *worker).collect();
    (Fact::WorkerPlaced { workers }, subject)
}
