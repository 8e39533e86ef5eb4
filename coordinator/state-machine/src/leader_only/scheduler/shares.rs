//! Fair-share allocation of slots to jobs: first within quotas, then by priority. At each level,
//! the user with the fewest slots so far is served next. All of a user's jobs get their minimum
//! before any of them grows.
//!
//! A *claim* is one job's demand for slots, and to *admit* it is to grant its minimum. A user's
//! *quota* is the number of slots that they are guaranteed, and their *cap* the most that they may
//! hold.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use convoy_common::scheduling::Priority;

use super::SchedulerContext;
use super::backfill::Backfill;
use super::claims::{Claim, is_stuck_leaving};
use super::pools::Pools;
use super::ungranted::{Entitlement, UngrantedSlots};
use crate::cluster::Cluster;
use crate::job::Job;
use crate::text::saturating_u32;

/// The result of an allocation, besides the grants stored in the claims.
#[derive(Debug)]
pub(super) struct Shares {
    /// The indexes of the claims that can use slots, in the order they were served.
    pub(super) order: Vec<usize>,
    pub(super) ungranted: UngrantedSlots,
}

/// A round of the allocation. The highest level is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Priority(Priority),
    Quota,
}

/// A user's state during the allocation. Jobs without an owner count as those of one user.
#[derive(Debug, Default)]
struct User {
    quota: u32,
    cap: Option<u32>,
    /// One of the user's jobs is waiting for room under the cap. Later jobs that can't be preempted
    /// must then not start, since they would not give that room back.
    awaits_cap: bool,
    /// The slots granted so far, plus those of workers outside all pools.
    used: u32,
    /// Claim indexes, ordered by priority and then by due time.
    claims: Vec<usize>,
    /// The claims still to serve at the current level.
    to_admit: VecDeque<usize>,
    to_grow: VecDeque<usize>,
}

impl User {
    /// How many more workers of this claim the cap allows.
    fn allowed_workers(&self, claim: &Claim<'_>) -> u32 {
        self.cap.unwrap_or(u32::MAX).saturating_sub(self.used) / claim.slots_per_worker
    }
}

/// Orders grants, lowest first. The fields are compared from top to bottom.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The user's slots after the grant. An admission counts as one slot, whatever its size.
    user_slots: u32,
    is_growth: bool,
    /// The job would grow beyond the slots that it holds.
    exceeds_held: bool,
    turn_unix_ms: u64,
    job_number: u64,
}

struct Allocator<'s, 'a> {
    claims: &'s mut [Claim<'a>],
    pools: &'s Pools<'a>,
    ungranted: UngrantedSlots,
    order: Vec<usize>,
    backfill: Backfill,
}

/// Sets what each claim is granted.
pub(super) fn allocate<'a>(
    cluster: &Cluster,
    claims: &mut [Claim<'a>],
    pools: &Pools<'a>,
    context: SchedulerContext<'_>,
) -> Shares {
    // Slots of workers that are overdue to leave can't be granted to anyone.
    let mut slots = pools.slots.clone();
    for job in cluster
        .started_jobs()
        .filter(|job| is_stuck_leaving(job, context))
    {
        let live = job.live_entries();
        let leaving = live.filter(|worker| job.paused.is_some() || worker.is_leaving());
        for pool in leaving.filter_map(|worker| pools.pool(&worker.node)) {
            slots[pool] = slots[pool].saturating_sub(job.spec.slots_per_worker());
        }
    }
    let mut users = users(cluster, claims);
    let ungranted = UngrantedSlots::new(claims, &slots);
    let mut allocator = Allocator {
        backfill: Backfill::new(claims, context.now_unix_ms),
        claims,
        pools,
        ungranted,
        order: Vec::new(),
    };
    allocator.protect(&mut users, |job| !job.is_preemptible() || cannot_save(job));
    allocator.serve(&mut users, Level::Quota);
    for priority in Priority::ALL {
        allocator.serve(&mut users, Level::Priority(priority));
        allocator.ungranted.finish_priority(priority);
    }
    Shares {
        ungranted: allocator.ungranted,
        order: allocator.order,
    }
}

/// Whether the remaining members hold the state but are too few to save it.
fn cannot_save(job: &Job) -> bool {
    let min_members = job.min_members() as usize;
    min_members > 1
        && job.live_workers().count() < min_members
        && job.live_members().next().is_some()
}

/// Groups the claims by user. The result is indexed by [`Claim::owner`].
fn users(cluster: &Cluster, claims: &[Claim<'_>]) -> Vec<User> {
    let mut users: Vec<User> = Vec::new();
    for (index, claim) in claims.iter().enumerate() {
        // Owners are numbered in the order of their first claim, so this is a new user.
        if claim.owner == users.len() {
            let quota = claim.job.owner_name().map_or(0, |name| cluster.quota(name));
            users.push(User {
                quota,
                cap: claim.slot_cap,
                ..User::default()
            });
        }
        let user = &mut users[claim.owner];
        user.used += claim.outside_pools * claim.slots_per_worker;
        if claim.needed + claim.shortfall + claim.outside_pools > 0 {
            user.claims.push(index);
        }
    }
    for user in &mut users {
        user.claims.sort_by_cached_key(|index| {
            let claim = &claims[*index];
            (
                Reverse(claim.priority),
                claim.due_unix_ms,
                claim.queued_unix_ms,
            )
        });
    }
    users
}

impl Allocator<'_, '_> {
    /// Exempts the selected running jobs from preemption.
    fn protect(&mut self, users: &mut [User], is_target: impl Fn(&Job) -> bool) {
        let entitlement = Entitlement {
            overrides_priority: true,
            is_growth: false,
        };
        for claim in self
            .claims
            .iter_mut()
            .filter(|claim| !claim.is_queued && is_target(claim.job))
        {
            self.ungranted
                .grant_held(claim, claim.held_total(), entitlement);
            // The job has its slots now, so admission has nothing left to grant.
            claim.needed = 0;
            // Charge the job to its user. The count includes the workers on draining nodes, and
            // those that a restart brings back.
            let live = if claim.job.has_restarts_left() {
                claim.job.size()
            } else {
                saturating_u32(claim.job.live_entries().count())
            };
            let workers = live
                .saturating_sub(claim.outside_pools)
                .max(claim.granted_total());
            users[claim.owner].used += workers * claim.slots_per_worker;
        }
    }

    /// Makes all grants at one level. Each turn goes to the user whose next grant ranks lowest.
    fn serve(&mut self, users: &mut [User], level: Level) {
        let mut turns = BinaryHeap::new();
        for (number, user) in users.iter_mut().enumerate() {
            let at_level = user.claims.iter().copied().filter(|index| match level {
                Level::Quota => user.quota > 0,
                Level::Priority(priority) => self.claims[*index].priority == priority,
            });
            user.to_grow = at_level.collect();
            // `awaits_cap` is cleared once, at `High`: the rounds by priority begin there, and
            // visit all claims again in the same order as the quota round.
            user.awaits_cap &= level != Level::Priority(Priority::High);
            user.to_admit.clone_from(&user.to_grow);
            // A claim that was admitted within the quota is not admitted again, but may still grow.
            user.to_admit
                .retain(|index| !self.claims[*index].is_guaranteed);
            turns.extend(self.next_rank(user).map(|rank| Reverse((rank, number))));
        }
        while let Some(Reverse((_, number))) = turns.pop() {
            let user = &mut users[number];
            let limit = match level {
                Level::Quota => Some(user.quota.saturating_sub(user.used)),
                Level::Priority(_) => None,
            };
            user.used += match user.to_admit.pop_front() {
                Some(index) => self.admit(index, user, limit),
                None => self.grow(user, limit),
            };
            turns.extend(self.next_rank(user).map(|rank| Reverse((rank, number))));
        }
    }

    /// The rank of the user's next grant; `None` if the user is done at this level.
    fn next_rank(&self, user: &mut User) -> Option<Rank> {
        if let Some(claim) = user.to_admit.front().map(|index| &self.claims[*index]) {
            return Some(Rank {
                user_slots: user.used + 1,
                is_growth: false,
                exceeds_held: false,
                turn_unix_ms: claim.turn_unix_ms,
                job_number: claim.number,
            });
        }
        // All claims are admitted. Drop those that can't grow, and rank the first one that can.
        loop {
            let claim = &self.claims[*user.to_grow.front()?];
            if let Some(count) = claim.growth() {
                return Some(Rank {
                    user_slots: user.used + count * claim.slots_per_worker,
                    is_growth: true,
                    exceeds_held: claim.granted_total() + count > claim.held_total(),
                    turn_unix_ms: claim.turn_unix_ms,
                    job_number: claim.number,
                });
            }
            user.to_grow.pop_front();
        }
    }

    /// Grants a claim its minimum or nothing, and returns the slots granted. `quota` is the user's
    /// remaining quota.
    fn admit(&mut self, index: usize, user: &mut User, quota: Option<u32>) -> u32 {
        let claim = &mut self.claims[index];
        let allowed = user.allowed_workers(claim);
        let needed = claim.needed;
        let would_block = user.awaits_cap && claim.is_queued && !claim.is_preemptible;
        claim.is_capped = needed > allowed || would_block;
        if claim.is_capped {
            // A job that alone exceeds the cap can never start, so no room is kept for it.
            user.awaits_cap |= !claim.exceeds_cap();
            return 0;
        }
        let shortfall = claim.shortfall.min(allowed - needed);
        if quota.is_some_and(|left| (needed + shortfall) * claim.slots_per_worker > left) {
            return 0;
        }
        let granted_before = claim.granted_total();
        // `quota` is set only in the quota round, whose grants may preempt any priority.
        let entitlement = Entitlement {
            overrides_priority: quota.is_some(),
            is_growth: false,
        };
        let is_admitted = if claim.is_queued {
            let closed = self.backfill.closed_pools(claim);
            self.ungranted.without_pools(&closed, |ungranted| {
                ungranted.grant(claim, needed, entitlement, self.pools)
            })
        } else {
            self.ungranted.grant_held(claim, needed, entitlement)
        };
        if is_admitted
            && shortfall > 0
            && !self
                .ungranted
                .grant(claim, shortfall, entitlement, self.pools)
        {
            // The whole shortfall doesn't fit, so try for just enough workers to train.
            let missing_to_train = claim.job.min_members().saturating_sub(claim.target());
            self.ungranted.grant(
                claim,
                missing_to_train.min(allowed - needed),
                entitlement,
                self.pools,
            );
        }
        claim.is_guaranteed = entitlement.overrides_priority && claim.target() > 0;
        // A claim that got nothing within the quota is served again at its priority.
        if claim.is_guaranteed || !entitlement.overrides_priority {
            self.order.push(index);
        }
        let claim = &self.claims[index];
        if claim.is_queued && !is_admitted {
            self.backfill
                .add_waiting(claim, self.claims, &self.ungranted, self.pools);
        }
        (claim.granted_total() - granted_before) * claim.slots_per_worker
    }

    /// Grows the user's first claim to its next size, or else removes it from the list. Returns the
    /// slots granted.
    fn grow(&mut self, user: &mut User, quota: Option<u32>) -> u32 {
        let entitlement = Entitlement {
            overrides_priority: quota.is_some(),
            is_growth: true,
        };
        if let Some(claim) = user.to_grow.front().map(|index| &mut self.claims[*index])
            && let Some(count) = claim
                .growth()
                .filter(|count| quota.is_none_or(|left| *count * claim.slots_per_worker <= left))
        {
            let slots = count * claim.slots_per_worker;
            if count > user.allowed_workers(claim) {
                claim.is_capped = true;
            } else if self.ungranted.grant(claim, count, entitlement, self.pools) {
                claim.grows_within_quota |= entitlement.overrides_priority && claim.gains();

                return slots;
            }
        }
        user.to_grow.pop_front();
        0
    }
}
