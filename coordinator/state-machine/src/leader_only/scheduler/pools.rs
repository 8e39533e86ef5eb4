//! Groups interchangeable nodes into pools: a pool has one hardware kind, and each job may use all
//! of its nodes or none. Slots are allocated per pool, so planning for a thousand nodes costs
//! little more than for one.
//!
//! A worker that takes several slots needs them all on one node. A total over several nodes cannot
//! show whether it fits, so each node that it may use forms a separate pool.
//!
//! A *constraint* is a job's requirements for nodes, such as labels and hardware kind. Pools and
//! constraints are both identified by index.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use convoy_common::ids::{JobId, NodeId, SlotIndex};

use super::fit::{HardwareKind, NodeFilter, free_slots, kind, message_bytes_per_slot};
use super::reserved::Reservations;
use crate::cluster::Cluster;
use crate::job::Job;
use crate::text::saturating_u32;

/// Numbers of workers by pool.
pub(super) type PoolCounts = BTreeMap<usize, u32>;

/// The pools of all nodes that accept workers.
#[derive(Debug)]
pub(super) struct Pools<'a> {
    /// Slots of each pool, free or not.
    pub(super) slots: Vec<u32>,
    /// The nodes on which some job has run slowly. Placement may give them the lowest priority.
    pub(super) with_slow_jobs: Vec<&'a NodeId>,
    /// The (job, pool) pairs where the job recently ran slowly on all of the pool's nodes that have
    /// free slots.
    slow: BTreeSet<(&'a JobId, usize)>,
    /// Sorted by node id.
    nodes: Vec<PoolNode<'a>>,
    /// For each constraint, the pools that it allows, grouped by kind. For example, `[[0, 2], [1]]`
    /// allows pools 0 and 2 of one hardware kind, and pool 1 of another.
    allowed: Vec<Vec<Vec<usize>>>,
    /// For each constraint, the number of slots per worker.
    worker_slot_counts: Vec<u32>,
}

#[derive(Debug)]
struct PoolNode<'a> {
    id: &'a NodeId,
    pool: usize,
    /// The free slots, in descending order. Excludes slots reserved for replacing lost workers.
    free: Vec<SlotIndex>,
}

impl PoolNode<'_> {
    /// Takes the slots for one worker and returns the lowest, which identifies the worker. Only the
    /// number of its other slots matters, so the highest free slots are removed for them.
    fn take_worker_slots(&mut self, slots_per_worker: u32) -> Option<(NodeId, SlotIndex)> {
        if self.free.len() < slots_per_worker as usize {
            return None;
        }
        self.free.drain(..slots_per_worker as usize - 1);
        Some((self.id.clone(), self.free.pop()?))
    }
}

/// The nodes that a job prefers.
pub(super) struct Preference<'a> {
    pub(super) slow: BTreeSet<&'a NodeId>,
    pub(super) with_workers: BTreeSet<&'a NodeId>,
    /// For each of the job's inputs, the nodes that have it.
    pub(super) with_inputs: Vec<&'a BTreeSet<NodeId>>,
}

impl<'a> Pools<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        constraints: &Constraints<'a>,
        reservations: &Reservations,
    ) -> Self {
        let filters = &constraints.filters;
        let worker_slot_counts = Vec::from_iter(
            filters
                .iter()
                .map(|filter| filter.job.spec.slots_per_worker()),
        );
        // `pools` maps each distinct `key` below to the index of its pool.
        let mut pools = BTreeMap::new();
        let (mut slots, mut nodes, mut with_slow_jobs) = (Vec::new(), Vec::new(), Vec::new());
        for (id, node) in cluster.nodes().filter(|(_, node)| node.accepts_workers()) {
            // For each constraint, whether it allows this node.
            let allowed = Vec::from_iter(filters.iter().map(|filter| filter.allows(id, node)));
            let needs_own_pool = allowed
                .iter()
                .zip(&worker_slot_counts)
                .any(|(is_allowed, slots_per_worker)| *is_allowed && *slots_per_worker > 1);
            // Nodes with equal keys share a pool. Pools are granted in this order, slow ones last.
            let key = (
                kind(node),
                cluster.is_slow_node(node),
                allowed,
                needs_own_pool.then_some(id),
            );
            if !node.slow_jobs.is_empty() {
                with_slow_jobs.push(id);
            }
            // A new key gets the next index, and `slots` grows to match.
            let pool = *pools.entry(key).or_insert(slots.len());
            slots.resize(pools.len(), 0);
            slots[pool] += node.usable_slots();
            let mut free = free_slots(cluster, id, node);
            free.retain(|slot| !reservations.is_firm((id, *slot)));
            free.reverse();
            nodes.push(PoolNode { id, pool, free });
        }
        let allowed = (0..filters.len()).map(|constraint| {
            let mut kinds: BTreeMap<HardwareKind<'a>, Vec<usize>> = BTreeMap::new();
            for ((kind, ..), pool) in pools
                .iter()
                .filter(|((_, _, allowed, _), _)| allowed[constraint])
            {
                kinds.entry(*kind).or_default().push(*pool);
            }
            kinds.into_values().collect()
        });
        let allowed = allowed.collect();
        Self {
            slots,
            with_slow_jobs,
            slow: slow_pools(cluster, &nodes),
            nodes,
            allowed,
            worker_slot_counts,
        }
    }

    pub(super) fn constraint_count(&self) -> usize {
        self.allowed.len()
    }

    /// The pools that a constraint allows, grouped by kind. A job uses one of the groups.
    pub(super) fn allowed(&self, constraint: usize) -> &[Vec<usize>] {
        &self.allowed[constraint]
    }

    /// The pools of `group` in the order in which `job` takes them.
    pub(super) fn slow_last(&self, group: &[usize], job: &Job) -> Vec<usize> {
        let mut group = group.to_vec();
        group.sort_by_key(|pool| self.slow.contains(&(&job.id, *pool)));
        group
    }

    /// The maximum size of a job with this constraint in an empty cluster.
    pub(super) fn capacity(&self, constraint: usize) -> u32 {
        let workers = |pool: &usize| self.slots[*pool] / self.worker_slot_counts[constraint];
        let kinds = self.allowed(constraint).iter();
        kinds
            .map(|pools| pools.iter().map(workers).sum())
            .max()
            .unwrap_or(0)
    }

    /// The index of the node's pool, or `None` if the node accepts no workers.
    pub(super) fn pool(&self, node: &NodeId) -> Option<usize> {
        let index = self.nodes.binary_search_by(|entry| entry.id.cmp(node));
        Some(self.nodes[index.ok()?].pool)
    }

    /// Slots of each pool that are free now.
    pub(super) fn free(&self) -> Vec<u32> {
        let mut free = vec![0; self.slots.len()];
        for node in &self.nodes {
            free[node.pool] += saturating_u32(node.free.len());
        }
        free
    }

    /// Takes free slots for one worker on this node, and lowers the limit of its pool.
    pub(super) fn take_on(
        &mut self,
        node: &NodeId,
        slots_per_worker: u32,
        limits: &mut PoolCounts,
    ) -> Option<(NodeId, SlotIndex)> {
        let index = self.nodes.binary_search_by(|entry| entry.id.cmp(node));
        let node = &mut self.nodes[index.ok()?];
        let limit = limits.get_mut(&node.pool).filter(|limit| **limit > 0)?;
        let slot = node.take_worker_slots(slots_per_worker)?;
        *limit -= 1;
        Some(slot)
    }

    /// Takes free slots for up to `wanted` workers, within the per-pool `limits`. Returns one slot
    /// per worker. Nodes are preferred in this order:
    ///
    /// 1. those that have not been slow;
    /// 2. those that already run workers of the job;
    /// 3. those that fit more of the missing workers;
    /// 4. those that have more of the job's inputs;
    /// 5. the fullest, which leaves whole nodes for large jobs.
    pub(super) fn take(
        &mut self,
        wanted: u32,
        slots_per_worker: u32,
        mut limits: PoolCounts,
        preference: &Preference<'_>,
    ) -> Vec<(NodeId, SlotIndex)> {
        // How many of the `missing` workers a node takes, and its rank; the highest is preferred.
        let offer = |node: &PoolNode<'_>, limits: &PoolCounts, missing: u32| {
            let capacity = saturating_u32(node.free.len()) / slots_per_worker;
            let count = capacity.min(missing).min(*limits.get(&node.pool)?);
            (count > 0).then(|| {
                let inputs = preference.with_inputs.iter();
                let inputs = inputs.filter(|holders| holders.contains(node.id)).count();
                let has_workers = preference.with_workers.contains(node.id);
                let is_fast = !preference.slow.contains(node.id);
                let fullness = Reverse(node.free.len());
                (count, (is_fast, has_workers, count, inputs, fullness))
            })
        };
        let nodes = self.nodes.iter().enumerate();
        let mut candidates = BinaryHeap::from_iter(nodes.filter_map(|(index, node)| {
            let (_, rank) = offer(node, &limits, wanted)?;
            Some((rank, Reverse(index)))
        }));
        let (mut taken, mut missing) = (Vec::new(), wanted);
        while missing > 0
            && let Some((old_rank, Reverse(index))) = candidates.pop()
        {
            let node = &mut self.nodes[index];
            let Some((count, rank)) = offer(node, &limits, missing) else {
                continue;
            };
            // A node's score (`rank`) can only fall as workers are placed. If it has fallen since
            // the node was queued, queue the node again; otherwise the node is still the best.
            if rank < old_rank {
                candidates.push((rank, Reverse(index)));
                continue;
            }
            missing -= count;
            limits.entry(node.pool).and_modify(|limit| *limit -= count);
            for _ in 0..count {
                taken.extend(node.take_worker_slots(slots_per_worker));
            }
        }
        taken
    }
}

/// Computes `Pools::slow`: for each pool, intersects the slow jobs of its nodes with free slots.
fn slow_pools<'a>(cluster: &'a Cluster, nodes: &[PoolNode<'a>]) -> BTreeSet<(&'a JobId, usize)> {
    let mut common: BTreeMap<usize, Vec<&JobId>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| !node.free.is_empty()) {
        let entry = cluster.node(node.id).into_iter();
        let slow = entry.flat_map(|entry| cluster.recent_slow_jobs(entry));
        let jobs = Vec::from_iter(slow.map(|slow| &slow.job));
        common
            .entry(node.pool)
            .and_modify(|common| common.retain(|job| jobs.contains(job)))
            .or_insert(jobs);
    }
    common
        .into_iter()
        .flat_map(|(pool, jobs)| jobs.into_iter().map(move |job| (job, pool)))
        .collect()
}

/// Assigns an index to each distinct placement constraint. Jobs with the same index may use the
/// same nodes.
#[derive(Debug, Default)]
pub(super) struct Constraints<'a> {
    filters: Vec<NodeFilter<'a>>,
    indexes: BTreeMap<ConstraintKey<'a>, usize>,
    /// The result of the previous call of `intern`.
    last: Option<(ConstraintKey<'a>, usize)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ConstraintKey<'a> {
    kind: Option<HardwareKind<'a>>,
    is_confined: bool,
    excluded: Vec<&'a NodeId>,
    labels: &'a BTreeMap<String, String>,
    slots_per_worker: u32,
    message_bytes_per_slot: usize,
    /// See [`NodeFilter::keeps_nodes`].
    nodes_of: Option<&'a JobId>,
}

impl<'a> Constraints<'a> {
    /// Returns the index of the job's constraint, adding the constraint if it is new.
    pub(super) fn intern(&mut self, cluster: &'a Cluster, job: &'a Job) -> usize {
        let filter = NodeFilter::new(cluster, job);
        let excluded = Vec::from_iter(job.excluded_nodes.iter().map(|excluded| &excluded.node));
        let key = ConstraintKey {
            kind: filter.kind,
            is_confined: job.is_confined(),
            excluded,
            labels: &job.request.required_labels,
            slots_per_worker: job.spec.slots_per_worker(),
            message_bytes_per_slot: message_bytes_per_slot(job),
            nodes_of: filter.keeps_nodes.then_some(&job.id),
        };
        // Fast path: consecutive jobs usually have no constraints or, like the jobs of a sweep, the
        // same ones.
        if let Some((_, index)) = self.last.as_ref().filter(|(last, _)| *last == key) {
            return *index;
        }
        let index = *self.indexes.entry(key.clone()).or_insert_with(|| {
            self.filters.push(filter);
            self.filters.len() - 1
        });
        self.last = Some((key, index));
        index
    }
}
