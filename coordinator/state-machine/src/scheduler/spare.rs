//! The slots that are not shared out yet, by what it costs to take them.

use convoy_common::scheduling::Priority;

use super::claims::{Claim, excess};
use super::pools::{Counts, Pools};

/// What has to happen before a slot is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cost {
    /// Nothing, or its worker is leaving already.
    Idle,
    Shrink(Priority),
    Pause(Priority),
}

/// Cheapest first.
const COSTS: [Cost; 7] = [
    Cost::Idle,
    Cost::Shrink(Priority::Low),
    Cost::Shrink(Priority::Normal),
    Cost::Shrink(Priority::High),
    Cost::Pause(Priority::Low),
    Cost::Pause(Priority::Normal),
    Cost::Pause(Priority::High),
];

/// With what right slots are taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Right {
    /// It counts for more than any priority, as that of a quota does.
    pub(super) is_absolute: bool,
    /// Beyond what the job needs.
    pub(super) is_growth: bool,
}

impl Right {
    /// Growth pauses no job of a lower priority. One of the same is left only if its user holds
    /// more.
    fn pays(self, cost: Cost, own: Priority) -> bool {
        match cost {
            _ if self.is_absolute => true,
            Cost::Idle => true,
            Cost::Pause(other) if self.is_growth => other == own,
            Cost::Shrink(other) | Cost::Pause(other) => other <= own,
        }
    }
}

/// For each pool, in the order of [`COSTS`].
#[derive(Debug)]
pub(super) struct Spare(Vec<[u32; COSTS.len()]>);

fn index(cost: Cost) -> usize {
    COSTS.iter().position(|known| *known == cost).unwrap_or(0)
}

impl Spare {
    /// All `slots`, each at the cost of the claim that holds it.
    pub(super) fn new(claims: &[Claim<'_>], slots: &[u32]) -> Self {
        let mut spare = vec![[0; COSTS.len()]; slots.len()];
        for claim in claims {
            let mut needed = claim.needed;
            for (pool, held) in &claim.held {
                let vital = needed.min(*held);
                needed -= vital;
                spare[*pool][index(Cost::Pause(claim.priority))] += vital * claim.width;
                spare[*pool][index(Cost::Shrink(claim.priority))] += (held - vital) * claim.width;
            }
        }
        for (costs, slots) in spare.iter_mut().zip(slots) {
            costs[index(Cost::Idle)] = slots.saturating_sub(costs.iter().sum());
        }
        Self(spare)
    }

    /// Jobs of this priority have had their turns: anyone may take what they were not granted.
    pub(super) fn close(&mut self, priority: Priority) {
        for costs in &mut self.0 {
            let left = [Cost::Shrink(priority), Cost::Pause(priority)]
                .map(|cost| std::mem::take(&mut costs[index(cost)]));
            costs[index(Cost::Shrink(Priority::Low))] += left[0] + left[1];
        }
    }

    /// What is left in each pool.
    pub(super) fn unused(&self) -> Vec<u32> {
        self.0.iter().map(|costs| costs.iter().sum()).collect()
    }

    /// Grants the slots of `count` workers that the claim holds, or nothing.
    pub(super) fn keep(&mut self, claim: &mut Claim<'_>, count: u32, right: Right) -> bool {
        let own = self.own(claim, right);
        let is_enough = own.values().sum::<u32>() >= count;
        if is_enough {
            self.take_own(claim, own, count, right);
        }
        is_enough
    }

    /// Grants slots of one kind for `count` more workers, or nothing: first those that it holds, then the
    /// cheapest.
    pub(super) fn grant(
        &mut self,
        claim: &mut Claim<'_>,
        count: u32,
        right: Right,
        pools: &Pools<'_>,
    ) -> bool {
        if self.keep(claim, count, right) {
            return true;
        }
        let Some(group) = self.cheapest_kind(claim, count, right, pools) else {
            return false;
        };
        let mut own = self.own(claim, right);
        own.retain(|pool, _| group.contains(pool));
        let mut missing = count - self.take_own(claim, own, count, right);
        for dearest in 0..COSTS.len() {
            for pool in group {
                missing -= self.take(claim, *pool, &COSTS[..=dearest], missing, right);
            }
        }
        true
    }

    /// The kind on which `count` workers cost least; of equal ones, that with the most idle slots.
    fn cheapest_kind<'p>(
        &self,
        claim: &Claim<'_>,
        count: u32,
        right: Right,
        pools: &'p Pools<'_>,
    ) -> Option<&'p [usize]> {
        let groups = pools.allowed(claim.constraint).iter();
        let is_begun =
            |group: &&Vec<usize>| group.iter().any(|pool| claim.granted.contains_key(pool));
        let groups = groups.filter(|group| claim.granted.is_empty() || is_begun(group));
        let priced = groups.filter_map(|group| {
            let at = |cost| {
                group
                    .iter()
                    .map(|pool| self.0[*pool][index(cost)])
                    .sum::<u32>()
            };
            let suffices = |dearest: &usize| {
                let room = |pool: &usize| self.room(claim, *pool, &COSTS[..=*dearest], right);
                group.iter().map(room).sum::<u32>() >= count
            };
            // From the dearest down, since most jobs of a long queue do not fit at any.
            let dearest = (0..COSTS.len()).rev().take_while(suffices).last()?;
            Some((
                (dearest, std::cmp::Reverse(at(Cost::Idle))),
                group.as_slice(),
            ))
        });
        priced
            .min_by_key(|(price, _)| *price)
            .map(|(_, group)| group)
    }

    /// Of the slots that the claim holds, those that it can still be granted.
    fn own(&self, claim: &Claim<'_>, right: Right) -> Counts {
        excess(&claim.held, &claim.granted)
            .map(|(pool, count)| (pool, count.min(self.room(claim, pool, &COSTS, right))))
            .collect()
    }

    fn take_own(&mut self, claim: &mut Claim<'_>, own: Counts, count: u32, right: Right) -> u32 {
        let first = match right.is_growth {
            true => Cost::Shrink(claim.priority),
            false => Cost::Pause(claim.priority),
        };
        let mut costs = COSTS;
        costs[..=index(first)].rotate_right(1);
        let mut taken = 0;
        for (pool, most) in own {
            taken += self.take(claim, pool, &costs, most.min(count - taken), right);
        }
        taken
    }

    /// For how many workers of the claim a pool has slots at these costs.
    fn room(&self, claim: &Claim<'_>, pool: usize, costs: &[Cost], right: Right) -> u32 {
        let paid = costs
            .iter()
            .filter(|cost| right.pays(**cost, claim.priority));
        paid.map(|cost| self.0[pool][index(*cost)]).sum::<u32>() / claim.width
    }

    /// Grants up to `most` workers, from the slots at these costs in their order.
    fn take(
        &mut self,
        claim: &mut Claim<'_>,
        pool: usize,
        costs: &[Cost],
        most: u32,
        right: Right,
    ) -> u32 {
        if most == 0 {
            return 0;
        }
        let count = most.min(self.room(claim, pool, costs, right));
        let mut missing = count * claim.width;
        for cost in costs
            .iter()
            .filter(|cost| right.pays(**cost, claim.priority))
        {
            let spare = &mut self.0[pool][index(*cost)];
            let taken = missing.min(*spare);
            (*spare, missing) = (*spare - taken, missing - taken);
        }
        if count > 0 {
            *claim.granted.entry(pool).or_default() += count;
        }
        count
    }
}
