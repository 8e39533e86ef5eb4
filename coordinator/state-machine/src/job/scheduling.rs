//! The scheduler's per-job state: size, queue timestamps and measured training rate.
//!
//! A worker is *released* when the scheduler takes its slot away; it then leaves and is not
//! replaced. A *data shard* is one of the fixed parts of each batch that the workers share.

use convoy_common::ids::WorkerId;
use convoy_common::scheduling::WorkerRange;
use serde::{Deserialize, Serialize};

use super::{AssignedWorker, Job, JobPhase};
use crate::records::Progress;
use crate::text::saturating_u32;

/// Recorded from cluster version 5 on. Timestamps are by the leader's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulingState {
    /// When the job was submitted, or resumed by a user after it had trained.
    pub queued_unix_ms: u64,
    /// When the job last started waiting, or got slots after waiting.
    pub since_unix_ms: Option<u64>,
    /// When the job last grew or shrank. Cleared by a start and by `convoy scale`.
    pub resized_unix_ms: Option<u64>,
    /// How long the job waited before its last start.
    pub waited_ms: u64,
    /// The job's round-robin position among other users' jobs, fixed at its first start.
    pub turn_unix_ms: Option<u64>,
    /// The latest measured time of a worker per data shard, including evaluations.
    pub shard_us: Option<u64>,
    /// The lowest `shard_us` so far. Jobs are ranked by it, because it does not change with the
    /// job's size.
    pub best_shard_us: Option<u64>,
    /// The job shrank below its requested minimum, and was not scaled or preempted since. Recorded
    /// from cluster version 6 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_fallen: bool,
}

impl AssignedWorker {
    /// Whether the scheduler released the worker and it has not exited yet.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.released.is_some() && self.is_live()
    }
}

impl Job {
    /// [`Self::requested_range`], with the minimum raised to the fewest workers that have enough
    /// memory for the job.
    #[must_use]
    pub fn worker_range(&self) -> WorkerRange {
        let requested = self.requested_range();
        WorkerRange {
            min: requested
                .min
                .map(|min| min.max(self.min_workers_for_memory())),
            ..requested
        }
    }

    /// The worker range as submitted or last scaled.
    pub(crate) fn requested_range(&self) -> WorkerRange {
        WorkerRange {
            min: self.request.min_workers,
            max: self.max_workers,
        }
    }

    /// All workers that the scheduler has not released, including lost ones.
    pub fn current_workers(&self) -> impl Iterator<Item = (&WorkerId, &AssignedWorker)> + Clone {
        self.workers
            .iter()
            .filter(|(_, worker)| worker.released.is_none())
    }

    /// The number of [`Self::current_workers`], spares included; 0 while the job is queued.
    #[must_use]
    pub fn size(&self) -> u32 {
        match self.phase == JobPhase::Waiting {
            true => 0,
            false => saturating_u32(self.workers.len() - self.released_workers),
        }
    }

    /// Refreshes the cached count of released workers. Call it after changing which workers are
    /// released.
    pub(crate) fn recount_released(&mut self) {
        self.released_workers = self.workers.len() - self.current_workers().count();
    }

    /// Whether the job waits for slots, to start or to continue after preemption.
    #[must_use]
    pub fn is_queued(&self) -> bool {
        self.paused.is_none() && !self.phase.is_over() && self.size() == 0
    }

    /// Whether a user or the scheduler paused the job, so that lost workers are not replaced.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.paused.is_some() || (self.phase == JobPhase::Training && self.size() == 0)
    }

    /// See [`AssignedWorker::is_leaving`].
    #[must_use]
    pub fn has_leaving_workers(&self) -> bool {
        self.workers.values().any(AssignedWorker::is_leaving)
    }

    /// The job's turn in the round robin among users that hold equally many slots; lower goes
    /// first. It is fixed at the job's first start, so that one preemption can't cause another.
    ///
    /// Until then, it is the later of the time when the job was queued and the time when its owner
    /// was last served.
    pub(crate) fn turn_unix_ms(&self, owner_served_unix_ms: u64) -> u64 {
        let next = owner_served_unix_ms.max(self.scheduling.queued_unix_ms);
        self.scheduling.turn_unix_ms.unwrap_or(next)
    }

    /// The estimated remaining time with this many workers, once the rate is known.
    #[must_use]
    pub fn remaining_ms(&self, workers: u32) -> Option<u64> {
        let active = workers.min(self.max_workers).max(1);
        let shards = self.spec.bounds().data_shards.div_ceil(active);
        self.time_left_ms(self.scheduling.shard_us?, shards)
    }

    /// The estimated remaining time with one worker at the best measured rate.
    pub(crate) fn remaining_work_ms(&self) -> Option<u64> {
        self.time_left_ms(
            self.scheduling.best_shard_us?,
            self.spec.bounds().data_shards,
        )
    }

    /// The time for the remaining steps, if each step takes `shards` times `shard_us`.
    fn time_left_ms(&self, shard_us: u64, shards: u32) -> Option<u64> {
        let progress = self.progress.as_ref()?;
        let steps = progress.steps.saturating_sub(progress.position.step.0);
        Some(steps.saturating_mul(shard_us).saturating_mul(shards.into()) / 1_000)
    }

    /// Updates the rate from the recorded progress and `next`, if both come from the same
    /// generation.
    pub(crate) fn measure_rate(&mut self, next: &Progress) {
        let totals = |progress: &Progress| (progress.position.step.0, progress.step_seconds);
        // Both reports hold running totals, so the rate follows from their difference.
        let ((from_step, from_seconds), (to_step, to_seconds)) = match &self.progress {
            Some(last) if last.position.generation == next.position.generation => {
                (totals(last), totals(next))
            }
            // Reports of different generations can't be compared.
            Some(_) => return,
            // The first report is measured from the start of the job.
            None => ((0, 0.0), totals(next)),
        };
        let (steps, seconds) = (to_step.saturating_sub(from_step), to_seconds - from_seconds);
        if steps == 0 {
            return;
        }
        // A step takes as long as the member with the most data shards needs.
        let shards = self.members().map(|member| member.shards.len()).max();
        let Some(shards) = shards.filter(|shards| *shards > 0 && seconds > 0.0) else {
            return;
        };
        // Evaluations are rare, so average their overhead over the whole job.
        let overhead = 1.0 + next.other_seconds / next.step_seconds;
        let shard_us = (1e6 * seconds * overhead / (steps as f64 * shards as f64)) as u64;
        let scheduling = &mut self.scheduling;
        scheduling.shard_us = Some(shard_us);
        scheduling.best_shard_us = Some(
            scheduling
                .best_shard_us
                .map_or(shard_us, |best| best.min(shard_us)),
        );
    }
}
