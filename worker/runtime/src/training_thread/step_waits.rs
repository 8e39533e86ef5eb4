//! Finds out how much of its steps a group of workers lost to data, slow workers and missing ones.
//!
//! A member can't tell that alone, since it sees every delay of another member as a long
//! all-reduce. So each member notes the times that its engine measures anyway, and about once a
//! second the members compare their notes in one small all-reduce on the ring. No GPU takes part.
//!
//! A step lasts as long as its last member needs:
//!
//! ```text
//! | typical member, full group | missing workers | slow workers | data |
//!                              ^ typical member, this group     ^ longest computation
//! ```

mod account_sums;

use std::time::{Duration, Instant};

use convoy_collective::CollectiveError;
use convoy_common::goodput::{TimeAccount, TimeSpent, Waits};
use convoy_common::lost_time::scale;
use convoy_engine::Engine;
use convoy_step::times::StepTimes;

use super::exchange::{GroupExchange, Topic};
use super::group::JoinedGroup;
use super::liveness::Liveness;

use account_sums::AccountSums;

/// The time in steps between two comparisons. It makes the cost of one negligible.
const COMPARISON_PERIOD_US: u64 = 1_000_000;
/// Limits the size of a comparison, and its delay if steps suddenly become slow.
const MAX_NOTED_STEPS: u64 = 256;

/// A member's steps since the last comparison.
#[derive(Debug, Default)]
pub(super) struct StepNotes {
    steps: Vec<NotedStep>,
    /// The number of steps at which the next comparison is due. All members have the same.
    due_after: usize,
}

#[derive(Clone, Copy, Debug)]
struct NotedStep {
    elapsed_us: u64,
    data_us: u64,
    /// The time for all of the member's data shards.
    shards_us: u64,
    update_us: u64,
}

/// A member's rank and share of the work.
#[derive(Clone, Copy, Debug)]
struct Placement {
    rank: usize,
    world: usize,
    /// 0 for a spare.
    own_shards: u64,
    data_shards: u64,
    /// The members that own data shards.
    owners: u64,
    /// The most owners that the job has had.
    max_owners: u64,
}

/// What the members reduce by `Max`, in microseconds.
#[derive(Debug)]
struct Comparison {
    /// The time of all noted steps.
    elapsed: u64,
    /// For each step, the computation.
    computing: Vec<u64>,
    /// For each step, the computation and the wait for data.
    busy: Vec<u64>,
    /// For each member, its computation in all steps if the shards were divided evenly among the
    /// owners. It is 0 for a spare.
    in_this_group: Vec<u64>,
    /// The same, if the shards were divided among the most owners that the job has had.
    in_full_group: Vec<u64>,
    account: AccountSums,
}

impl StepNotes {
    fn total_us(&self, part: fn(&NotedStep) -> u64) -> u64 {
        self.steps.iter().map(part).sum()
    }

    /// This member's contribution to the comparison. `spent` is from its time account.
    fn contribution(&self, placement: Placement, spent: TimeSpent) -> Comparison {
        let shards_us = self.total_us(|step| step.shards_us);
        let update_us = self.total_us(|step| step.update_us);
        let with_owners = |owners: u64| {
            let mut by_member = vec![0; placement.world];
            if placement.own_shards > 0 {
                let shards = placement.data_shards.div_ceil(owners.max(1));
                let estimate = scale(shards_us, shards, placement.own_shards) + update_us;
                by_member[placement.rank] = estimate;
            }
            by_member
        };
        let computing = |step: &NotedStep| step.shards_us + step.update_us;
        let busy = |step: &NotedStep| computing(step) + step.data_us;
        Comparison {
            elapsed: self.total_us(|step| step.elapsed_us),
            computing: self.steps.iter().map(computing).collect(),
            busy: self.steps.iter().map(busy).collect(),
            in_this_group: with_owners(placement.owners),
            in_full_group: with_owners(placement.max_owners),
            account: AccountSums::new(spent, placement.rank),
        }
    }

    /// Adds the losses of the noted steps to `waits`, and starts new notes.
    fn conclude(&mut self, group: &Comparison, waits: &mut Waits) {
        let sum = |values: &[u64]| values.iter().copied().fold(0, u64::saturating_add);
        // A GPU may compute while its host waits for data, so the parts can exceed the step.
        let busy_us = sum(&group.busy).min(group.elapsed);
        let computing_us = sum(&group.computing).min(busy_us);
        let typical_us = median_of_owners(&group.in_this_group).min(computing_us);
        let full_speed_us = median_of_owners(&group.in_full_group).min(typical_us);
        // The member's own waits for data were only a preliminary figure.
        let own_data_us = self.total_us(|step| step.data_us);
        waits.data_us = waits.data_us.saturating_sub(own_data_us) + (busy_us - computing_us);
        waits.slow_workers_us += computing_us - typical_us;
        waits.missing_workers_us += typical_us - full_speed_us;

        let steps = scale(self.steps.len() as u64, COMPARISON_PERIOD_US, group.elapsed);
        self.due_after = steps.min(MAX_NOTED_STEPS) as usize;
        self.steps.clear();
    }
}

impl Comparison {
    /// `reduce` takes the maximum of each value over all members.
    fn reduce(
        mut self,
        reduce: impl FnOnce(Vec<i64>) -> Result<Vec<i64>, CollectiveError>,
    ) -> Result<Self, CollectiveError> {
        let own = self.values().map(|us| us.cast_signed()).collect();
        for (us, reduced) in self.values().zip(reduce(own)?) {
            *us = reduced.cast_unsigned();
        }
        Ok(self)
    }

    fn values(&mut self) -> impl Iterator<Item = &mut u64> {
        std::iter::once(&mut self.elapsed)
            .chain(&mut self.computing)
            .chain(&mut self.busy)
            .chain(&mut self.in_this_group)
            .chain(&mut self.in_full_group)
            .chain(self.account.values())
    }
}

/// The lower median, so that the faster of two members is the typical one.
fn median_of_owners(by_member: &[u64]) -> u64 {
    let mut times = Vec::from_iter(by_member.iter().copied().filter(|us| *us > 0));
    times.sort_unstable();
    let middle = times.len().saturating_sub(1) / 2;
    times.get(middle).copied().unwrap_or(0)
}

impl NotedStep {
    fn new(times: StepTimes, elapsed: Duration) -> Self {
        let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        Self {
            elapsed_us: us(elapsed),
            data_us: us(times.data.min(elapsed)),
            shards_us: us(times.forward + times.backward),
            update_us: us(times.update),
        }
    }
}

impl StepNotes {
    /// Notes the latest step, which took `elapsed`. The member's own wait for data counts at once,
    /// and is all that counts if the group fails first.
    pub(super) fn note_step(&mut self, engine: &dyn Engine, elapsed: Duration, waits: &mut Waits) {
        let mut step = NotedStep::new(engine.times(), elapsed);
        if engine.validation_time().is_some() {
            // The computation includes the validation, of which the members have unequal shares.
            step.shards_us = 0;
            step.update_us = 0;
        }
        waits.data_us += step.data_us;
        self.steps.push(step);
    }

    /// Whether the members compare their notes after this step. `is_interrupted` means that no step
    /// of this group follows at once. All members decide alike.
    pub(super) fn is_due(&self, is_interrupted: bool) -> bool {
        !self.steps.is_empty() && (is_interrupted || self.steps.len() >= self.due_after)
    }

    /// Compares the members' notes, and updates `time`.
    pub(super) fn compare(
        &mut self,
        group: &JoinedGroup,
        data_shards: u32,
        time: &mut TimeAccount,
        liveness: &Liveness,
    ) -> Result<(), CollectiveError> {
        let steps = self.steps.len();
        let started_at = Instant::now();
        let placement = Placement {
            rank: group.ring.rank().0 as usize,
            world: group.ring.world() as usize,
            own_shards: group.own_member.shards.len() as u64,
            data_shards: data_shards.into(),
            owners: group.roles.owners().into(),
            max_owners: time.pace.members.into(),
        };
        let spent = time.spent;
        let own = self.contribution(placement, spent);
        let mut exchange = GroupExchange::new(Topic::StepTimes, &*group.ring);
        let reduce = || own.reduce(|values| exchange.all_reduce_max(values));
        let reduced = liveness.wait_uncounted(reduce)?;
        self.conclude(&reduced, &mut time.waits);
        time.spent = reduced.account.time_spent();
        // Benchmarks rely on this log event.
        tracing::debug!(
            target: "convoy::lost_time",
            steps,
            steps_us = reduced.elapsed,
            took_us = started_at.elapsed().as_micros(),
            "step times were compared"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests;
