//! The order in which slots are shared out: within quotas, then by priority. At each of these
//! levels the user with the fewest slots so far comes next. A user's jobs first all get what they
//! need, and then grow.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use convoy_common::scheduling::Priority;

use super::Conditions;
use super::claims::{Claim, cannot_save, is_stuck};
use super::pools::Pools;
use super::spare::{Right, Spare};
use crate::cluster::Cluster;
use crate::job::Job;
use crate::version::ClusterVersion;

/// What came of it beside the grants in the claims.
#[derive(Debug)]
pub(super) struct Shares {
    /// Claims that can use slots, in the order of their turns.
    pub(super) order: Vec<usize>,
    /// Slots of each pool that nobody was granted.
    pub(super) unused: Vec<u32>,
}

/// The highest is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Priority(Priority),
    Quota,
}

/// Jobs without an owner count as those of one user.
#[derive(Debug, Default)]
struct User {
    quota: u32,
    used: u32,
    /// By priority, then by when they are due.
    claims: Vec<usize>,
    /// What is left to do at the present level.
    to_admit: VecDeque<usize>,
    to_grow: VecDeque<usize>,
}

/// Lowest first: the slots of the user after it, whether it is growth, whether it would have to
/// be taken from another job, and the job's turn.
type Rank = (u32, bool, bool, u64, u64);

struct Sharing<'s, 'a> {
    claims: &'s mut [Claim<'a>],
    pools: &'s Pools<'a>,
    spare: Spare,
    order: Vec<usize>,
}

/// Sets what each claim is granted.
pub(super) fn share_out<'a>(
    cluster: &Cluster,
    claims: &mut [Claim<'a>],
    pools: &Pools<'a>,
    conditions: Conditions<'_>,
) -> Shares {
    let mut slots = pools.slots.clone();
    for job in cluster
        .started_jobs()
        .filter(|job| is_stuck(job, conditions))
    {
        let live = job.workers.values().filter(|worker| worker.is_live());
        let leaving = live.filter(|worker| job.paused.is_some() || worker.is_leaving());
        for pool in leaving.filter_map(|worker| pools.pool(&worker.node)) {
            slots[pool] = slots[pool].saturating_sub(job.spec.slots_per_worker());
        }
    }
    // Clusters of older versions can't take slots from a job.
    let is_old = cluster.version() < ClusterVersion::PORTABLE;
    let mut users = users(cluster, claims);
    let spare = Spare::new(claims, &slots);
    let mut sharing = Sharing {
        claims,
        pools,
        spare,
        order: Vec::new(),
    };
    sharing.protect(|job| is_old || cannot_save(job));
    sharing.serve(&mut users, Level::Quota);
    for priority in Priority::ALL {
        sharing.serve(&mut users, Level::Priority(priority));
        sharing.spare.close(priority);
    }
    Shares {
        unused: sharing.spare.unused(),
        order: sharing.order,
    }
}

fn users(cluster: &Cluster, claims: &[Claim<'_>]) -> Vec<User> {
    let mut users: Vec<User> = Vec::new();
    for (index, claim) in claims.iter().enumerate() {
        if claim.owner == users.len() {
            let quota = claim.job.owner_name().map_or(0, |name| cluster.quota(name));
            users.push(User {
                quota,
                ..User::default()
            });
        }
        let user = &mut users[claim.owner];
        user.used += claim.outside * claim.width;
        if claim.needed + claim.lacking + claim.outside > 0 {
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

impl Sharing<'_, '_> {
    /// These jobs keep what they hold, whoever waits.
    fn protect(&mut self, is_meant: impl Fn(&Job) -> bool) {
        let right = Right {
            is_absolute: true,
            is_growth: false,
        };
        for claim in self
            .claims
            .iter_mut()
            .filter(|claim| !claim.is_queued && is_meant(claim.job))
        {
            self.spare.keep(claim, claim.held_total(), right);
            claim.needed = 0;
        }
    }

    fn serve(&mut self, users: &mut [User], level: Level) {
        let mut turns = BinaryHeap::new();
        for (number, user) in users.iter_mut().enumerate() {
            let at_level = user.claims.iter().copied().filter(|index| match level {
                Level::Quota => user.quota > 0,
                Level::Priority(priority) => self.claims[*index].priority == priority,
            });
            user.to_grow = at_level.collect();
            user.to_admit.clone_from(&user.to_grow);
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
                Some(index) => self.admit(index, limit),
                None => self.grow(&mut user.to_grow, limit),
            };
            turns.extend(self.next_rank(user).map(|rank| Reverse((rank, number))));
        }
    }

    /// Of the user's next step; none when there is no other at this level.
    fn next_rank(&self, user: &mut User) -> Option<Rank> {
        if let Some(claim) = user.to_admit.front().map(|index| &self.claims[*index]) {
            return Some((
                user.used + 1,
                false,
                false,
                claim.turn_unix_ms,
                claim.number,
            ));
        }
        loop {
            let claim = &self.claims[*user.to_grow.front()?];
            if let Some(count) = growth(claim) {
                let is_new = claim.granted_total() + count > claim.held_total();
                return Some((
                    user.used + count * claim.width,
                    true,
                    is_new,
                    claim.turn_unix_ms,
                    claim.number,
                ));
            }
            user.to_grow.pop_front();
        }
    }

    /// Grants a claim what it needs, or nothing. `quota` is what is left of one.
    fn admit(&mut self, index: usize, quota: Option<u32>) -> u32 {
        let claim = &mut self.claims[index];
        let (needed, lacking) = (claim.needed, claim.lacking);
        if quota.is_some_and(|left| (needed + lacking) * claim.width > left) {
            return 0;
        }
        let right = Right {
            is_absolute: quota.is_some(),
            is_growth: false,
        };
        let is_admitted = match claim.is_queued {
            true => self.spare.grant(claim, needed, right, self.pools),
            false => self.spare.keep(claim, needed, right),
        };
        if is_admitted && lacking > 0 && !self.spare.grant(claim, lacking, right, self.pools) {
            let to_train = claim.job.least_members().saturating_sub(claim.target());
            self.spare.grant(claim, to_train, right, self.pools);
        }
        claim.is_guaranteed = right.is_absolute && claim.target() > 0;
        if claim.is_guaranteed || !right.is_absolute {
            self.order.push(index);
        }
        claim.granted_total() * claim.width
    }

    /// Takes the first claim to its next size, or else out of the list.
    fn grow(&mut self, claims: &mut VecDeque<usize>, quota: Option<u32>) -> u32 {
        let right = Right {
            is_absolute: quota.is_some(),
            is_growth: true,
        };
        if let Some(claim) = claims.front().map(|index| &mut self.claims[*index])
            && let Some(count) =
                growth(claim).filter(|count| quota.is_none_or(|left| *count * claim.width <= left))
            && self.spare.grant(claim, count, right, self.pools)
        {
            claim.grows_within_quota |= right.is_absolute && claim.gains();
            return count * claim.width;
        }
        claims.pop_front();
        0
    }
}

/// The workers that take an admitted claim to its next size.
fn growth(claim: &Claim<'_>) -> Option<u32> {
    let size = Some(claim.target()).filter(|size| *size > 0)?;
    Some(claim.next_size(size)? - size)
}
