//! Decides which nodes a job may be placed on, by labels, exclusions, size and hardware kind.

use std::collections::BTreeMap;

use convoy_common::ids::{NodeId, SlotIndex};
use convoy_common::limits::{MAX_AGENT_MESSAGE_BYTES, MAX_ASSIGNMENT_BYTES, MAX_SLOTS};
use convoy_common::scheduling::{CPU_LABEL, GPU_LABEL};

use super::reserved::NodeSlot;
use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::moved_commands::{home_nodes, will_nodes_return};
use crate::node::{Node, WithheldSlots};

/// A node's GPU or CPU label. It is only a first filter: workers still check that they compute
/// identical results.
pub(super) type HardwareKind<'a> = Option<&'a str>;

pub(super) fn kind(node: &Node) -> HardwareKind<'_> {
    let labels = &node.offer.labels;
    labels
        .get(GPU_LABEL)
        .or_else(|| labels.get(CPU_LABEL))
        .map(String::as_str)
}

/// The bytes that each slot of the job takes in the message that lists a node's workers. They are
/// rounded up, so that all ordinary specs have the same value and share a placement constraint.
pub(super) fn message_bytes_per_slot(job: &Job) -> usize {
    let per_worker = job.spec.json().len() + MAX_ASSIGNMENT_BYTES;
    let per_slot = per_worker.div_ceil(job.spec.slots_per_worker() as usize);
    let fits_everywhere = MAX_AGENT_MESSAGE_BYTES / MAX_SLOTS as usize;
    per_slot.max(fits_everywhere).next_power_of_two()
}

/// Whether the job's spec is small enough for the node. Each slot has an equal part of the message,
/// so that large specs never keep other jobs off a node.
pub(super) fn fits_in_message(job: &Job, node: &Node) -> bool {
    message_bytes_per_slot(job) * node.offer.slots as usize <= MAX_AGENT_MESSAGE_BYTES
}

/// One job's placement constraints.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeFilter<'a> {
    cluster: &'a Cluster,
    pub(super) job: &'a Job,
    /// The kind that the job's workers run on. `None` (any kind) before it has workers, or if too
    /// few slots of that kind remain to train; see [`crate::hardware`].
    pub(super) kind: Option<HardwareKind<'a>>,
    /// Whether the job runs an arbitrary command that has left files on its nodes, and so must wait
    /// for those same nodes.
    pub(super) keeps_nodes: bool,
}

impl<'a> NodeFilter<'a> {
    pub(crate) fn new(cluster: &'a Cluster, job: &'a Job) -> Self {
        let any_kind = Self {
            cluster,
            job,
            kind: None,
            keeps_nodes: false,
        };
        if job.phase == JobPhase::Waiting {
            return any_kind.on_previous_nodes().unwrap_or(any_kind);
        }
        let usable = job
            .workers
            .values()
            .filter(|worker| job.exclusion(&worker.node).is_none());
        // The job's kind is that of its newest worker's node, preferring live workers.
        let newest = usable.max_by_key(|worker| (worker.is_live(), worker.incarnation));
        let Some(node) = newest.and_then(|worker| cluster.node(&worker.node)) else {
            return any_kind;
        };
        let own_kind = Self {
            kind: Some(kind(node)),
            ..any_kind
        };
        let min_workers = job.min_members();
        // Checking this one node first usually avoids a scan of all nodes.
        let node_suffices = node.accepts_workers() && own_kind.capacity_of(node) >= min_workers;
        match node_suffices || own_kind.has_capacity(min_workers) {
            true => own_kind,
            false => any_kind,
        }
    }

    /// A filter for the nodes that the job last ran on. `None` unless the job is a command that has
    /// run, and must wait for those nodes.
    fn on_previous_nodes(self) -> Option<Self> {
        let job = self.job;
        // A pid of 0 means that the worker's process is not known to have started.
        let has_run = || {
            !job.runs.past_workers.is_empty()
                || job.workers.values().any(|worker| worker.pid() != 0)
        };
        if !job.is_command() || !has_run() {
            return None;
        }
        let filter = Self {
            keeps_nodes: true,
            ..self
        };
        (will_nodes_return(self.cluster, job) && !job.may_change_nodes()).then_some(filter)
    }

    /// Whether the node meets the job's constraints, whether or not it accepts workers now.
    pub(crate) fn allows(&self, id: &NodeId, node: &Node) -> bool {
        let job = self.job;
        job.exclusion(id).is_none()
            && node.offer.slots >= job.spec.slots_per_worker()
            && fits_in_message(job, node)
            && job.may_run_on(node)
            && (!self.keeps_nodes || home_nodes(job).any(|home| home == id))
            && job.request.matches(&node.offer.labels)
            && self.kind.is_none_or(|own_kind| own_kind == kind(node))
    }

    /// Whether a worker of the job may be placed on the node now.
    pub(super) fn accepts(&self, id: &NodeId) -> bool {
        let node = self.cluster.node(id);
        node.is_some_and(|node| node.accepts_workers() && self.allows(id, node))
    }

    /// The nodes on which a worker of the job may be placed now.
    pub(super) fn nodes(self) -> impl Iterator<Item = (&'a NodeId, &'a Node)> {
        let nodes = self.cluster.nodes();
        nodes.filter(move |(id, node)| node.accepts_workers() && self.allows(id, node))
    }

    /// Whether the eligible nodes are of several kinds.
    pub(super) fn spans_kinds(self) -> bool {
        let mut kinds = self.nodes().map(|(_, node)| kind(node));
        kinds
            .next()
            .is_some_and(|first| kinds.any(|other| other != first))
    }

    /// How many of the job's workers would fit on the node if it were empty.
    pub(super) fn capacity_of(self, node: &Node) -> u32 {
        node.usable_slots() / self.job.spec.slots_per_worker()
    }

    /// One slot for each worker that fits into the free slots of eligible nodes, counting only
    /// slots for which `is_available` holds.
    pub(super) fn available_slots(
        self,
        is_available: impl Fn(NodeSlot<'_>) -> bool,
    ) -> Vec<NodeSlot<'a>> {
        let (mut available_slots, slots_per_worker) =
            (Vec::new(), self.job.spec.slots_per_worker() as usize);
        for (id, node) in self.nodes() {
            let mut free = free_slots(self.cluster, id, node);
            free.retain(|slot| is_available((id, *slot)));
            available_slots.extend(
                free.chunks_exact(slots_per_worker)
                    .map(|slots| (id, slots[0])),
            );
        }
        available_slots
    }

    /// Whether eligible nodes of a single kind could hold this many workers if they were empty.
    pub(super) fn has_capacity(self, wanted: u32) -> bool {
        let mut slots: BTreeMap<HardwareKind<'_>, u32> = BTreeMap::new();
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
    let filter = NodeFilter::new(cluster, job);
    let others = filter.nodes().filter(|(id, _)| !excluded.contains(id));
    others
        .map(|(_, node)| filter.capacity_of(node))
        .sum::<u32>()
        >= job.worker_range().min_workers()
}

/// A node that withholds slots, if the job would fit with all slots that nodes withhold.
pub(crate) fn awaited_withheld_slots<'a>(
    cluster: &'a Cluster,
    job: &'a Job,
) -> Option<(&'a NodeId, &'a WithheldSlots)> {
    let filter = NodeFilter::new(cluster, job);
    let is_eligible = |id: &NodeId, node: &Node| node.is_in_service() && filter.allows(id, node);
    let nodes = Vec::from_iter(cluster.nodes().filter(|(id, node)| is_eligible(id, node)));
    let workers = nodes
        .iter()
        .map(|(_, node)| node.offer.slots / job.spec.slots_per_worker());
    if workers.sum::<u32>() < job.worker_range().min_workers() {
        return None;
    }
    nodes
        .into_iter()
        .find_map(|(id, node)| Some((id, node.offer.withheld.as_ref()?)))
}

pub(crate) fn free_slots(cluster: &Cluster, id: &NodeId, node: &Node) -> Vec<SlotIndex> {
    let taken: Vec<SlotIndex> = cluster.holders_on(id).map(|(slot, _)| slot).collect();
    let slots = (0..node.offer.slots).map(SlotIndex);
    // The node reports only how many of its slots are unusable, not which, because the agent gives
    // a worker whichever device is usable.
    let free_count = node.usable_slots().saturating_sub(cluster.slots_held(id)) as usize;
    // `holders_on` yields the slots in ascending order, so `taken` is sorted.
    let free = slots.filter(|slot| taken.binary_search(slot).is_err());
    free.take(free_count).collect()
}
