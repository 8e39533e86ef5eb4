//! What each job holds and asks for, and what ranks it.

use std::collections::BTreeMap;

use convoy_common::ids::{JobId, UserName};
use convoy_common::scheduling::Priority;

use super::Conditions;
use super::homes::is_stranded;
use super::pools::{Constraints, Counts, Pools};
use super::reserved::Reserved;
use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::node::Node;

/// Each such time of waiting raises a job's priority by one level.
const AGEING_MS: u64 = 24 * 3_600_000;

/// A job keeps the priority that it gained by waiting for this long after its start.
const AGED_TURN_MS: u64 = 6 * 3_600_000;

/// A job in the contest for slots. All its numbers count workers, each of `width` slots.
#[derive(Debug)]
pub(super) struct Claim<'a> {
    pub(super) job: &'a Job,
    pub(super) constraint: usize,
    pub(super) width: u32,
    /// The same for all jobs of one user, and for all without an owner; counted from 0.
    pub(super) owner: usize,
    /// With ageing.
    pub(super) priority: Priority,
    /// Orders the jobs of one user: when it was queued, plus its remaining work. So short jobs come
    /// first, and no job waits for one that was queued after this time. It rises once, when the
    /// rate is first measured, and then only falls, so two jobs can't keep displacing each other.
    pub(super) due_unix_ms: u64,
    /// Orders users that hold equally many slots.
    pub(super) turn_unix_ms: u64,
    /// Copies from the job, which keep the loops over all claims within the cache.
    pub(super) number: u64,
    pub(super) queued_unix_ms: u64,
    is_plain: bool,
    /// It was never placed, so it has neither a checkpoint nor a rate.
    pub(super) is_new: bool,
    pub(super) is_queued: bool,
    /// Its workers' slots, and those reserved for its lost ones.
    pub(super) held: Counts,
    /// Workers that go on where no slots are shared out, as on a node whose agent is silent.
    pub(super) outside: u32,
    /// Slots without which it gets none. 0 if it can't use any.
    pub(super) needed: u32,
    /// Slots that it takes with the same right, if they can all be had.
    pub(super) lacking: u32,
    /// The most workers that it should have.
    pub(super) max: u32,
    pub(super) granted: Counts,
    /// Whether it got what it needs within its owner's quota.
    pub(super) is_guaranteed: bool,
    /// Whether that quota also gave it slots to grow into.
    pub(super) grows_within_quota: bool,
}

impl Claim<'_> {
    pub(super) fn held_total(&self) -> u32 {
        self.held.values().sum()
    }

    pub(super) fn granted_total(&self) -> u32 {
        self.granted.values().sum()
    }

    pub(super) fn target(&self) -> u32 {
        self.outside + self.granted_total()
    }

    /// Whether it is to get slots that it does not hold.
    pub(super) fn gains(&self) -> bool {
        excess(&self.granted, &self.held).next().is_some()
    }

    /// The smallest size above `size` that shortens a step, if the job may have it.
    pub(super) fn next_size(&self, size: u32) -> Option<u32> {
        let shards = self.job.spec.bounds().data_shards;
        let each = shards.div_ceil(size.max(1));
        let next = (each > 1).then(|| shards.div_ceil(each - 1));
        next.filter(|next| *next <= self.max)
    }
}

/// By how much `counts` exceed `others`, in the pools where they do.
pub(super) fn excess<'a>(
    counts: &'a Counts,
    others: &'a Counts,
) -> impl Iterator<Item = (usize, u32)> {
    counts.iter().filter_map(|(pool, count)| {
        let other = others.get(pool).copied().unwrap_or(0);
        (*count > other).then(|| (*pool, count - other))
    })
}

/// What is looked up once for each user.
#[derive(Clone, Copy)]
struct Owner {
    index: usize,
    served_unix_ms: u64,
}

/// One for each open job that no user has paused, in the order of submission, and the pools that
/// their needs divide the nodes into.
///
/// A long queue does not fit into a CPU's cache, so a job that never started is read only once.
pub(super) fn collect<'a>(
    cluster: &'a Cluster,
    slots: &Reserved,
    conditions: Conditions<'_>,
) -> (Vec<Claim<'a>>, Pools<'a>) {
    let mut owners: BTreeMap<Option<&UserName>, Owner> = BTreeMap::new();
    let mut constraints = Constraints::default();
    let mut claims = Vec::with_capacity(cluster.open_job_count());
    for job in cluster.open_jobs().filter(|job| job.paused.is_none()) {
        let index = owners.len();
        let owner = *owners.entry(job.owner_name()).or_insert_with(|| Owner {
            index,
            served_unix_ms: cluster.served_unix_ms(job.owner_name()),
        });
        let constraint = constraints.number(cluster, job);
        claims.push(ranked(job, owner, constraint, conditions.now_unix_ms));
    }
    let pools = Pools::new(cluster, &constraints, slots);
    let mut reserved: BTreeMap<&JobId, Vec<usize>> = BTreeMap::new();
    for (node, job) in slots.firm() {
        reserved.entry(job).or_default().extend(pools.pool(node));
    }
    let capacities = Vec::from_iter((0..pools.constraints()).map(|index| pools.capacity(index)));
    for claim in &mut claims {
        let (job, capacity) = (claim.job, capacities[claim.constraint]);
        if claim.is_new && claim.needed <= capacity {
            continue;
        }
        if claim.is_queued {
            claim.needed = needed_to_start(job, capacity);
        } else {
            let reserved = reserved.get(&job.id).map_or(&[][..], Vec::as_slice);
            count_held(claim, cluster, &pools, reserved);
            size_running(claim, capacity, conditions);
        }
        if claim.held.is_empty() && (is_stranded(cluster, job) || is_stuck(job, conditions)) {
            (claim.needed, claim.lacking) = (0, 0);
        }
    }
    keep_plain_jobs_in_order(&mut claims, owners.len());
    (claims, pools)
}

fn ranked(job: &Job, owner: Owner, constraint: usize, now_unix_ms: u64) -> Claim<'_> {
    let (standing, is_queued) = (&job.standing, job.is_queued());
    let since_ms = job
        .standing
        .since_unix_ms
        .map_or(0, |since| now_unix_ms.saturating_sub(since));
    let waited_ms = match is_queued {
        true => since_ms,
        false if since_ms < AGED_TURN_MS => standing.waited_ms,
        false => 0,
    };
    let mut higher = Priority::ALL
        .into_iter()
        .rev()
        .filter(|level| *level >= job.request.priority);
    let levels = usize::try_from(waited_ms / AGEING_MS).unwrap_or(usize::MAX);
    Claim {
        job,
        constraint,
        width: job.spec.slots_per_worker(),
        owner: owner.index,
        priority: higher.nth(levels).unwrap_or(Priority::High),
        due_unix_ms: standing
            .queued_unix_ms
            .saturating_add(job.remaining_work_ms().unwrap_or(0)),
        turn_unix_ms: job.turn_unix_ms(owner.served_unix_ms),
        number: job.number,
        queued_unix_ms: standing.queued_unix_ms,
        is_plain: job.request.min_workers.is_none(),
        is_new: job.workers.is_empty() && job.generations.is_empty(),
        is_queued,
        held: Counts::new(),
        outside: 0,
        needed: job.worker_range().min_workers(),
        lacking: 0,
        max: job.wanted,
        granted: Counts::new(),
        is_guaranteed: false,
        grows_within_quota: false,
    }
}

/// A job that has trained continues with fewer workers if the cluster has shrunk meanwhile.
fn needed_to_start(job: &Job, capacity: u32) -> u32 {
    let least = job.worker_range().min_workers();
    match job.phase == JobPhase::Training && capacity >= job.least_members() {
        true => least.min(capacity),
        false if least <= capacity => least,
        false => 0,
    }
}

fn count_held(claim: &mut Claim<'_>, cluster: &Cluster, pools: &Pools<'_>, reserved: &[usize]) {
    let job = claim.job;
    let (mut live, mut ending) = (Vec::new(), Vec::new());
    let (mut node, mut pool) = (None, None);
    for (_, worker) in job
        .current_workers()
        .filter(|(_, worker)| worker.holds_slot())
    {
        let drains = || cluster.node(&worker.node).and_then(Node::drains).is_some();
        // Workers that follow each other mostly share a node.
        if node.replace(&worker.node) != Some(&worker.node) {
            pool = pools.pool(&worker.node);
        }
        match (pool, worker.is_live()) {
            (Some(pool), true) => live.push(pool),
            (Some(pool), false) => ending.push(pool),
            (None, is_live) => claim.outside += u32::from(is_live && !drains()),
        }
    }
    let all = live
        .iter()
        .chain(reserved.iter().step_by(claim.width as usize))
        .chain(&ending);
    for pool in all.take((job.size() - claim.outside) as usize) {
        *claim.held.entry(*pool).or_default() += 1;
    }
}

/// Lost workers are replaced from free slots. They displace others only if the job can't train
/// without them, and so do those that `convoy scale` asked for.
fn size_running(claim: &mut Claim<'_>, capacity: u32, conditions: Conditions<'_>) {
    let job = claim.job;
    let (least, size) = (job.worker_range().min_workers(), job.size());
    let (held, outside) = (claim.held_total(), claim.outside);
    // No more than it would need in the queue, or it could be started and paused in turns.
    let wanted = least.saturating_sub(outside).min(capacity.max(held));
    claim.needed = wanted.min(held);
    let can_train = wanted + outside >= job.least_members();
    if can_train && (size < least || held + outside < job.least_members()) {
        claim.lacking = wanted - claim.needed;
    }
    // Lost workers that find no slot don't grow a job either.
    if job.phase != JobPhase::Training || is_ending(job, conditions) || held + outside < size {
        claim.max = claim.max.min(held + outside);
    }
}

/// Whether it ends so soon that resizing it is not worth a worker's start.
pub(super) fn is_ending(job: &Job, conditions: Conditions<'_>) -> bool {
    job.remaining_ms(job.size())
        .is_some_and(|left| left < conditions.resize_ms)
}

/// Whether its workers still have not left, as when a full disk keeps them from saving the state.
/// They are never killed for that; other jobs make room instead.
pub(super) fn is_stuck(job: &Job, conditions: Conditions<'_>) -> bool {
    /// Enough to write a checkpoint of the largest network to a slow disk.
    const LEAVE_TIMEOUT_MS: u64 = 300_000;
    let is_late = |since| conditions.now_unix_ms.saturating_sub(since) >= LEAVE_TIMEOUT_MS;
    match job.paused {
        Some(_) => job.times.paused.is_some_and(is_late),
        None => job.standing.resized_unix_ms.is_some_and(is_late) && job.has_leaving_workers(),
    }
}

/// Whether the members that are left hold the state and are too few to save it.
pub(super) fn cannot_save(job: &Job) -> bool {
    let least = job.least_members() as usize;
    least > 1
        && job.live_workers().count() < least
        && job.members().any(|member| job.is_live(&member.worker))
}

/// A job with a plain number of workers is never due before an earlier one of the same user.
fn keep_plain_jobs_in_order(claims: &mut [Claim<'_>], owners: usize) {
    let plain = claims.iter_mut().filter(|claim| claim.is_plain);
    let mut plain: Vec<&mut Claim<'_>> = plain.collect();
    plain.sort_by_key(|claim| claim.queued_unix_ms);
    let mut latest = vec![0; owners];
    for claim in plain {
        let latest = &mut latest[claim.owner];
        *latest = claim.due_unix_ms.max(*latest);
        claim.due_unix_ms = *latest;
    }
}
