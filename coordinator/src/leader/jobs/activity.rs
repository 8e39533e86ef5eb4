//! Where the members of a job stand at this moment, and who of them stands still. Pure.
//!
//! A worker may be heard and yet not get on: its thread waits for a disk or a device that never answers, and all others wait for it in
//! the next reduction. Time is that of a [`crate::leader::clock::PatientClock`].

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use convoy_common::balance::{MIN_SAVED_PERCENT, ShardAssignment};
use convoy_common::ids::{Generation, Position, WorkerId, WorkerRef};
use convoy_state_machine::records::Member;
use convoy_state_machine::time::{MonotonicTime, Seconds};
use convoy_state_machine::view::{Pace, StepTimes};

/// Another division of data shards must be better for so long before members are moved for it.
const LASTING_MS: u64 = 30_000;

/// Where a worker that trains said it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Activity {
    /// Of the step or evaluation that it is in.
    pub(crate) position: Position,
    /// It did its part, and waits for what the others have to add.
    pub(crate) waits_for_others: bool,
    /// The parts of steps and evaluations that it is done with.
    pub(crate) moves: u64,
    /// Reductions of the position's generation that it came out of; its members count alike.
    pub(crate) reductions: u64,
    /// Its own computing time for one data shard; 0 until it is known.
    pub(crate) shard_us: u64,
    /// Where the time of its newest steps went, once it is known.
    pub(crate) step_times: Option<StepTimes>,
}

/// The newest activity of each worker of a job.
#[derive(Debug, Default)]
pub(super) struct Activities {
    newest: BTreeMap<WorkerId, Seen>,
    /// Since when another division of data shards is better than the running one.
    better_since: Option<MonotonicTime>,
}

#[derive(Debug)]
struct Seen {
    worker: WorkerRef,
    activity: Activity,
    /// It has been just there since.
    since: MonotonicTime,
    /// It was heard last. Who is silent says nothing about whether it stands still.
    at: MonotonicTime,
}

/// Why a group does not get on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Standstill {
    /// One member does not come to where others wait for it.
    Stuck { worker: WorkerRef, reason: String },
    /// All wait for each other.
    Deadlock { reason: String },
}

impl Seen {
    fn still_ms(&self) -> u64 {
        self.at.ms_since(self.since)
    }

    /// Whether it came out of a reduction that `other` still stands in.
    fn is_past(&self, other: &Self) -> bool {
        let (own, other) = (&self.activity, &other.activity);
        own.position.generation == other.position.generation && own.reductions > other.reductions
    }
}

impl Activities {
    /// `worker` was there at `now`.
    pub(super) fn heard(&mut self, worker: &WorkerRef, activity: Activity, now: MonotonicTime) {
        let whereabouts =
            |activity: &Activity| (activity.position, activity.waits_for_others, activity.moves);
        let before = self.newest.get(&worker.worker);
        let before = before.filter(|seen| seen.worker == *worker);
        let still = before.filter(|seen| whereabouts(&seen.activity) == whereabouts(&activity));
        let seen = Seen {
            since: still.map_or(now, |seen| seen.since),
            worker: worker.clone(),
            activity,
            at: now,
        };
        self.newest.insert(worker.worker, seen);
    }

    /// How long a worker takes for a data shard, or its life before this one did; 0 where that is not known.
    pub(super) fn shard_us(&self, worker: WorkerId) -> u64 {
        self.newest
            .get(&worker)
            .map_or(0, |seen| seen.activity.shard_us)
    }

    /// How fast each worker is that ever said it.
    pub(super) fn paces(&self) -> BTreeMap<WorkerId, Pace> {
        let pace = |activity: &Activity| Pace {
            shard_us: activity.shard_us,
            step: activity.step_times,
        };
        let newest = self.newest.iter();
        newest
            .map(|(worker, seen)| (*worker, pace(&seen.activity)))
            .collect()
    }

    /// Whether those who train in `generation` or go over to the next one stand still, and why. Only who waits for others shows
    /// that someone does: where nobody waits, all may be slow, or a file server is away, and to end workers would help nobody. Of
    /// several that stand still, the one that does so for longest is named.
    pub(super) fn standstill<'a>(
        &self,
        generation: Generation,
        members: impl IntoIterator<Item = &'a WorkerRef>,
        timeout_ms: u64,
    ) -> Option<Standstill> {
        let seen = members.into_iter().map(|member| {
            let seen = self.newest.get(&member.worker);
            seen.filter(|seen| {
                seen.worker == *member && seen.activity.position.generation >= generation
            })
        });
        let seen: Vec<&Seen> = seen.collect::<Option<_>>()?;
        // Nobody gets past a reduction before all added to it: who still waits in one that another came out of does not wait for others.
        let waits = |member: &Seen| {
            member.activity.waits_for_others && !seen.iter().any(|other| other.is_past(member))
        };
        let (inside, outside): (Vec<&Seen>, Vec<&Seen>) =
            seen.iter().copied().partition(|member| waits(member));
        let waiting = inside.iter().max_by_key(|seen| seen.still_ms())?;
        if waiting.still_ms() < timeout_ms {
            return None;
        }
        let stood = |seen: &Seen| Seconds {
            ms: seen.still_ms(),
        };
        let longest = outside.iter().rev().max_by_key(|seen| seen.still_ms());
        match longest {
            Some(stuck) if stuck.still_ms() >= timeout_ms => Some(Standstill::Stuck {
                worker: stuck.worker.clone(),
                reason: format!(
                    "it stood still after step {} for {}, while worker {} waited for it for {}",
                    stuck.activity.position.step,
                    stood(stuck),
                    waiting.worker.worker,
                    stood(waiting),
                ),
            }),
            None if inside.iter().all(|seen| seen.still_ms() >= timeout_ms) => {
                let reason = format!(
                    "all its members waited for each other after step {} for {}",
                    waiting.activity.position.step,
                    stood(waiting)
                );
                Some(Standstill::Deadlock { reason })
            }
            Some(_) | None => None,
        }
    }

    /// The division of data shards that should take the place of that of `members`: one that has been better for some time.
    pub(super) fn better_division(
        &mut self,
        members: &[Member],
        now: MonotonicTime,
    ) -> Option<ShardAssignment> {
        let times = members.iter();
        let times: Vec<u64> = times
            .map(|member| self.shard_us(member.worker.worker))
            .collect();
        let shards = members.iter().map(|member| member.shards.len());
        let shards: Vec<u32> = shards.filter_map(|own| u32::try_from(own).ok()).collect();
        let data_shards = shards.iter().sum();
        let is_known = !times.is_empty() && !times.contains(&0);
        let better = is_known.then(|| ShardAssignment::balanced_if_worthwhile(data_shards, &times));
        let running = ShardAssignment::new(shards, &times);
        let better = better.filter(|better| better.saved_percent(&running) >= MIN_SAVED_PERCENT);
        if better.is_none() {
            self.better_since = None;
        }
        let better = better?;
        let since = *self.better_since.get_or_insert(now);
        (now.ms_since(since) >= LASTING_MS).then_some(better)
    }
}
