//! Explains to users why a job is waiting for slots.

use std::collections::BTreeSet;
use std::fmt;

use convoy_common::ids::{JobId, NodeId};
use convoy_common::scheduling::UV_LABEL;
use convoy_common::units::{short_list, size};

use super::Plan;
use super::fit::{NodeFilter, fits_in_message};
use super::replacements::replacement_slots;
use crate::cluster::Cluster;
use crate::job::Job;
use crate::moved_commands::home_nodes;
use crate::node::Node;
use crate::text::{pluralize, saturating_u32};

/// The maximum number of jobs listed in one message.
const MAX_NAMED_JOBS: usize = 3;

/// Why a job has no slots yet. `wanted` is the number of workers that it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// No node is connected.
    NoNodes { wanted: u32 },
    /// All eligible nodes are draining.
    Draining {
        wanted: u32,
        /// One of the nodes.
        node: NodeId,
        reason: String,
    },
    /// The job may use none of the connected nodes.
    Excluded { wanted: u32 },
    /// No eligible node can start a worker.
    Withheld {
        wanted: u32,
        /// One of the nodes.
        node: NodeId,
        reason: String,
    },
    /// Too few slots are free.
    TooFewSlots {
        wanted: u32,
        /// Free slots on eligible nodes, excluding reserved ones.
        free: u32,
        /// All slots of these nodes.
        slots: u32,
        /// The number of eligible nodes that accept workers.
        nodes: u32,
        /// Free slots reserved for lost workers of other jobs.
        reserved: u32,
        /// Those jobs; at most [`MAX_NAMED_JOBS`].
        reserved_for: Vec<JobId>,
    },
    /// No node has the required labels.
    MissingLabels { labels: String },
    /// The job brings its packages, and no node can install packages.
    NoUv,
    /// No node's agent can be sent a spec of this size for each of its slots.
    SpecTooLarge { bytes: u64 },
    /// Enough slots are free, but not on one kind of hardware.
    MixedHardware { wanted: u32 },
    /// Each worker needs several slots on one node, and too few nodes have enough free.
    Fragmented {
        /// The number of workers that don't fit.
        workers: u32,
        slots_per_worker: u32,
        /// Slots of the largest node, free or not.
        largest: u32,
    },
    /// Enough slots are free, but other jobs get them.
    GrantedToOthers,
    /// A command waits for the nodes that have its files.
    PreviousNodes { nodes: String },
    /// The job's `slots` and those of its owner's other jobs would exceed the owner's `cap`.
    SlotCap { slots: u32, cap: u32 },
    /// The owner's jobs, of which some are paused or preempted, store more than their share.
    StoredBytes,
    /// A job with the same placement constraint is ahead in the queue.
    Behind {
        /// The first such job.
        first: JobId,
        /// Whether `first` was submitted earlier and has no higher priority.
        is_older: bool,
    },
}

/// The headline, without advice; see [`WaitReason::diagnostic`].
impl fmt::Display for WaitReason {
    #[expect(clippy::too_many_lines, reason = "one arm for each reason")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNodes { wanted } => write!(
                f,
                "waiting for {}: no node is connected",
                pluralize(*wanted, "worker slot")
            ),
            Self::Draining {
                wanted,
                node,
                reason,
            } => write!(
                f,
                "waiting for {}: no node accepts workers; node {node} is draining: {reason}",
                pluralize(*wanted, "worker slot")
            ),
            Self::Excluded { wanted } => write!(
                f,
                "waiting for {}: the job can't use any of the connected nodes",
                pluralize(*wanted, "worker slot")
            ),
            Self::Withheld {
                wanted,
                node,
                reason,
            } => write!(
                f,
                "waiting for {}: no node can start workers; node {node}: {reason}",
                pluralize(*wanted, "worker slot")
            ),
            Self::TooFewSlots {
                wanted,
                free,
                slots,
                nodes,
                reserved,
                reserved_for,
            } => {
                let missing = wanted.saturating_sub(*free);
                let s = if missing == 1 { "" } else { "s" };
                let (nodes, slots) = (pluralize(*nodes, "node"), pluralize(*slots, "slot"));
                write!(
                    f,
                    "waiting for {missing} more worker slot{s}: {wanted} needed, {free} free on {nodes} with {slots}"
                )?;
                if *reserved > 0 {
                    let jobs: Vec<&str> = reserved_for.iter().map(JobId::as_str).collect();
                    write!(
                        f,
                        ", {reserved} reserved to replace lost workers of {}",
                        jobs.join(", ")
                    )?;
                }
                Ok(())
            }
            Self::MissingLabels { labels } => write!(
                f,
                "waiting for a node with the labels {labels} (see `convoy nodes`)"
            ),
            Self::NoUv => {
                f.write_str("waiting for a node with uv, which installs the job's packages")
            }
            Self::SpecTooLarge { bytes } => write!(
                f,
                "waiting for a node that accepts a spec of {}",
                size(*bytes)
            ),
            Self::MixedHardware { wanted } => write!(
                f,
                "waiting for {} on one kind of hardware",
                pluralize(*wanted, "worker slot")
            ),
            Self::Fragmented {
                workers,
                slots_per_worker,
                largest,
            } => {
                write!(
                    f,
                    "waiting for slots for {}: each needs {slots_per_worker} free slots on one node",
                    pluralize(*workers, "worker")
                )?;
                if largest < slots_per_worker {
                    write!(f, ", and the largest node has only {largest}")?;
                }
                Ok(())
            }
            Self::SlotCap { slots, cap } => write!(
                f,
                "waiting for {}: this job's owner may use at most {cap} across all jobs (see \
                 `convoy limit ls`)",
                pluralize(*slots, "slot")
            ),
            Self::PreviousNodes { nodes } => {
                write!(f, "waiting for slots on {nodes}, where the job's files are")
            }
            Self::StoredBytes => f.write_str(
                "waiting because the unfinished jobs of its owner take too much of the \
                 coordinators' storage",
            ),
            Self::GrantedToOthers => {
                f.write_str("waiting for slots: jobs ahead in the queue get the free ones")
            }
            Self::Behind { first, is_older } => {
                let explanation = if *is_older {
                    "was submitted earlier"
                } else {
                    "comes first by quota, priority, fair share or expected run time"
                };
                write!(f, "waiting behind job {first}, which {explanation}")
            }
        }
    }
}

impl Plan {
    /// Why a queued job has no slots. Returns `None` while the job is being given slots.
    #[must_use]
    pub fn wait_reason(&self, cluster: &Cluster, job: &Job) -> Option<WaitReason> {
        if self.has_command_for(job) {
            return None;
        }
        if self.held_back.contains(job) {
            return Some(WaitReason::StoredBytes);
        }
        let plan = self.job(job);
        if let Some(cap) = plan.and_then(|plan| plan.reached_cap) {
            let slots = job.worker_range().min_workers() * job.spec.slots_per_worker();
            return Some(WaitReason::SlotCap { slots, cap });
        }
        let head = plan
            .filter(|plan| plan.position.is_some())
            .and_then(|plan| self.queue_heads[plan.constraint].as_ref());
        if let Some(first) = head.filter(|first| **first != job.id) {
            return Some(WaitReason::Behind {
                first: first.clone(),
                is_older: cluster.job(first).is_some_and(|first| {
                    first.number < job.number && first.request.priority <= job.request.priority
                }),
            });
        }
        let (filter, wanted) = (
            NodeFilter::new(cluster, job),
            job.worker_range().min_workers(),
        );
        let available = filter.available_slots(|node_slot| !self.reserved.is_firm(node_slot));
        let free = saturating_u32(available.len());
        if free < wanted && filter.keeps_nodes {
            let nodes = short_list(BTreeSet::from_iter(home_nodes(job)));
            return Some(WaitReason::PreviousNodes { nodes });
        }
        if free < wanted {
            return Some(self.shortage_reason(cluster, job, wanted, free));
        }
        // Enough slots are free. Either they are spread over several hardware kinds, or other jobs
        // get them.
        let may_need_several_nodes = filter
            .nodes()
            .any(|(_, node)| filter.capacity_of(node) < wanted);
        if may_need_several_nodes && filter.spans_kinds() {
            return Some(WaitReason::MixedHardware { wanted });
        }
        plan.map(|_| WaitReason::GrantedToOthers)
    }

    /// Why `wanted` lost workers of a running job can't be given a slot now. Returns `None` if a
    /// slot is free for them.
    #[must_use]
    pub fn shortage(&self, cluster: &Cluster, job: &Job, wanted: u32) -> Option<WaitReason> {
        let free = saturating_u32(replacement_slots(cluster, job, &self.reserved).len());
        (free == 0 || self.reserved.is_starved(job))
            .then(|| self.shortage_reason(cluster, job, wanted, free))
    }

    /// Explains why only `free` of the `wanted` workers fit.
    fn shortage_reason(&self, cluster: &Cluster, job: &Job, wanted: u32, free: u32) -> WaitReason {
        let (eligible, slots_per_worker) = (
            Vec::from_iter(NodeFilter::new(cluster, job).nodes()),
            job.spec.slots_per_worker(),
        );
        let no_nodes = eligible
            .is_empty()
            .then(|| no_nodes_reason(cluster, job, wanted));
        // If workers take several slots, the likely cause is that no node has enough. That includes
        // `Excluded`, which `no_nodes_reason` also returns if all nodes are too small.
        if slots_per_worker > 1 && matches!(no_nodes, None | Some(WaitReason::Excluded { .. })) {
            let workers = wanted.saturating_sub(free).max(1);
            let sizes = cluster.nodes().map(|(_, node)| node.offer.slots);
            let largest = sizes.max().unwrap_or(0);
            return WaitReason::Fragmented {
                workers,
                slots_per_worker,
                largest,
            };
        }
        if let Some(reason) = no_nodes {
            return reason;
        }
        let (mut reserved, mut reserved_for) = (0, Vec::new());
        for owner in eligible
            .iter()
            .flat_map(|(id, _)| self.reserved.firm_on(id))
            .filter(|owner| **owner != job.id)
        {
            reserved += 1;
            if reserved_for.len() < MAX_NAMED_JOBS && !reserved_for.contains(owner) {
                reserved_for.push(owner.clone());
            }
        }
        WaitReason::TooFewSlots {
            wanted,
            free,
            slots: eligible.iter().map(|(_, node)| node.usable_slots()).sum(),
            nodes: saturating_u32(eligible.len()),
            reserved,
            reserved_for,
        }
    }
}

/// Explains why no node can take the job's workers.
fn no_nodes_reason(cluster: &Cluster, job: &Job, wanted: u32) -> WaitReason {
    let alive = || cluster.nodes().filter(|(_, node)| node.is_alive());
    let filter = NodeFilter::new(cluster, job);
    let usable = || alive().filter(|(id, node)| filter.allows(id, node));
    if let Some((node, reason)) = usable().find_map(|(id, node)| Some((id, node.drain_reason()?))) {
        return WaitReason::Draining {
            wanted,
            node: node.clone(),
            reason: reason.to_owned(),
        };
    }
    let withheld = |(id, node): (_, &'_ Node)| Some((id, node.offer.withheld.clone()?));
    if let Some((node, withheld)) = usable().find_map(withheld) {
        let node: &NodeId = node;
        return WaitReason::Withheld {
            wanted,
            node: node.clone(),
            reason: withheld.reason,
        };
    }
    let (label, value) = UV_LABEL;
    let lacks_uv = |(_, node): (_, &Node)| {
        let own = node.offer.labels.get(label);
        own.is_some_and(|own| own != value)
    };
    let labelled = || alive().filter(|(_, node)| job.request.matches(&node.offer.labels));
    match alive().next() {
        None => WaitReason::NoNodes { wanted },
        Some(_) if job.request.requires_uv() && alive().all(lacks_uv) => WaitReason::NoUv,
        Some(_) if labelled().next().is_none() => WaitReason::MissingLabels {
            labels: job.request.labels_text(),
        },
        Some(_) if !labelled().any(|(_, node)| fits_in_message(job, node)) => {
            WaitReason::SpecTooLarge {
                bytes: job.spec.json().len() as u64,
            }
        }
        Some(_) => WaitReason::Excluded { wanted },
    }
}
