//! Tracks the slots that a scheduler pass has not granted yet, grouped by the cost of taking them:
//! idle, ending a spare worker, shrinking a running job, or pausing one.
//!
//! A *claim* is one job's demand for slots, and a *pool* is a set of interchangeable nodes.

use convoy_common::scheduling::Priority;

use super::claims::{Claim, excess};
use super::pools::{PoolCounts, Pools};

/// What has to happen before a slot is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cost {
    /// The slot is free, or its worker is already leaving.
    Idle,
    /// A spare worker leaves, which slows no job.
    Spare,
    Shrink(Priority),
    Pause(Priority),
}

/// Cheapest first.
const COSTS: [Cost; 8] = [
    Cost::Idle,
    Cost::Spare,
    Cost::Shrink(Priority::Low),
    Cost::Shrink(Priority::Normal),
    Cost::Shrink(Priority::High),
    Cost::Pause(Priority::Low),
    Cost::Pause(Priority::Normal),
    Cost::Pause(Priority::High),
];

/// Determines which jobs a grant may take slots from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entitlement {
    /// The grant may preempt jobs of any priority, e.g. because it is within a quota.
    pub(super) overrides_priority: bool,
    /// The grant goes beyond the job's minimum.
    pub(super) is_growth: bool,
}

impl Entitlement {
    /// For the slots that are left once all priorities are served.
    pub(super) const LEFTOVERS: Self = Self {
        overrides_priority: true,
        is_growth: true,
    };

    /// Whether a job of this `priority` may take a slot of this `cost`. It may shrink or pause jobs
    /// of the same or a lower priority, but growth never pauses a job of lower priority. Growth may
    /// pause a job of equal priority, because such a job is still unserved only if its user holds
    /// more slots.
    fn allows(self, cost: Cost, priority: Priority) -> bool {
        match cost {
            _ if self.overrides_priority => true,
            Cost::Idle | Cost::Spare => true,
            Cost::Pause(other) if self.is_growth => other == priority,
            Cost::Shrink(other) | Cost::Pause(other) => other <= priority,
        }
    }
}

/// Slot counts for each pool, in the order of [`COSTS`].
#[derive(Debug)]
pub(super) struct UngrantedSlots(Vec<[u32; COSTS.len()]>);

fn cost_index(cost: Cost) -> usize {
    COSTS
        .iter()
        .position(|candidate| *candidate == cost)
        .unwrap_or(0)
}

impl UngrantedSlots {
    /// Starts with all `slots`, each at the cost of taking it from the claim that holds it.
    pub(super) fn new(claims: &[Claim<'_>], slots: &[u32]) -> Self {
        let mut ungranted = vec![[0; COSTS.len()]; slots.len()];
        for claim in claims {
            // Taking one of the job's `needed` slots pauses it; taking any other only shrinks it.
            let mut needed = claim.needed;
            let mut add = |pool: usize, cost, workers: u32| {
                ungranted[pool][cost_index(cost)] += workers * claim.slots_per_worker;
            };
            // `active` counts the held workers that are not spares.
            for (pool, active) in excess(&claim.held, &claim.spares) {
                let required = needed.min(active);
                needed -= required;
                add(pool, Cost::Pause(claim.priority), required);
                add(pool, Cost::Shrink(claim.priority), active - required);
            }
            for (pool, spares) in &claim.spares {
                add(*pool, Cost::Spare, *spares);
            }
        }
        // The slots that no claim holds are idle.
        for (costs, slots) in ungranted.iter_mut().zip(slots) {
            costs[cost_index(Cost::Idle)] = slots.saturating_sub(costs.iter().sum());
        }
        Self(ungranted)
    }

    /// Opens to all jobs the slots that jobs of this priority hold but were not granted. Call it
    /// after serving that priority.
    pub(super) fn finish_priority(&mut self, priority: Priority) {
        for costs in &mut self.0 {
            let ungranted = [Cost::Shrink(priority), Cost::Pause(priority)]
                .map(|cost| std::mem::take(&mut costs[cost_index(cost)]));
            // Every priority may take slots at this cost.
            costs[cost_index(Cost::Shrink(Priority::Low))] += ungranted[0] + ungranted[1];
        }
    }

    /// The number of ungranted slots in each pool.
    pub(super) fn unused(&self) -> Vec<u32> {
        self.0.iter().map(|costs| costs.iter().sum()).collect()
    }

    /// Runs `grant` as if these pools had no slots.
    pub(super) fn without_pools(
        &mut self,
        pools: &[usize],
        grant: impl FnOnce(&mut Self) -> bool,
    ) -> bool {
        let hidden = Vec::from_iter(pools.iter().map(|pool| std::mem::take(&mut self.0[*pool])));
        let is_granted = grant(self);
        for (pool, slots) in pools.iter().zip(hidden) {
            self.0[*pool] = slots;
        }
        is_granted
    }

    /// Grants `count` workers from the slots that the claim already holds, or nothing.
    pub(super) fn grant_held(
        &mut self,
        claim: &mut Claim<'_>,
        count: u32,
        entitlement: Entitlement,
    ) -> bool {
        let held = self.grantable_held(claim, entitlement);
        let is_enough = held.values().sum::<u32>() >= count;
        if is_enough {
            self.take_held(claim, held, count, entitlement);
        }
        is_enough
    }

    /// Grants `count` more workers on one hardware kind, or nothing. Uses the claim's own slots
    /// first, then the cheapest.
    pub(super) fn grant(
        &mut self,
        claim: &mut Claim<'_>,
        count: u32,
        entitlement: Entitlement,
        pools: &Pools<'_>,
    ) -> bool {
        if self.grant_held(claim, count, entitlement) {
            return true;
        }
        let Some(group) = self.cheapest_kind(claim, count, entitlement, pools) else {
            return false;
        };
        let mut held = self.grantable_held(claim, entitlement);
        held.retain(|pool, _| group.contains(pool));
        let mut missing = count - self.take_held(claim, held, count, entitlement);
        let group = pools.slow_last(group, claim.job);
        // `cheapest_kind` has checked that the group suffices. Raise the cost limit step by step,
        // so that the cheapest slots of all its pools go first.
        for max_cost in 0..COSTS.len() {
            for pool in &group {
                missing -= self.take(claim, *pool, &COSTS[..=max_cost], missing, entitlement);
            }
        }
        true
    }

    /// Grants up to `count` more workers from the slots that the claim holds. Returns their number.
    pub(super) fn grant_some_held(&mut self, claim: &mut Claim<'_>, count: u32) -> u32 {
        let held = self.grantable_held(claim, Entitlement::LEFTOVERS);
        self.take_held(claim, held, count, Entitlement::LEFTOVERS)
    }

    /// Grants up to `count` more workers on the cheapest slots of the claim's hardware kind.
    /// Returns their number.
    pub(super) fn grant_some(
        &mut self,
        claim: &mut Claim<'_>,
        count: u32,
        max_cost: Cost,
        pools: &Pools<'_>,
    ) -> u32 {
        let entitlement = Entitlement::LEFTOVERS;
        let group = self.cheapest_kind(claim, 1, entitlement, pools);
        let group = pools.slow_last(group.unwrap_or_default(), claim.job);
        let mut taken = 0;
        for cost in 0..=cost_index(max_cost) {
            for pool in &group {
                taken += self.take(claim, *pool, &COSTS[..=cost], count - taken, entitlement);
            }
        }
        taken
    }

    /// The pools of the hardware kind on which `count` workers cost least. More idle slots win a
    /// tie.
    fn cheapest_kind<'p>(
        &self,
        claim: &Claim<'_>,
        count: u32,
        entitlement: Entitlement,
        pools: &'p Pools<'_>,
    ) -> Option<&'p [usize]> {
        let groups = pools.allowed(claim.constraint).iter();
        let has_grant =
            |group: &&Vec<usize>| group.iter().any(|pool| claim.granted.contains_key(pool));
        // A claim that already has a grant must stay on that kind.
        let groups = groups.filter(|group| claim.granted.is_empty() || has_grant(group));
        let with_cost = groups.filter_map(|group| {
            let slots_at_cost = |cost| {
                group
                    .iter()
                    .map(|pool| self.0[*pool][cost_index(cost)])
                    .sum::<u32>()
            };
            let suffices = |max_cost: &usize| {
                let capacity =
                    |pool: &usize| self.capacity(claim, *pool, &COSTS[..=*max_cost], entitlement);
                group.iter().map(capacity).sum::<u32>() >= count
            };
            // Find the lowest cost limit that suffices. Start at the highest cost, since most jobs
            // of a long queue don't fit even then.
            let max_cost = (0..COSTS.len()).rev().take_while(suffices).last()?;
            Some((
                (max_cost, std::cmp::Reverse(slots_at_cost(Cost::Idle))),
                group.as_slice(),
            ))
        });
        with_cost
            .min_by_key(|(rank, _)| *rank)
            .map(|(_, group)| group)
    }

    /// How many of the claim's held workers can still be granted, by pool.
    fn grantable_held(&self, claim: &Claim<'_>, entitlement: Entitlement) -> PoolCounts {
        excess(&claim.held, &claim.granted)
            .map(|(pool, count)| {
                (
                    pool,
                    count.min(self.capacity(claim, pool, &COSTS, entitlement)),
                )
            })
            .collect()
    }

    /// Grants up to `count` workers from `held`, and returns the number granted.
    fn take_held(
        &mut self,
        claim: &mut Claim<'_>,
        held: PoolCounts,
        count: u32,
        entitlement: Entitlement,
    ) -> u32 {
        // The cost under which `new` has counted these slots: `Pause` for the job's minimum, and
        // `Shrink` for the rest.
        let own_cost = match entitlement.is_growth {
            true => Cost::Shrink(claim.priority),
            false => Cost::Pause(claim.priority),
        };
        // Spares come last, so that their slots are the ones left for other jobs.
        let active = held.keys().map(|pool| (*pool, own_cost));
        let spares = held.keys().map(|pool| (*pool, Cost::Spare));
        let mut taken = 0;
        for (pool, cost) in active.chain(spares) {
            let in_pool = |counts: &PoolCounts| counts.get(&pool).copied().unwrap_or(0);
            let mut left = in_pool(&claim.held).saturating_sub(in_pool(&claim.granted));
            if cost != Cost::Spare {
                left = left.saturating_sub(in_pool(&claim.spares));
            }
            // Move `cost` to the front, to take the job's own slots first, and then the others from
            // the cheapest on.
            let mut costs = COSTS;
            costs[..=cost_index(cost)].rotate_right(1);
            taken += self.take(claim, pool, &costs, left.min(count - taken), entitlement);
        }
        taken
    }

    /// How many of the claim's workers fit into the pool's slots at these costs.
    fn capacity(
        &self,
        claim: &Claim<'_>,
        pool: usize,
        costs: &[Cost],
        entitlement: Entitlement,
    ) -> u32 {
        let allowed = costs
            .iter()
            .filter(|cost| entitlement.allows(**cost, claim.priority));
        allowed
            .map(|cost| self.0[pool][cost_index(*cost)])
            .sum::<u32>()
            / claim.slots_per_worker
    }

    /// Grants up to `max_workers`, taking slots in the order of `costs`. Returns the number
    /// granted.
    fn take(
        &mut self,
        claim: &mut Claim<'_>,
        pool: usize,
        costs: &[Cost],
        max_workers: u32,
        entitlement: Entitlement,
    ) -> u32 {
        if max_workers == 0 {
            return 0;
        }
        let count = max_workers.min(self.capacity(claim, pool, costs, entitlement));
        let mut missing = count * claim.slots_per_worker;
        for cost in costs
            .iter()
            .filter(|cost| entitlement.allows(**cost, claim.priority))
        {
            let ungranted = &mut self.0[pool][cost_index(*cost)];
            let taken = missing.min(*ungranted);
            (*ungranted, missing) = (*ungranted - taken, missing - taken);
        }
        if count > 0 {
            *claim.granted.entry(pool).or_default() += count;
        }
        count
    }
}
