//! The scheduler's first stage: builds a [`Claim`] for each job, with the slots that it holds and
//! needs and the keys that rank it. Slots are counted per *pool* of interchangeable nodes.

use std::collections::BTreeMap;

use convoy_common::ids::{JobId, UserName, WorkerId};
use convoy_common::job_kind::JobKind;
use convoy_common::scheduling::Priority;

use super::SchedulerContext;
use super::held_back::HeldBack;
use super::pools::{Constraints, PoolCounts, Pools};
use super::reserved::Reservations;
use super::restore_nodes::is_stranded;
use crate::cluster::Cluster;
use crate::job::{AssignedWorker, Job, JobPhase};
use crate::node::Node;

/// A waiting job's priority rises by one level after each such interval.
const AGEING_MS: u64 = 24 * 3_600_000;

/// A job keeps the priority that it gained by waiting for this long after its start.
const AGED_PRIORITY_MS: u64 = 6 * 3_600_000;

/// A job's demand for slots. All counts are in workers.
#[derive(Debug)]
pub(super) struct Claim<'a> {
    pub(super) job: &'a Job,
    /// The index of the job's placement constraint in [`Pools`].
    pub(super) constraint: usize,
    pub(super) slots_per_worker: u32,
    /// The index of the job's user. All jobs without an owner share one index.
    pub(super) owner: usize,
    /// Includes the levels gained by waiting.
    pub(super) priority: Priority,
    /// Orders one user's jobs: the time when the job was queued plus its remaining work. So short
    /// jobs come first, but no job waits for one that was queued after its due time. The value
    /// rises only once, when the job's rate is first measured, so two jobs can't keep displacing
    /// each other.
    pub(super) due_unix_ms: u64,
    /// Orders users that hold equally many slots.
    pub(super) turn_unix_ms: u64,
    /// This field and the next ones are copied from the job, so that loops over all claims stay in
    /// the CPU cache.
    pub(super) number: u64,
    pub(super) queued_unix_ms: u64,
    is_fixed_size: bool,
    /// The job was never placed, so it has neither a checkpoint nor a measured training rate.
    pub(super) is_new: bool,
    pub(super) is_queued: bool,
    pub(super) is_preemptible: bool,
    /// The most slots that all jobs of its user may hold.
    pub(super) slot_cap: Option<u32>,
    /// Whether `slot_cap` has denied the job any slots.
    pub(super) is_capped: bool,
    /// The slots of the job's workers, and those reserved for its lost workers.
    pub(super) held: PoolCounts,
    /// The part of `held` that belongs to spares: standby workers that don't shorten the job's
    /// step.
    pub(super) spares: PoolCounts,
    /// Workers that keep running on nodes outside all pools, e.g. because the agent is unreachable.
    pub(super) outside_pools: u32,
    /// The minimum grant, given in full or not at all. 0 if the job can't use any slot.
    pub(super) needed: u32,
    /// Further workers that a running job needs. They rank like `needed`, if all can be granted.
    pub(super) shortfall: u32,
    /// The maximum size, without spares.
    pub(super) max: u32,
    pub(super) granted: PoolCounts,
    /// How many of the `granted` workers are spares.
    pub(super) granted_spares: u32,
    /// Whether the job's need was met within its owner's quota.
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

    /// The job's size once its grant takes effect.
    pub(super) fn target(&self) -> u32 {
        self.outside_pools + self.granted_total()
    }

    /// Whether the job alone needs more slots than its user may hold.
    pub(super) fn exceeds_cap(&self) -> bool {
        self.slot_cap
            .is_some_and(|cap| self.needed * self.slots_per_worker > cap)
    }

    /// Whether the job was granted slots that it does not hold yet.
    pub(super) fn gains(&self) -> bool {
        excess(&self.granted, &self.held).next().is_some()
    }

    /// How many more workers it takes to shorten the job's step. `None` if the job was granted
    /// nothing, or may not grow that far.
    pub(super) fn growth(&self) -> Option<u32> {
        let size = Some(self.target()).filter(|size| *size > 0)?;
        // A step gets shorter only when the busiest worker has one data shard fewer.
        let shards = self.job.spec.bounds().data_shards;
        let shards_per_worker = shards.div_ceil(size);
        let next = (shards_per_worker > 1).then(|| shards.div_ceil(shards_per_worker - 1))?;
        (next <= self.max).then(|| next - size)
    }

    /// The workers that stay when the grant takes effect. Slots granted in other pools don't keep a
    /// worker; the job grows into them later.
    pub(super) fn retained(&self) -> u32 {
        let gained = excess(&self.granted, &self.held).map(|(_, count)| count);
        self.target() - gained.sum::<u32>()
    }
}

/// By how much `counts` exceed `others`, in the pools where they do.
pub(super) fn excess<'a>(
    counts: &'a PoolCounts,
    others: &'a PoolCounts,
) -> impl Iterator<Item = (usize, u32)> {
    counts.iter().filter_map(|(pool, count)| {
        let other = others.get(pool).copied().unwrap_or(0);
        (*count > other).then(|| (*pool, count - other))
    })
}

/// Per-user values, looked up once.
#[derive(Clone, Copy)]
struct Owner {
    index: usize,
    served_unix_ms: u64,
    slot_cap: Option<u32>,
}

/// Returns a claim for each open job that is neither paused nor held back, in submission order, and
/// the node pools that their constraints define.
///
/// A long queue does not fit in the CPU cache, so a job that never started is read only once.
pub(super) fn collect<'a>(
    cluster: &'a Cluster,
    reservations: &Reservations,
    held_back: &HeldBack,
    context: SchedulerContext<'_>,
) -> (Vec<Claim<'a>>, Pools<'a>) {
    let mut owners: BTreeMap<Option<&UserName>, Owner> = BTreeMap::new();
    let mut constraints = Constraints::default();
    let mut claims = Vec::with_capacity(cluster.open_job_count());
    let may_run = |job: &&Job| job.paused.is_none() && !held_back.contains(job);
    for job in cluster.open_jobs().filter(may_run) {
        let index = owners.len();
        let owner = *owners.entry(job.owner_name()).or_insert_with(|| Owner {
            index,
            served_unix_ms: cluster.served_unix_ms(job.owner_name()),
            slot_cap: cluster.limits(job.owner_name()).slot_cap(),
        });
        let constraint = constraints.intern(cluster, job);
        claims.push(new_claim(job, owner, constraint, context.now_unix_ms));
    }
    let pools = Pools::new(cluster, &constraints, reservations);
    // For each job, the pool of each slot that is reserved for its lost workers.
    let mut reserved: BTreeMap<&JobId, Vec<usize>> = BTreeMap::new();
    for (node, job) in reservations.firm() {
        reserved.entry(job).or_default().extend(pools.pool(node));
    }
    let capacities =
        Vec::from_iter((0..pools.constraint_count()).map(|index| pools.capacity(index)));
    for claim in &mut claims {
        let (job, capacity) = (claim.job, capacities[claim.constraint]);
        // Fast path: `new_claim` already has the right values.
        if claim.is_new && claim.needed <= capacity {
            continue;
        }
        if claim.is_queued {
            claim.needed = needed_to_start(job, capacity);
        } else {
            let reserved = reserved.get(&job.id).map_or(&[][..], Vec::as_slice);
            count_held(claim, cluster, &pools, reserved);
            set_running_demand(claim, capacity, context);
        }
        // A job claims nothing if it holds no slot, and its state is out of reach or its old
        // workers are overdue to leave.
        if claim.held.is_empty() && (is_stranded(cluster, job) || is_stuck_leaving(job, context)) {
            (claim.needed, claim.shortfall) = (0, 0);
        }
    }
    keep_fixed_size_jobs_in_order(&mut claims, owners.len());
    (claims, pools)
}

fn new_claim(job: &Job, owner: Owner, constraint: usize, now_unix_ms: u64) -> Claim<'_> {
    let (scheduling, is_queued) = (&job.scheduling, job.is_queued());
    let since_ms = job
        .scheduling
        .since_unix_ms
        .map_or(0, |since| now_unix_ms.saturating_sub(since));
    let waited_ms = match is_queued {
        true => since_ms,
        false if since_ms < AGED_PRIORITY_MS => scheduling.waited_ms,
        false => 0,
    };
    // The priority rises by one level per `AGEING_MS` of waiting, up to `High`. `Priority::ALL`
    // begins with the highest, so this yields the job's own level first.
    let mut own_and_higher = Priority::ALL
        .into_iter()
        .rev()
        .filter(|level| *level >= job.request.priority);
    let levels_gained = usize::try_from(waited_ms / AGEING_MS).unwrap_or(usize::MAX);
    Claim {
        job,
        constraint,
        slots_per_worker: job.spec.slots_per_worker(),
        owner: owner.index,
        priority: own_and_higher.nth(levels_gained).unwrap_or(Priority::High),
        due_unix_ms: scheduling
            .queued_unix_ms
            .saturating_add(job.remaining_work_ms().unwrap_or(0)),
        turn_unix_ms: job.turn_unix_ms(owner.served_unix_ms),
        number: job.number,
        queued_unix_ms: scheduling.queued_unix_ms,
        is_fixed_size: job.request.min_workers.is_none(),
        is_new: job.workers.is_empty() && job.generations.is_empty(),
        is_queued,
        is_preemptible: job.is_preemptible(),
        slot_cap: owner.slot_cap,
        is_capped: false,
        held: PoolCounts::new(),
        spares: PoolCounts::new(),
        outside_pools: 0,
        needed: job.worker_range().min_workers(),
        shortfall: 0,
        max: job.max_workers,
        granted: PoolCounts::new(),
        granted_spares: 0,
        is_guaranteed: false,
        grows_within_quota: false,
    }
}

/// The workers that a queued job needs; 0 if it can't fit. A job that has trained accepts fewer
/// than it asked for if the cluster has shrunk meanwhile.
fn needed_to_start(job: &Job, capacity: u32) -> u32 {
    let min_workers = job.worker_range().min_workers();
    if job.phase == JobPhase::Training && capacity >= job.min_members() {
        min_workers.min(capacity)
    } else if min_workers <= capacity {
        min_workers
    } else {
        0
    }
}

/// The job's current workers, starting with those that it needs most: the owners of data shards,
/// then spares, workers that are still joining, workers that are leaving anyway, and lost workers.
/// Among spares and among joining workers, older ones come first, and those on slow nodes last.
pub(super) fn workers_by_need<'a>(
    cluster: &Cluster,
    job: &'a Job,
) -> Vec<(&'a WorkerId, &'a AssignedWorker)> {
    let members = job
        .live_members()
        .map(|member| (member.worker.worker, member.is_spare()));
    let is_spare = BTreeMap::from_iter(members);
    let mut workers = Vec::from_iter(job.current_workers());
    workers.sort_by_cached_key(|(id, worker)| {
        // `Some(false)` for an owner of data shards, `Some(true)` for a spare, and `None` for a
        // worker that is not a live member. In the key below, `false` and `None` sort first.
        let is_spare = is_spare.get(*id);
        let is_idle = worker.is_live() && is_spare != Some(&false);
        (
            !worker.is_live(),
            is_draining(cluster, worker),
            is_spare.is_none(),
            worker.is_slow,
            is_idle.then(|| (cluster.is_slow_for(&worker.node, job), worker.incarnation)),
        )
    });
    workers
}

fn is_draining(cluster: &Cluster, worker: &AssignedWorker) -> bool {
    let node = cluster.node(&worker.node);
    node.and_then(Node::drain_reason).is_some()
}

/// Sets `held`, `spares` and `outside_pools`. `reserved` has the pool of each slot reserved for the
/// job.
fn count_held(claim: &mut Claim<'_>, cluster: &Cluster, pools: &Pools<'_>, reserved: &[usize]) {
    let job = claim.job;
    let (mut live, mut evicted) = (Vec::new(), Vec::new());
    let (mut previous_node, mut pool) = (None, None);
    let (size, active_size) = (job.size(), job.active_size());
    let has_spares = size > active_size && job.phase == JobPhase::Training;
    // Sorting is slow, and only decides which workers count as the spares.
    let workers = match has_spares {
        true => workers_by_need(cluster, job),
        false => job.current_workers().collect(),
    };
    for (_, worker) in workers.iter().filter(|(_, worker)| worker.holds_slot()) {
        // Consecutive workers usually share a node, so cache the lookup.
        if previous_node != Some(&worker.node) {
            previous_node = Some(&worker.node);
            pool = pools.pool(&worker.node);
        }
        match (pool, worker.is_live()) {
            (Some(pool), true) => live.push(pool),
            (Some(pool), false) => evicted.push(pool),
            // A worker outside all pools counts only if it will keep running.
            (None, is_live) => {
                claim.outside_pools += u32::from(is_live && !is_draining(cluster, worker))
            }
        }
    }
    // One entry per worker, up to the job's size: live ones, then reserved, then evicted.
    // `reserved` has one entry per slot, hence `step_by`.
    let all = live
        .iter()
        .chain(reserved.iter().step_by(claim.slots_per_worker as usize))
        .chain(&evicted);
    // The workers outside all pools take the first indexes. Those from `active_size` on are spares.
    for (index, pool) in (claim.outside_pools..size).zip(all) {
        *claim.held.entry(*pool).or_default() += 1;
        if has_spares && index >= active_size {
            *claim.spares.entry(*pool).or_default() += 1;
        }
    }
}

/// Sets `needed`, `shortfall` and `max` for a running job. Lost workers are normally replaced from
/// free slots. The job displaces others (`shortfall`) only if it can't train otherwise, to regain
/// the step time of its minimum after it fell below that, or because `convoy scale` raised it.
fn set_running_demand(claim: &mut Claim<'_>, capacity: u32, context: SchedulerContext<'_>) {
    let job = claim.job;
    let (min_workers, size) = (job.worker_range().min_workers(), job.size());
    let (held, outside_pools) = (claim.held_total(), claim.outside_pools);
    // `reachable` is the job's minimum, lowered to what the cluster can hold. Never need more than
    // the job would need when queued, or it could be started and paused over and over.
    let mut reachable = min_workers.min(capacity.max(held) + outside_pools);
    if size < min_workers && job.phase == JobPhase::Training {
        reachable = match job.scheduling.has_fallen {
            true => job.smallest_size_as_fast_as(reachable),
            false => job.useful_size(reachable),
        };
    }
    // `wanted` is the part of that minimum that must be in pools. What the job already holds of it
    // is `needed`, and the rest may become its `shortfall`.
    let wanted = reachable.saturating_sub(outside_pools);
    claim.needed = wanted.min(held - claim.spares.values().sum::<u32>());
    let can_train = match job.kind() {
        JobKind::Training => wanted + outside_pools >= job.min_members(),
        // The workers of a command are never replaced one by one.
        JobKind::Command(_) => false,
    };
    if can_train && (size < min_workers || held + outside_pools < job.min_members()) {
        claim.shortfall = wanted - claim.needed;
    }
    // A job doesn't grow before it trains, shortly before its end, or while lost workers lack
    // slots.
    if job.phase != JobPhase::Training || ends_soon(job, context) || held + outside_pools < size {
        claim.max = claim.max.min(held + outside_pools);
    }
}

/// Whether the job ends so soon that a resize is not worth starting a worker.
pub(super) fn ends_soon(job: &Job, context: SchedulerContext<'_>) -> bool {
    job.remaining_ms(job.size())
        .is_some_and(|left| left < context.resize_ms)
}

/// Whether workers that should leave are overdue, e.g. because a full disk blocks their checkpoint.
/// They are never killed for that; other jobs give up slots instead.
pub(super) fn is_stuck_leaving(job: &Job, context: SchedulerContext<'_>) -> bool {
    /// Enough to write a checkpoint of the largest network to a slow disk.
    const LEAVE_TIMEOUT_MS: u64 = 300_000;
    let is_late = |since| context.now_unix_ms.saturating_sub(since) >= LEAVE_TIMEOUT_MS;
    match job.paused {
        Some(_) => job.times.paused.is_some_and(is_late),
        None => job.scheduling.resized_unix_ms.is_some_and(is_late) && job.has_leaving_workers(),
    }
}

/// Keeps each user's fixed-size jobs in queue order, by making no such job due before an earlier
/// one.
fn keep_fixed_size_jobs_in_order(claims: &mut [Claim<'_>], owners: usize) {
    let fixed_size = claims.iter_mut().filter(|claim| claim.is_fixed_size);
    let mut fixed_size: Vec<&mut Claim<'_>> = fixed_size.collect();
    fixed_size.sort_by_key(|claim| claim.queued_unix_ms);
    let mut latest = vec![0; owners];
    for claim in fixed_size {
        let latest = &mut latest[claim.owner];
        *latest = claim.due_unix_ms.max(*latest);
        claim.due_unix_ms = *latest;
    }
}
