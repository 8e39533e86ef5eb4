//! Builds the events of a job's end, workers, generations and checkpoints.

use convoy_common::ids::{JobId, NodeId, SlotIndex, StepIndex, WorkerId, WorkerRef};
use convoy_common::limits::MAX_METRIC_NAME_BYTES;

use super::{EventContent, summary};
use crate::Cluster;
use crate::command::{Fence, Outcome};
use crate::event::{EventSubject, Fact};
use crate::job::{ExitReport, JobPhase};
use crate::limits::MAX_EVENT_METRICS;
use crate::records::{Checkpoint, Evaluation};
use crate::text::{saturating_u32, truncate_text};
use crate::version::ClusterVersion;

pub(super) fn metrics(cluster: &Cluster, evaluation: Option<&Evaluation>) -> Vec<(String, u64)> {
    let evaluation = evaluation.filter(|_| cluster.version() >= ClusterVersion::PORTABLE);
    let all = evaluation
        .into_iter()
        .flat_map(|item| item.all_metrics().all);
    let first = all.take(MAX_EVENT_METRICS);
    first
        .map(|item| {
            (
                truncate_text(item.name, MAX_METRIC_NAME_BYTES),
                item.value.to_bits(),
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
    Some((fact, EventSubject::job(id).at_step(job.reached())))
}

pub(super) fn worker_ended(
    cluster: &Cluster,
    worker: &WorkerRef,
    node: &NodeId,
    exit_report: &ExitReport,
) -> EventContent {
    let description = summary(&exit_report.description);
    let entry = cluster.current_worker(worker).ok();
    // An evicted worker was already reported as lost, and a drained one is not lost.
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
    let fact = Fact::GenerationFormed {
        workers: saturating_u32(formed.members.len()),
        job_size: job.size(),
    };
    Some((
        fact,
        EventSubject::generation(id, *number).at_step(formed.start),
    ))
}

/// Only the first manifest creates an event, although every node with a copy writes one.
pub(super) fn checkpoint_saved(
    cluster: &Cluster,
    fence: &Fence,
    step: StepIndex,
) -> Option<EventContent> {
    let id = &fence.worker.job;
    let is_target = |entry: &&Checkpoint| entry.id() == (fence.generation, step);
    let checkpoint = cluster.job(id)?.checkpoints.iter().find(is_target)?;
    let holders = checkpoint.holders.iter();
    let copies = holders.filter(|holder| holder.manifest_written).count();
    if copies > 1 && cluster.version() >= ClusterVersion::RESUMABLE {
        return None;
    }
    Some((Fact::CheckpointSaved, EventSubject::job(id).at_step(step)))
}

pub(super) fn workers_replaced(
    job: &JobId,
    placements: &[(WorkerId, NodeId, SlotIndex)],
) -> EventContent {
    let mut subject = EventSubject::job(job);
    if let [(worker, node, _)] = placements {
        (subject.worker, subject.node) = (Some(*worker), Some(node.clone()));
    }
    let workers = placements.iter().map(|(worker, _, _)| *worker).collect();
    (Fact::WorkerPlaced { workers }, subject)
}
