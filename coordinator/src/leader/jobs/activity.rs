//! Tracks the position and speed of a job's workers, to detect stalls and to rebalance data shards
//! (the parts of each batch that workers share among them). This module does no I/O.
//!
//! A worker can send heartbeats and yet be stuck on a disk or device, while all others wait for it
//! in the next reduction. Times come from the [`crate::leader::clock::LeaderClock`].

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use convoy_common::balance::{MIN_SAVED_PERCENT, ShardAssignment};
use convoy_common::hangs::{Pauses, Timeouts, Work};
use convoy_common::ids::{Generation, Position, WorkerId, WorkerRef};
use convoy_state_machine::records::Member;
use convoy_state_machine::time::{MonotonicTime, Seconds};
use convoy_state_machine::view::{Pace, StepTimes};

/// A different assignment of data shards must stay better for this long before the job switches to
/// it.
const REBALANCE_DELAY_MS: u64 = 30_000;

/// A training worker's periodic report of its position and speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Activity {
    /// The step or evaluation in progress.
    pub(crate) position: Position,
    /// The worker has contributed to a reduction and is waiting for the others.
    pub(crate) waits_for_others: bool,
    /// The worker is waiting for a checkpoint to be written.
    pub(crate) waits_for_disk: bool,
    /// The number of parts of steps and evaluations completed.
    pub(crate) progress_count: u64,
    /// The reductions completed in the current generation. Comparable between its members.
    pub(crate) reductions: u64,
    /// The compute time for one data shard; 0 until known.
    pub(crate) shard_us: u64,
    /// The time that the worker's background loaders need for one data shard; 0 if unknown.
    pub(crate) loading_us: u64,
    /// The process's total time for all its `computed_shards`.
    pub(crate) compute_us: u64,
    pub(crate) computed_shards: u64,
    /// The time breakdown of recent steps, once known.
    pub(crate) step_times: Option<StepTimes>,
    pub(crate) is_ring_encrypted: bool,
    pub(crate) work: Work,
    pub(crate) pauses: Pauses,
}

impl Activity {
    fn timeout_ms(&self, timeouts: &Timeouts) -> u64 {
        // The worker's own pauses say nothing about how long a transfer or a write takes.
        if self.waits_for_others || self.waits_for_disk {
            return timeouts.limit_ms;
        }
        timeouts.for_work_ms(self.work, self.position.into())
    }
}

/// The newest activity of each worker of a job.
#[derive(Debug, Default)]
pub(super) struct ActivityTracker {
    latest: BTreeMap<WorkerId, Observation>,
    /// Since when a different assignment of data shards has been better than the current one.
    better_since: Option<MonotonicTime>,
    /// The longest time without progress from which a worker recovered by itself.
    longest_pause_ms: u64,
    /// What all workers have measured, including those that are gone.
    pauses: Pauses,
}

#[derive(Debug)]
struct Observation {
    worker: WorkerRef,
    activity: Activity,
    unchanged_since: MonotonicTime,
    /// A stall is measured only up to this time, because a silent worker may or may not be stalled.
    last_seen: MonotonicTime,
}

/// Why a group is making no progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stall {
    /// One member doesn't reach the reduction in which the others are waiting.
    Stuck { worker: WorkerRef, reason: String },
    /// All members are waiting for each other.
    Deadlock { reason: String },
}

/// Describes a period in which none of a job's training workers has made progress.
#[derive(Debug)]
pub(super) struct Standstill {
    pub(super) ms: u64,
    /// The position of the member that is furthest behind.
    pub(super) position: Position,
    /// The members that are not waiting for others.
    pub(super) busy: Vec<WorkerRef>,
    pub(super) waits_for_disk: bool,
}

impl Observation {
    fn stalled_ms(&self) -> u64 {
        self.last_seen.ms_since(self.unchanged_since)
    }
}

impl ActivityTracker {
    /// Stores the worker's latest activity. Its stall continues if it has made no progress.
    pub(super) fn record(&mut self, worker: &WorkerRef, activity: Activity, now: MonotonicTime) {
        // A worker has made progress if any of these has changed.
        let progress_key = |activity: &Activity| {
            (
                activity.position,
                activity.waits_for_others,
                activity.progress_count,
                activity.work,
            )
        };
        self.pauses.merge(&activity.pauses);
        let before = self.latest.get(&worker.worker);
        // A report of an earlier incarnation of the worker doesn't count.
        let before = before.filter(|observed| observed.worker == *worker);
        let unchanged =
            before.filter(|observed| progress_key(&observed.activity) == progress_key(&activity));
        // The worker has resumed after a pause. Time spent waiting for others is not its own pause.
        if let Some(before) = before
            && unchanged.is_none()
            && !before.activity.waits_for_others
        {
            self.longest_pause_ms = self.longest_pause_ms.max(before.stalled_ms());
        }
        let observed = Observation {
            unchanged_since: unchanged.map_or(now, |observed| observed.unchanged_since),
            worker: worker.clone(),
            activity,
            last_seen: now,
        };
        self.latest.insert(worker.worker, observed);
    }

    /// The worker's latest activity, if it was reported by this same incarnation (process).
    pub(super) fn latest(&self, worker: &WorkerRef) -> Option<&Activity> {
        let observed = self.latest.get(&worker.worker)?;
        (observed.worker == *worker).then_some(&observed.activity)
    }

    /// The median of the workers' loading times. No worker counts as faster than this.
    ///
    /// If the loaders limit a job, only the worker whose loaders are furthest behind waits for
    /// data. The others wait for that worker, while their own loaders, however slow, catch up.
    pub(super) fn min_shard_us(&self) -> u64 {
        let reported = self
            .latest
            .values()
            .map(|observed| observed.activity.loading_us);
        let mut times = Vec::from_iter(reported.filter(|time| *time > 0));
        times.sort_unstable();
        let median = times.get(times.len().saturating_sub(1) / 2);
        median.copied().unwrap_or(0)
    }

    /// A function that returns a worker's time per data shard, possibly from its previous
    /// incarnation; 0 if unknown.
    pub(super) fn shard_times(&self) -> impl Fn(WorkerId) -> u64 {
        let min_us = self.min_shard_us();
        move |worker| {
            let observed = self.latest.get(&worker);
            match observed.map_or(0, |observed| observed.activity.shard_us) {
                0 => 0,
                shard_us => shard_us.max(min_us),
            }
        }
    }

    /// The speed of each worker that has reported any activity.
    pub(super) fn paces(&self) -> BTreeMap<WorkerId, Pace> {
        let pace = |activity: &Activity| Pace {
            shard_us: activity.shard_us,
            step: activity.step_times,
        };
        let latest = self.latest.iter();
        latest
            .map(|(worker, observed)| (*worker, pace(&observed.activity)))
            .collect()
    }

    pub(super) fn longest_pause_ms(&self) -> u64 {
        self.longest_pause_ms
    }

    pub(super) fn pauses(&self) -> Pauses {
        self.pauses
    }

    /// The longest timeout of what `workers` are doing; the limit if there are none.
    pub(super) fn timeout_ms(&self, workers: &[WorkerRef], timeouts: &Timeouts) -> u64 {
        let activities = workers.iter().filter_map(|worker| self.latest(worker));
        let longest = activities
            .map(|activity| activity.timeout_ms(timeouts))
            .max();
        longest.unwrap_or(timeouts.limit_ms)
    }

    /// Measures how long none of `members` has made progress. Only those that have reported within
    /// `max_silence_ms` count, since the others have stopped training or are about to be evicted.
    /// Returns `None` if no member counts.
    pub(super) fn standstill<'a>(
        &self,
        members: impl Iterator<Item = &'a WorkerRef>,
        max_silence_ms: u64,
        now: MonotonicTime,
    ) -> Option<Standstill> {
        let training = Vec::from_iter(members.filter_map(|member| {
            let observed = self.latest.get(&member.worker)?;
            let is_recent = now.ms_since(observed.last_seen) <= max_silence_ms;
            (observed.worker == *member && is_recent).then_some(observed)
        }));
        let all = || training.iter();
        let busy = all().filter(|observed| !observed.activity.waits_for_others);
        Some(Standstill {
            ms: all().map(|observed| observed.stalled_ms()).min()?,
            position: all().map(|observed| observed.activity.position).min()?,
            busy: busy.map(|observed| observed.worker.clone()).collect(),
            waits_for_disk: all().any(|observed| observed.activity.waits_for_disk),
        })
    }

    /// Detects a stall in which some member waits for another, among the workers that train in
    /// `generation` or are switching to the next. Of several stuck workers, the one stuck longest
    /// is named.
    pub(super) fn detect_stall<'a>(
        &self,
        generation: Generation,
        members: impl IntoIterator<Item = &'a WorkerRef>,
        timeouts: &Timeouts,
    ) -> Option<Stall> {
        let observed = members.into_iter().map(|member| {
            let observed = self.latest.get(&member.worker);
            observed.filter(|observed| {
                observed.worker == *member && observed.activity.position.generation >= generation
            })
        });
        // Nothing can be concluded until every member has reported.
        let observed: Vec<&Observation> = observed.collect::<Option<_>>()?;
        // `completed` holds the most reductions that any member of each generation has completed. A
        // reduction completes only after all workers have contributed. So a worker that is still
        // inside a reduction that another worker has completed isn't waiting for anyone.
        let mut completed: BTreeMap<Generation, u64> = BTreeMap::new();
        for Observation { activity, .. } in &observed {
            let most = completed.entry(activity.position.generation).or_default();
            *most = activity.reductions.max(*most);
        }
        let is_waiting = |Observation { activity, .. }: &Observation| {
            activity.waits_for_others
                && activity.reductions == completed[&activity.position.generation]
        };
        let (waiters, non_waiters): (Vec<&Observation>, Vec<&Observation>) = observed
            .iter()
            .copied()
            .partition(|member| is_waiting(member));
        let longest_waiter = waiters
            .iter()
            .max_by_key(|observed| observed.stalled_ms())?;
        let is_overdue = |observed: &&&Observation| {
            let blocked_ms = observed.stalled_ms().min(longest_waiter.stalled_ms());
            blocked_ms >= observed.activity.timeout_ms(timeouts)
        };
        let stall_time = |observed: &Observation| Seconds {
            ms: observed.stalled_ms(),
        };
        // `max_by_key` returns the last of equal elements, so `rev` makes the first member win
        // ties.
        let suspect = non_waiters
            .iter()
            .rev()
            .filter(is_overdue)
            .max_by_key(|observed| observed.stalled_ms());
        match suspect {
            Some(stuck) => Some(Stall::Stuck {
                worker: stuck.worker.clone(),
                reason: format!(
                    "it made no progress after step {} for {}, and kept worker {} waiting for {}",
                    stuck.activity.position.step,
                    stall_time(stuck),
                    longest_waiter.worker.worker,
                    stall_time(longest_waiter),
                ),
            }),
            None if non_waiters.is_empty()
                && waiters
                    .iter()
                    .all(|observed| observed.stalled_ms() >= timeouts.limit_ms) =>
            {
                let reason = format!(
                    "deadlock: all workers waited for each other after step {} for {}",
                    longest_waiter.activity.position.step,
                    stall_time(longest_waiter)
                );
                Some(Stall::Deadlock { reason })
            }
            None => None,
        }
    }

    /// A new assignment of data shards to their `owners`, once it has been better for
    /// [`REBALANCE_DELAY_MS`].
    pub(super) fn better_assignment<'a>(
        &mut self,
        owners: impl Iterator<Item = &'a Member>,
        now: MonotonicTime,
    ) -> Option<ShardAssignment> {
        let shard_us = self.shard_times();
        let measured =
            owners.map(move |owner| (owner.shards.len() as u32, shard_us(owner.worker.worker)));
        let (shards, times): (Vec<u32>, Vec<u64>) = measured.unzip();
        let data_shards = shards.iter().sum();
        let is_known = !times.is_empty() && !times.contains(&0);
        let better = is_known.then(|| ShardAssignment::balanced_if_worthwhile(data_shards, &times));
        let current = ShardAssignment::new(shards, &times);
        let better = better.filter(|better| better.saved_percent(&current) >= MIN_SAVED_PERCENT);
        let Some(better) = better else {
            self.better_since = None;
            return None;
        };
        let since = *self.better_since.get_or_insert(now);
        (now.ms_since(since) >= REBALANCE_DELAY_MS).then_some(better)
    }
}
