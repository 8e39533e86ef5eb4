//! Which nodes a job may use.

use std::collections::BTreeMap;

use convoy_common::ids::{NodeId, SlotIndex};
use convoy_common::scheduling::GPU_LABEL;

use super::reserved::NodeSlot;
use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::node::Node;

/// Set by an admin whose nodes compute on CPUs of several kinds.
const CPU_LABEL: &str = "cpu";

/// A kind of hardware, as far as labels show it. Workers still compare their numerics.
pub(super) type Kind<'a> = Option<&'a str>;

pub(super) fn kind(node: &Node) -> Kind<'_> {
    let labels = &node.offer.labels;
    labels
        .get(GPU_LABEL)
        .or_else(|| labels.get(CPU_LABEL))
        .map(String::as_str)
}

/// The conditions of one job on its nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fit<'a> {
    cluster: &'a Cluster,
    pub(super) job: &'a Job,
    /// That of its workers. None before it has any, and once too few slots of that kind are left
    /// to train on: it then tries others ([`crate::hardware`]).
    pub(super) kind: Option<Kind<'a>>,
}

impl<'a> Fit<'a> {
    pub(crate) fn new(cluster: &'a Cluster, job: &'a Job) -> Self {
        let any = Self {
            cluster,
            job,
            kind: None,
        };
        if job.phase == JobPhase::Waiting {
            return any;
        }
        let usable = job
            .workers
            .values()
            .filter(|worker| job.barred(&worker.node).is_none());
        let newest = usable.max_by_key(|worker| (worker.is_live(), worker.incarnation));
        let Some(node) = newest.and_then(|worker| cluster.node(&worker.node)) else {
            return any;
        };
        let own = Self {
            kind: Some(kind(node)),
            ..any
        };
        let least = job.least_members();
        match (node.takes_workers() && own.capacity_of(node) >= least) || own.has_capacity(least) {
            true => own,
            false => any,
        }
    }

    /// Whether the job may use the node once that takes workers.
    pub(crate) fn allows(&self, id: &NodeId, node: &Node) -> bool {
        let job = self.job;
        job.barred(id).is_none()
            && node.offer.slots >= job.spec.slots_per_worker()
            && job.may_run_on(node)
            && job.request.matches(&node.offer.labels)
            && self.kind.is_none_or(|own| own == kind(node))
    }

    /// Whether a worker of the job may be placed on the node now.
    pub(super) fn accepts(&self, id: &NodeId) -> bool {
        let node = self.cluster.node(id);
        node.is_some_and(|node| node.takes_workers() && self.allows(id, node))
    }

    /// The nodes on which a worker of the job may be placed now.
    pub(super) fn nodes(self) -> impl Iterator<Item = (&'a NodeId, &'a Node)> {
        let nodes = self.cluster.nodes();
        nodes.filter(move |(id, node)| node.takes_workers() && self.allows(id, node))
    }

    /// Whether those are of several kinds.
    pub(super) fn spans_kinds(self) -> bool {
        let mut kinds = self.nodes().map(|(_, node)| kind(node));
        kinds
            .next()
            .is_some_and(|first| kinds.any(|other| other != first))
    }

    /// The workers of the job that a node has slots for, free or not.
    pub(super) fn capacity_of(self, node: &Node) -> u32 {
        node.usable_slots() / self.job.spec.slots_per_worker()
    }

    /// On those nodes, one slot for each worker that fits into the free ones that are `open` to it.
    pub(super) fn openings(self, open: impl Fn(NodeSlot<'_>) -> bool) -> Vec<NodeSlot<'a>> {
        let (mut openings, width) = (Vec::new(), self.job.spec.slots_per_worker() as usize);
        for (id, node) in self.nodes() {
            let mut free = free_slots(self.cluster, id, node);
            free.retain(|slot| open((id, *slot)));
            openings.extend(free.chunks_exact(width).map(|slots| (id, slots[0])));
        }
        openings
    }

    /// Whether those of one kind have slots for this many workers, free or not.
    pub(super) fn has_capacity(self, wanted: u32) -> bool {
        let mut slots: BTreeMap<Kind<'_>, u32> = BTreeMap::new();
        self.nodes().any(|(_, node)| {
            let slots = slots.entry(kind(node)).or_default();
            *slots += self.capacity_of(node);
            *slots >= wanted
        })
    }
}

/// Whether the job could start without these nodes, once the others are free.
#[must_use]
pub fn fits_without(cluster: &Cluster, job: &Job, excluded: &[NodeId]) -> bool {
    let fit = Fit::new(cluster, job);
    let others = fit.nodes().filter(|(id, _)| !excluded.contains(id));
    others.map(|(_, node)| fit.capacity_of(node)).sum::<u32>() >= job.worker_range().min_workers()
}

pub(crate) fn free_slots(cluster: &Cluster, id: &NodeId, node: &Node) -> Vec<SlotIndex> {
    let taken: Vec<SlotIndex> = cluster.holders_on(id).map(|(slot, _)| slot).collect();
    let slots = (0..node.offer.slots).map(SlotIndex);
    // Which of them can't be used is the agent's affair: it gives a worker whatever device is left.
    let left = node.usable_slots().saturating_sub(cluster.slots_held(id)) as usize;
    let free = slots.filter(|slot| taken.binary_search(slot).is_err());
    free.take(left).collect()
}
