//! Counts how often a worker's processes (*incarnations*) end before they join a *generation*, the
//! group of workers that trains the job.
//!
//! A start has *failed* if the worker exited or was evicted while its node was healthy. It was
//! *interrupted* if the node or its agent was lost. That says little about the job, since spot
//! machines disappear routinely, so the limit on interrupted starts is much higher and only catches
//! a job that takes its nodes down. A start that is ended by a pause, drain or resize counts as
//! neither.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::WorkerId;

use crate::failure;
use crate::job::{AssignedWorker, Job, WorkerProcess};
use crate::limits::MAX_MEMBER_LOSSES;
use crate::member_losses::memory_hints;

/// How often a worker is started again after failed starts, unless other workers keep its job
/// training.
pub const MAX_FAILED_STARTS: u32 = 3;

/// How often a starting worker may lose its node. This equals the limit on losses of workers that
/// were already training.
pub const MAX_INTERRUPTED_STARTS: u32 = MAX_MEMBER_LOSSES;

impl Job {
    /// The [`failed_starts`](AssignedWorker::failed_starts) of the worker's next incarnation.
    #[must_use]
    pub fn failed_starts_after(&self, id: WorkerId) -> u32 {
        self.worker_before_joining(id).map_or(0, |worker| {
            let has_failed = !worker.is_drained && !worker.has_lost_node;
            worker.failed_starts.saturating_add(u32::from(has_failed))
        })
    }

    /// The [`interrupted_starts`](AssignedWorker::interrupted_starts) of the worker's next
    /// incarnation.
    #[must_use]
    pub fn interrupted_starts_after(&self, id: WorkerId) -> u32 {
        self.worker_before_joining(id).map_or(0, |worker| {
            let is_interrupted = !worker.is_drained && worker.has_lost_node;
            let increment = u32::from(is_interrupted);
            worker.interrupted_starts.saturating_add(increment)
        })
    }

    /// The worker, unless its current incarnation has been a member of a generation.
    #[must_use]
    pub fn worker_before_joining(&self, id: WorkerId) -> Option<&AssignedWorker> {
        let worker = self.worker_ref(id)?;
        self.workers.get(&id).filter(|_| !self.was_member(&worker))
    }

    pub(crate) fn reset_interrupted_starts(&mut self) {
        for worker in self.workers.values_mut() {
            worker.interrupted_starts = 0;
        }
    }
}

/// The job's failure reason if it has no workers left, and each has reached a limit on its starts.
#[must_use]
pub fn startup_failure(job: &Job) -> Option<Diagnostic> {
    if job.paused.is_some() || job.live_workers().next().is_some() {
        return None;
    }
    let has_failed_too_often = |id| job.failed_starts_after(id) > MAX_FAILED_STARTS;
    let is_out_of_starts = |id| has_failed_too_often(id) || interruption_failure(job, id).is_some();
    if !job.current_workers().all(|(id, _)| is_out_of_starts(*id)) {
        return None;
    }
    // Report the failure of the worker that was started last.
    let (id, last) = job
        .current_workers()
        .max_by_key(|(_, worker)| worker.incarnation)?;
    if !has_failed_too_often(*id) {
        return interruption_failure(job, *id);
    }
    let description = last.exit_reason().unwrap_or_default();
    let text = format!(
        "no worker could join the job: each exited {} times in a row while starting; last error \
         from worker {id} on node {}: {description}",
        job.failed_starts_after(*id),
        last.node
    );
    let WorkerProcess::Ended(exit_report) = &last.process else {
        return Some(failure::from_text(Code::WORKER_FAILED, &text));
    };
    let failure = failure::from_text(failure::code_of_exit(exit_report), &text)
        .hints(memory_hints(job, exit_report.cause()));
    Some(match job.runs_script() {
        true => failure::with_last_lines(failure, exit_report),
        false => failure,
    })
}

/// The job's failure reason if this worker has reached [`MAX_INTERRUPTED_STARTS`].
#[must_use]
pub fn interruption_failure(job: &Job, id: WorkerId) -> Option<Diagnostic> {
    let times = job.interrupted_starts_after(id);
    let node = &job.workers.get(&id)?.node;
    (times >= MAX_INTERRUPTED_STARTS).then(|| {
        let headline = format!(
            "worker {id} lost its node {times} times while starting (most recently node {node})"
        );
        Diagnostic::error(Code::NODE_LOST, headline).hint(format!(
            "check whether loading the job uses up the nodes' memory, then run `convoy resume {}`",
            job.id
        ))
    })
}
