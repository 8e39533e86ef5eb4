//! Nodes in pools: within one, all are of one kind, and every job may use all or none. Slots are
//! shared out by pool, so a plan costs little more for a thousand nodes than for one.
//!
//! A worker of several slots needs them on one node, so each node that it may use is its own pool.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{NodeId, SlotIndex};

use super::fit::{Fit, Kind, free_slots, kind};
use super::reserved::Reserved;
use crate::cluster::Cluster;
use crate::job::Job;

/// Numbers of workers by pool.
pub(super) type Counts = BTreeMap<usize, u32>;

/// The nodes that take workers.
#[derive(Debug)]
pub(super) struct Pools<'a> {
    /// Slots of each pool, free or not.
    pub(super) slots: Vec<u32>,
    /// By node id.
    nodes: Vec<PoolNode<'a>>,
    /// For each constraint, the pools that it allows, grouped by kind.
    allowed: Vec<Vec<Vec<usize>>>,
    /// For each constraint, the slots of a worker.
    widths: Vec<u32>,
}

#[derive(Debug)]
struct PoolNode<'a> {
    id: &'a NodeId,
    pool: usize,
    /// Without those that are reserved for lost workers; the lowest last.
    free: Vec<SlotIndex>,
}

/// Nodes that a job would rather use than others.
pub(super) struct Preference<'a> {
    pub(super) with_workers: BTreeSet<&'a NodeId>,
    /// The holders of each of its inputs.
    pub(super) with_inputs: Vec<&'a BTreeSet<NodeId>>,
}

impl<'a> Pools<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        constraints: &Constraints<'a>,
        reserved: &Reserved,
    ) -> Self {
        let fits = &constraints.fits;
        let widths = Vec::from_iter(fits.iter().map(|fit| fit.job.spec.slots_per_worker()));
        let mut pools: BTreeMap<(Kind<'a>, Vec<bool>, Option<&NodeId>), usize> = BTreeMap::new();
        let (mut slots, mut nodes) = (Vec::new(), Vec::new());
        for (id, node) in cluster.nodes().filter(|(_, node)| node.takes_workers()) {
            let allowed = Vec::from_iter(fits.iter().map(|fit| fit.allows(id, node)));
            let is_alone = allowed
                .iter()
                .zip(&widths)
                .any(|(is, width)| *is && *width > 1);
            let key = (kind(node), allowed, is_alone.then_some(id));
            let pool = *pools.entry(key).or_insert(slots.len());
            slots.resize(pools.len(), 0);
            slots[pool] += node.usable_slots();
            let mut free = free_slots(cluster, id, node);
            free.retain(|slot| !reserved.is_firm((id, *slot)));
            free.reverse();
            nodes.push(PoolNode { id, pool, free });
        }
        let allowed = (0..fits.len()).map(|constraint| {
            let mut kinds: BTreeMap<Kind<'a>, Vec<usize>> = BTreeMap::new();
            for ((kind, ..), pool) in pools
                .iter()
                .filter(|((_, allowed, _), _)| allowed[constraint])
            {
                kinds.entry(*kind).or_default().push(*pool);
            }
            kinds.into_values().collect()
        });
        let allowed = allowed.collect();
        Self {
            slots,
            nodes,
            allowed,
            widths,
        }
    }

    pub(super) fn constraints(&self) -> usize {
        self.allowed.len()
    }

    /// The pools that a constraint allows, grouped by kind. A job uses one of the groups.
    pub(super) fn allowed(&self, constraint: usize) -> &[Vec<usize>] {
        &self.allowed[constraint]
    }

    /// The most workers that a job with this constraint could have in an empty cluster.
    pub(super) fn capacity(&self, constraint: usize) -> u32 {
        let workers = |pool: &usize| self.slots[*pool] / self.widths[constraint];
        let kinds = self.allowed(constraint).iter();
        kinds
            .map(|pools| pools.iter().map(workers).sum())
            .max()
            .unwrap_or(0)
    }

    /// None for a node that takes no workers.
    pub(super) fn pool(&self, node: &NodeId) -> Option<usize> {
        let index = self.nodes.binary_search_by(|known| known.id.cmp(node));
        Some(self.nodes[index.ok()?].pool)
    }

    /// Slots of each pool that are free now.
    pub(super) fn free(&self) -> Vec<u32> {
        let mut free = vec![0; self.slots.len()];
        for node in &self.nodes {
            free[node.pool] += length(node.free.len());
        }
        free
    }

    /// Takes free slots for up to `wanted` workers of `width` each, and names one for each. Of each pool it takes at most its limit,
    /// on few nodes. Of those that have room for all it takes the fullest, which keeps whole nodes for large jobs.
    pub(super) fn take(
        &mut self,
        wanted: u32,
        width: u32,
        mut limits: Counts,
        preference: &Preference<'_>,
    ) -> Vec<(NodeId, SlotIndex)> {
        let mut taken = Vec::new();
        while length(taken.len()) < wanted {
            let missing = wanted - length(taken.len());
            let room = |node: &PoolNode<'_>| {
                (length(node.free.len()) / width).min(limits.get(&node.pool).copied().unwrap_or(0))
            };
            let candidates = self
                .nodes
                .iter_mut()
                .filter(|node| !node.free.is_empty() && room(node) > 0);
            let best = candidates.min_by_key(|node| {
                let inputs = preference.with_inputs.iter();
                let inputs = inputs.filter(|holders| holders.contains(node.id)).count();
                let has_workers = preference.with_workers.contains(node.id);
                (
                    Reverse((has_workers, room(node).min(missing), inputs)),
                    node.free.len(),
                )
            });
            let Some(node) = best else { break };
            let count = room(node).min(missing);
            limits.entry(node.pool).and_modify(|limit| *limit -= count);
            for _ in 0..count {
                taken.extend(node.free.pop().map(|slot| (node.id.clone(), slot)));
                node.free.drain(..width as usize - 1);
            }
        }
        taken
    }
}

/// Numbers the needs of jobs: those with the same constraint may use the same nodes.
#[derive(Debug, Default)]
pub(super) struct Constraints<'a> {
    fits: Vec<Fit<'a>>,
    known: BTreeMap<Needs<'a>, usize>,
    last: Option<(Needs<'a>, usize)>,
}

/// Kind, whether it is confined, excluded nodes, required labels, slots of a worker.
type Needs<'a> = (
    Option<Kind<'a>>,
    bool,
    Vec<&'a NodeId>,
    &'a BTreeMap<String, String>,
    u32,
);

impl<'a> Constraints<'a> {
    pub(super) fn number(&mut self, cluster: &'a Cluster, job: &'a Job) -> usize {
        let fit = Fit::new(cluster, job);
        let barred = Vec::from_iter(job.barred.iter().map(|barred| &barred.node));
        let needs = (
            fit.kind,
            job.is_confined(),
            barred,
            &job.request.required_labels,
            job.spec.slots_per_worker(),
        );
        // Most jobs have no special needs, and those of one sweep have the same.
        if let Some((_, number)) = self.last.as_ref().filter(|(last, _)| *last == needs) {
            return *number;
        }
        let number = *self.known.entry(needs.clone()).or_insert_with(|| {
            self.fits.push(fit);
            self.fits.len() - 1
        });
        self.last = Some((needs, number));
        number
    }
}

/// A number of slots or workers.
pub(super) fn length(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
