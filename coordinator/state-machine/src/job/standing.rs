//! What the scheduler knows of a job: its size, its times in the queue, and its rate.

use convoy_common::ids::WorkerId;
use convoy_common::scheduling::WorkerRange;
use serde::{Deserialize, Serialize};

use super::{AssignedWorker, Job, JobPhase};
use crate::records::Progress;

/// Kept from cluster version 5 on. Times are by the clock of whoever led.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// When it was submitted, or resumed by a user after it had trained.
    pub queued_unix_ms: u64,
    /// When it began to wait, or got slots after waiting.
    pub since_unix_ms: Option<u64>,
    /// When it last grew or shrank; none after its start and after `convoy scale`.
    pub resized_unix_ms: Option<u64>,
    /// How long it waited before its last start.
    pub waited_ms: u64,
    /// Its turn among the jobs of other users, fixed at its first start.
    pub turn_unix_ms: Option<u64>,
    /// A worker's time for one data shard, evaluations included, as measured last.
    pub shard_us: Option<u64>,
    /// The shortest such time. Ranking by it does not change with the job's size.
    pub best_shard_us: Option<u64>,
}

impl Standing {
    pub(super) fn is_untouched(&self) -> bool {
        *self == Self::default()
    }
}

impl AssignedWorker {
    /// Whether the scheduler took its slot away, and it has not stopped yet.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.released.is_some() && self.is_live()
    }
}

impl Job {
    /// As it was submitted or scaled.
    #[must_use]
    pub fn worker_range(&self) -> WorkerRange {
        WorkerRange {
            min: self.request.min_workers,
            max: self.wanted,
        }
    }

    /// The workers that it is meant to have, also lost ones: all but those that were released.
    pub fn current_workers(&self) -> impl Iterator<Item = (&WorkerId, &AssignedWorker)> + Clone {
        self.workers
            .iter()
            .filter(|(_, worker)| worker.released.is_none())
    }

    /// Their number; 0 while it waits in the queue.
    #[must_use]
    pub fn size(&self) -> u32 {
        match self.phase == JobPhase::Waiting {
            true => 0,
            false => u32::try_from(self.current_workers().count()).unwrap_or(u32::MAX),
        }
    }

    /// Whether it waits for the scheduler: to start, or to continue after it made room.
    #[must_use]
    pub fn is_queued(&self) -> bool {
        let has_none =
            || self.phase == JobPhase::Waiting || self.current_workers().next().is_none();
        self.paused.is_none() && !self.phase.is_over() && has_none()
    }

    /// Whether a user or the scheduler paused it, so that lost workers are not replaced.
    #[must_use]
    pub fn is_resting(&self) -> bool {
        self.paused.is_some() || (self.phase == JobPhase::Training && self.size() == 0)
    }

    /// See [`AssignedWorker::is_leaving`].
    #[must_use]
    pub fn has_leaving_workers(&self) -> bool {
        self.workers.values().any(AssignedWorker::is_leaving)
    }

    /// Orders jobs of users that hold equally many slots: they take turns. Preemption changes no
    /// job's turn, so it can't lead to further preemption.
    pub(crate) fn turn_unix_ms(&self, owner_served_unix_ms: u64) -> u64 {
        let next = owner_served_unix_ms.max(self.standing.queued_unix_ms);
        self.standing.turn_unix_ms.unwrap_or(next)
    }

    /// The time that it would still take with this many workers, once its rate is known.
    #[must_use]
    pub fn remaining_ms(&self, workers: u32) -> Option<u64> {
        let shards = self.spec.bounds().data_shards.div_ceil(workers.max(1));
        self.time_left_ms(self.standing.shard_us?, shards)
    }

    /// The same for one worker, at its best rate.
    pub(crate) fn remaining_work_ms(&self) -> Option<u64> {
        self.time_left_ms(self.standing.best_shard_us?, self.spec.bounds().data_shards)
    }

    fn time_left_ms(&self, shard_us: u64, shards: u32) -> Option<u64> {
        let progress = self.progress.as_ref()?;
        let steps = progress.steps.saturating_sub(progress.position.step.0);
        Some(steps.saturating_mul(shard_us).saturating_mul(shards.into()) / 1_000)
    }

    /// Measures the rate from the recorded progress to `next`, if the same members made both.
    pub(crate) fn measure_rate(&mut self, next: &Progress) {
        let totals = |progress: &Progress| (progress.position.step.0, progress.step_seconds);
        let (from, to) = match &self.progress {
            Some(last) if last.position.generation == next.position.generation => {
                (totals(last), totals(next))
            }
            Some(_) => return,
            None => ((0, 0.0), totals(next)),
        };
        let (steps, seconds) = (to.0.saturating_sub(from.0), to.1 - from.1);
        let shards = self.members().map(|member| member.shards.len()).max();
        let Some(shards) = shards.filter(|shards| *shards > 0 && steps > 0 && seconds > 0.0) else {
            return;
        };
        // Evaluations come seldom, so their share is that of the whole job.
        let overhead = 1.0 + next.other_seconds / next.step_seconds;
        let shard_us = (1e6 * seconds * overhead / (steps as f64 * shards as f64)) as u64;
        let standing = &mut self.standing;
        standing.shard_us = Some(shard_us);
        standing.best_shard_us = Some(
            standing
                .best_shard_us
                .map_or(shard_us, |best| best.min(shard_us)),
        );
    }
}
