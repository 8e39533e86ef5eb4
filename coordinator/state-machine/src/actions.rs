//! What the state owes to the outside. Computed, never emitted by `apply`: whoever leads performs it, and performs it
//! again when in doubt; every action carries the generation that justifies it.

use convoy_common::ids::{Attempt, Generation, NodeId, SlotIndex, WorkerRef};
use convoy_common::ledger::comparability_note;
use convoy_common::metrics;
use convoy_common::owner::JobOwner;

use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::records::{Checkpoint, Member};
use crate::spec::StoredSpec;
use crate::text::count;

/// A worker that should run on a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Assignment<'a> {
    /// Which.
    pub worker: WorkerRef,
    /// In which slot.
    pub slot: SlotIndex,
    /// For what.
    pub spec: &'a StoredSpec,
    /// Finds the job's folders on that node.
    pub owner: JobOwner,
    /// See [`Job::is_confined`].
    pub is_confined: bool,
}

/// What one worker must be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owed {
    /// Its generation is committed: train, or go over to it with the others.
    Go {
        /// The attempt that formed it.
        attempt: Attempt,
        /// Its number.
        generation: Generation,
    },
    /// Write the manifest of a committed checkpoint.
    WriteManifest(Checkpoint),
    /// Delete the files of a checkpoint that is not kept.
    DeleteCheckpoint(Checkpoint),
    /// The job is over.
    Finish {
        /// One sentence.
        reason: String,
    },
}

/// The whole set of workers that should run on `node`, by slot: those of jobs that are not over, and those that `lingers`
/// grants some time to end by themselves.
pub fn desired_workers<'a>(
    cluster: &'a Cluster,
    node: &NodeId,
    lingers: impl Fn(&WorkerRef) -> bool,
) -> Vec<Assignment<'a>> {
    let mut desired = Vec::new();
    for (slot, worker) in cluster.holders_on(node) {
        let Some(job) = cluster.job(&worker.job) else {
            continue;
        };
        if !job.is_live(worker) {
            continue;
        }
        if !job.phase.is_over() || lingers(worker) {
            desired.push(Assignment {
                worker: worker.clone(),
                slot,
                spec: &job.spec,
                owner: job.owner_on(node),
                is_confined: job.is_confined(),
            });
        }
    }
    desired
}

/// Everything that `worker` must be told in this state, in order. Telling it twice does no harm.
#[must_use]
pub fn owed_to(cluster: &Cluster, worker: &WorkerRef) -> Vec<Owed> {
    let Ok((job, _)) = cluster.current_worker(worker) else {
        return Vec::new();
    };
    if job.phase.is_over() {
        return vec![Owed::Finish {
            reason: outcome(job),
        }];
    }
    let mut owed = Vec::new();
    let is_in = |members: &[Member]| members.iter().any(|member| member.worker == *worker);
    let newest = job.newest_generation();
    let newest = newest.filter(|newest| is_in(&newest.members));
    if let Some(newest) = newest {
        owed.push(Owed::Go {
            attempt: newest.attempt,
            generation: newest.number,
        });
    }
    // Who leaves has to know as well when the others go over.
    if let Some(planned) = &job.planned
        && (newest.is_some() || is_in(&planned.members))
    {
        owed.push(Owed::Go {
            attempt: planned.attempt,
            generation: planned.number,
        });
    }
    owed.extend(job.chores(worker));
    owed
}

/// How a job that is over ended, in one sentence; empty while it is not over.
#[must_use]
pub fn outcome(job: &Job) -> String {
    match &job.phase {
        JobPhase::Waiting | JobPhase::Forming | JobPhase::Training => String::new(),
        JobPhase::Failed { reason } => reason.clone(),
        JobPhase::Cancelled { reason } => format!("cancelled: {reason}"),
        JobPhase::Finished { checkpoint, .. } => {
            let (trained, planned) = (job.epochs(), job.spec.epochs());
            let epochs = match trained < planned {
                true => format!("{trained} of {planned} epochs, as no later one was better,"),
                false => count(trained, "epoch"),
            };
            // A recovered cluster may lack the last one.
            let last = job
                .evaluations
                .last()
                .filter(|last| last.step >= *checkpoint);
            let tested = last.map_or_else(String::new, |last| {
                format!("; test {}", metrics::format_metrics(last.measured().test()))
            });
            let saved = job.last_checkpoint().map(Checkpoint::places);
            let saved = saved.map_or_else(String::new, |at| format!("; final checkpoint in {at}"));
            let moved = job.comparable_until().map(comparability_note);
            let moved = moved.map_or_else(String::new, |moved| format!("; {moved}"));
            format!("trained {epochs} in {checkpoint} steps{tested}{moved}{saved}")
        }
    }
}
