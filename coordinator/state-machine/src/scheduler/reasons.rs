//! Why a job waits for slots, in words.

use std::fmt;

use convoy_common::ids::{JobId, NodeId};

use super::Plan;
use super::fit::Fit;
use super::pools::length;
use super::replacements::free_for;
use crate::cluster::Cluster;
use crate::job::Job;
use crate::node::Node;
use crate::text::count;

/// Jobs that a reason names.
const MOST_NAMED: usize = 3;

/// Why a job has no slots yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Nobody offers any.
    NoNodes {
        /// Workers it wants.
        wanted: u32,
    },
    /// All that are there drain.
    Draining {
        /// Workers it wants.
        wanted: u32,
        /// One of the nodes.
        node: NodeId,
        /// Why that one does.
        reason: String,
    },
    /// The job does without all that are there.
    Barred {
        /// Workers it wants.
        wanted: u32,
    },
    /// None of those that are there can start a worker.
    Withheld {
        /// Workers it wants.
        wanted: u32,
        /// One of the nodes.
        node: NodeId,
        /// Why that one can't.
        reason: String,
    },
    /// Too few are free.
    TooFewSlots {
        /// Workers it wants.
        wanted: u32,
        /// Free slots of all nodes, but for those that are kept.
        free: u32,
        /// All slots of these nodes.
        slots: u32,
        /// Nodes that take workers.
        nodes: u32,
        /// Free slots that are kept for lost workers of others.
        kept: u32,
        /// Whose workers these are; at most [`MOST_NAMED`].
        kept_for: Vec<JobId>,
    },
    /// No node has the labels that it requires.
    Unlabelled {
        /// As they were asked for.
        labels: String,
    },
    /// Enough are free, but not of one kind of hardware.
    MixedHardware {
        /// Workers it wants.
        wanted: u32,
    },
    /// Its workers take several slots each, and too few nodes have so many free.
    Scattered {
        /// Workers that find none.
        workers: u32,
        /// Slots of each.
        width: u32,
        /// Slots of the largest node, free or not.
        largest: u32,
    },
    /// Enough are free, but other jobs get them.
    Promised,
    /// A job with the same needs is served first.
    Behind {
        /// The first of them.
        first: JobId,
        /// Whether that was submitted earlier, and has no higher priority.
        is_older: bool,
    },
}

impl fmt::Display for WaitReason {
    #[expect(clippy::too_many_lines, reason = "one arm for each reason")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNodes { wanted } => write!(
                f,
                "waits for {}: {wanted} wanted, no node is connected",
                count(*wanted, "worker slot")
            ),
            Self::Draining {
                wanted,
                node,
                reason,
            } => write!(
                f,
                "waits for {}: {wanted} wanted, no node takes workers; node {node} drains: {reason}",
                count(*wanted, "worker slot")
            ),
            Self::Barred { wanted } => write!(
                f,
                "waits for {}: {wanted} wanted, no node is connected that the job may use",
                count(*wanted, "worker slot")
            ),
            Self::Withheld {
                wanted,
                node,
                reason,
            } => write!(
                f,
                "waits for {}: {wanted} wanted, no node can start workers; node {node}: {reason}",
                count(*wanted, "worker slot")
            ),
            Self::TooFewSlots {
                wanted,
                free,
                slots,
                nodes,
                kept,
                kept_for,
            } => {
                let missing = wanted.saturating_sub(*free);
                let s = if missing == 1 { "" } else { "s" };
                let (nodes, slots) = (count(*nodes, "node"), count(*slots, "slot"));
                write!(
                    f,
                    "waits for {missing} more worker slot{s}: {wanted} wanted, {free} free on {nodes} with {slots}"
                )?;
                if *kept > 0 {
                    let jobs: Vec<&str> = kept_for.iter().map(JobId::as_str).collect();
                    write!(f, ", {kept} kept for lost workers of {}", jobs.join(", "))?;
                }
                Ok(())
            }
            Self::Unlabelled { labels } => write!(
                f,
                "waits for a node with the labels {labels} (see `convoy nodes`)"
            ),
            Self::MixedHardware { wanted } => write!(
                f,
                "waits for {} on one kind of hardware",
                count(*wanted, "worker slot")
            ),
            Self::Scattered {
                workers,
                width,
                largest,
            } => write!(
                f,
                "waits for slots for {}: each takes {width} free slots of one node (training.gpus_per_worker), and the largest node has {largest} in all",
                count(*workers, "worker")
            ),
            Self::Promised => {
                f.write_str("waits for slots: the free ones go to jobs that come before it")
            }
            Self::Behind { first, is_older } => {
                let why = if *is_older {
                    "was submitted earlier"
                } else {
                    "comes first by quota, priority, fair share or length"
                };
                write!(f, "waits behind job {first}, which {why}")
            }
        }
    }
}

impl Plan {
    /// Why a queued job has no slots; none while it is being given some.
    #[must_use]
    pub fn wait_reason(&self, cluster: &Cluster, job: &Job) -> Option<WaitReason> {
        if self
            .commands
            .iter()
            .any(|command| command.job() == Some(&job.id))
        {
            return None;
        }
        let plan = self.job(job);
        let head = plan
            .filter(|plan| plan.position.is_some())
            .and_then(|plan| self.heads[plan.constraint].as_ref());
        if let Some(first) = head.filter(|first| **first != job.id) {
            return Some(WaitReason::Behind {
                first: first.clone(),
                is_older: cluster.job(first).is_some_and(|first| {
                    first.number < job.number && first.request.priority <= job.request.priority
                }),
            });
        }
        let (fit, wanted) = (Fit::new(cluster, job), job.worker_range().min_workers());
        match length(fit.openings(|place| !self.reserved.is_firm(place)).len()) {
            free if free < wanted => Some(self.too_few(cluster, job, wanted, free)),
            _ if fit.nodes().any(|(_, node)| fit.capacity_of(node) < wanted)
                && fit.spans_kinds() =>
            {
                Some(WaitReason::MixedHardware { wanted })
            }
            _ => plan.map(|_| WaitReason::Promised),
        }
    }

    /// Why `wanted` lost workers of a running job find no slot now; none while one is free for
    /// them.
    #[must_use]
    pub fn shortage(&self, cluster: &Cluster, job: &Job, wanted: u32) -> Option<WaitReason> {
        let free = length(free_for(cluster, job, &self.reserved).len());
        (free == 0 || self.reserved.is_short(job)).then(|| self.too_few(cluster, job, wanted, free))
    }

    fn too_few(&self, cluster: &Cluster, job: &Job, wanted: u32, free: u32) -> WaitReason {
        let (open, width) = (
            Vec::from_iter(Fit::new(cluster, job).nodes()),
            job.spec.slots_per_worker(),
        );
        let unoffered = open.is_empty().then(|| nobody_offers(cluster, job, wanted));
        // `Barred` is also what remains where all nodes are too small.
        if width > 1 && matches!(unoffered, None | Some(WaitReason::Barred { .. })) {
            let workers = wanted.saturating_sub(free).max(1);
            let sizes = cluster.nodes().map(|(_, node)| node.offer.slots);
            let largest = sizes.max().unwrap_or(0);
            return WaitReason::Scattered {
                workers,
                width,
                largest,
            };
        }
        if let Some(reason) = unoffered {
            return reason;
        }
        let (mut kept, mut kept_for) = (0, Vec::new());
        for owner in open
            .iter()
            .flat_map(|(id, _)| self.reserved.on(id))
            .filter(|owner| **owner != job.id)
        {
            kept += 1;
            if kept_for.len() < MOST_NAMED && !kept_for.contains(owner) {
                kept_for.push(owner.clone());
            }
        }
        WaitReason::TooFewSlots {
            wanted,
            free,
            slots: open.iter().map(|(_, node)| node.usable_slots()).sum(),
            nodes: length(open.len()),
            kept,
            kept_for,
        }
    }
}

fn nobody_offers(cluster: &Cluster, job: &Job, wanted: u32) -> WaitReason {
    let alive = || cluster.nodes().filter(|(_, node)| node.is_alive());
    let fit = Fit::new(cluster, job);
    let usable = || alive().filter(|(id, node)| fit.allows(id, node));
    if let Some((node, reason)) = usable().find_map(|(id, node)| Some((id, node.drains()?))) {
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
    match alive().next() {
        None => WaitReason::NoNodes { wanted },
        Some(_) if !alive().any(|(_, node)| job.request.matches(&node.offer.labels)) => {
            WaitReason::Unlabelled {
                labels: job.request.labels_text(),
            }
        }
        Some(_) => WaitReason::Barred { wanted },
    }
}
