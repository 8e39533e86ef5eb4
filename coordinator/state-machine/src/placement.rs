//! Which job gets which slots: a pure function of the state, that returns slots or the reason to wait.
//!
//! Workers that are gone come back before any waiting job gets its slots ([`kept`]).

mod homes;
mod kept;

use std::collections::BTreeSet;
use std::fmt;

use convoy_common::ids::{JobId, NodeId, SlotIndex, WorkerId};

use crate::cluster::Cluster;
use crate::crew::names;
use crate::job::{AssignedWorker, Job, JobPhase};
use crate::node::Node;

use homes::homes;
use kept::Kept;

pub use homes::{homecomer, is_out_of_reach, missing_homes};

/// Jobs that a reason names.
const MOST_NAMED: usize = 3;

/// What to do with a waiting job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Give it these slots, one per worker.
    Place(Vec<(NodeId, SlotIndex)>),
    /// Let it wait.
    Wait(WaitReason),
}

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
    /// An older job is served first.
    Behind {
        /// The oldest waiting job.
        first: JobId,
    },
}

impl fmt::Display for WaitReason {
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
            Self::Behind { first } => {
                write!(f, "waits behind job {first}, which was submitted earlier")
            }
        }
    }
}

/// "1 node", "2 nodes".
pub(crate) fn count(number: u32, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The waiting job that is served next: the oldest. Younger ones wait behind it, also those that would fit: a large job
/// would starve otherwise.
#[must_use]
pub fn next_waiting(cluster: &Cluster) -> Option<&Job> {
    let mut oldest_first = cluster.open_jobs();
    oldest_first.find(|job| job.phase == JobPhase::Waiting && job.paused.is_none())
}

/// Decides about a waiting job: nodes with most free slots first, so that a job spreads over few nodes.
#[must_use]
pub fn decide(cluster: &Cluster, job: &Job) -> Decision {
    if let Some(first) = next_waiting(cluster).filter(|first| first.number < job.number) {
        return Decision::Wait(WaitReason::Behind {
            first: first.id.clone(),
        });
    }
    let open: Vec<(&NodeId, &Node)> = open(cluster, job).collect();
    let wanted = job.wanted;
    if open.is_empty() {
        return Decision::Wait(nobody_offers(cluster, job, wanted));
    }
    let kept = Kept::of(cluster);
    let mut roomiest: Vec<(&NodeId, Vec<SlotIndex>)> = open
        .iter()
        .map(|(id, node)| (*id, unkept_slots(cluster, &kept, id, node)))
        .collect();
    roomiest.sort_by_key(|(_, slots)| std::cmp::Reverse(slots.len()));
    let offered = roomiest
        .into_iter()
        .flat_map(|(node, slots)| slots.into_iter().map(move |slot| (node.clone(), slot)));
    let chosen: Vec<_> = offered.take(wanted as usize).collect();
    if chosen.len() < wanted as usize {
        return Decision::Wait(too_few(wanted, chosen.len(), &open, &kept));
    }
    Decision::Place(chosen)
}

fn too_few(wanted: u32, free: usize, open: &[(&NodeId, &Node)], kept: &Kept<'_>) -> WaitReason {
    let mut kept_for: Vec<JobId> = Vec::new();
    let mut places = 0;
    for owner in open.iter().flat_map(|(id, _)| kept.on(id)) {
        places += 1;
        if kept_for.len() < MOST_NAMED && !kept_for.contains(owner) {
            kept_for.push(owner.clone());
        }
    }
    WaitReason::TooFewSlots {
        wanted,
        free: u32::try_from(free).unwrap_or(u32::MAX),
        slots: open.iter().map(|(_, node)| node.usable_slots()).sum(),
        nodes: u32::try_from(open.len()).unwrap_or(u32::MAX),
        kept: places,
        kept_for,
    }
}

/// Nodes that take workers, and that the job does not do without.
fn open<'a>(cluster: &'a Cluster, job: &'a Job) -> impl Iterator<Item = (&'a NodeId, &'a Node)> {
    let open = cluster.nodes().filter(|(_, node)| node.takes_workers());
    open.filter(|(id, node)| job.barred(id).is_none() && job.may_run_on(node))
}

fn nobody_offers(cluster: &Cluster, job: &Job, wanted: u32) -> WaitReason {
    let alive = || cluster.nodes().filter(|(_, node)| node.is_alive());
    let usable = || alive().filter(|(id, node)| job.barred(id).is_none() && job.may_run_on(node));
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
        Some(_) => WaitReason::Barred { wanted },
    }
}

/// Why `wanted` workers of a running job find no slot now; none while one is free for them.
#[must_use]
pub fn no_room(cluster: &Cluster, job: &Job, wanted: u32) -> Option<WaitReason> {
    let open: Vec<(&NodeId, &Node)> = open(cluster, job).collect();
    if open.is_empty() {
        return Some(nobody_offers(cluster, job, wanted));
    }
    let kept = Kept::of(cluster);
    let free = free_for(cluster, job, &kept).len();
    (free == 0 || kept.is_short(job)).then(|| too_few(wanted, free, &open, &kept.of_others(job)))
}

/// What the lost workers of a job that goes on without them wait for, as the end of a sentence; empty while there is room for one, or
/// nobody is lost.
#[must_use]
pub fn lost_wait_for(cluster: &Cluster, job: &Job) -> String {
    let lost = job.workers.iter().filter(|(_, worker)| !worker.is_live());
    let lost: Vec<WorkerId> = lost.map(|(id, _)| *id).collect();
    if lost.is_empty() {
        // To look for room goes through all slots of the cluster, and every job that trains is asked.
        return String::new();
    }
    let wanted = u32::try_from(lost.len()).unwrap_or(u32::MAX);
    match no_room(cluster, job, wanted) {
        Some(no_room) => format!("; for {} it {no_room}", names(&lost)),
        None => String::new(),
    }
}

pub(crate) fn free_slots(cluster: &Cluster, id: &NodeId, node: &Node) -> Vec<SlotIndex> {
    let taken: BTreeSet<SlotIndex> = cluster.holders_on(id).map(|(slot, _)| slot).collect();
    let slots = (0..node.offer.slots).map(SlotIndex);
    // Which of them can't be used is the agent's affair: it gives a worker whatever device is left.
    let left = (node.usable_slots() as usize).saturating_sub(taken.len());
    let free = slots.filter(|slot| !taken.contains(slot));
    free.take(left).collect()
}

/// Free slots that a job may have before its first generation: those that are not kept for lost workers of others.
fn unkept_slots(cluster: &Cluster, kept: &Kept<'_>, id: &NodeId, node: &Node) -> Vec<SlotIndex> {
    let mut free = free_slots(cluster, id, node);
    free.retain(|slot| !kept.is_firm((id, *slot)));
    free
}

/// Free slots that workers of a running job may come back to.
fn free_for<'a>(
    cluster: &'a Cluster,
    job: &'a Job,
    kept: &Kept<'_>,
) -> BTreeSet<(&'a NodeId, SlotIndex)> {
    let free = open(cluster, job).flat_map(|(id, node)| {
        let slots = free_slots(cluster, id, node).into_iter();
        slots.map(move |slot| (id, slot))
    });
    free.filter(|place| !kept.is_for_another(*place, job))
        .collect()
}

/// Where these workers of a job can be tried that did not get going before its first generation: one slot each, on machines that were
/// not tried. None unless each has one.
#[must_use]
pub fn untried_places<'a>(
    cluster: &Cluster,
    job: &Job,
    workers: impl ExactSizeIterator<Item = &'a WorkerId>,
    is_tried: impl Fn(&NodeId) -> bool,
) -> Option<Vec<(WorkerId, NodeId, SlotIndex)>> {
    let kept = Kept::of(cluster);
    let untried = open(cluster, job).filter(|(id, _)| !is_tried(id));
    let free = untried.flat_map(|(id, node)| {
        let slots = unkept_slots(cluster, &kept, id, node).into_iter();
        slots.map(move |slot| (id.clone(), slot))
    });
    let wanted = workers.len();
    let places = workers.zip(free);
    let places: Vec<_> = places
        .map(|(worker, (node, slot))| (*worker, node, slot))
        .collect();
    (places.len() == wanted).then_some(places)
}

/// Where the workers of a job that are gone get their next lives, as far as there are slots: where they were, if that is free, and
/// elsewhere if they did not get going there, first of all on machines that were not tried. A worker whose process may still be there
/// waits for its end, unless its machine is lost.
#[must_use]
pub fn replacements(
    cluster: &Cluster,
    job: &Job,
    may_start: impl Fn(WorkerId) -> bool,
    is_tried: impl Fn(&NodeId) -> bool,
) -> Vec<(WorkerId, NodeId, SlotIndex)> {
    if job.paused.is_some() || job.workers.values().all(AssignedWorker::is_live) {
        return Vec::new();
    }
    let kept = Kept::of(cluster);
    let homes = homes(job);
    let mut free = free_for(cluster, job, &kept);
    let at_home = free.iter().find(|(node, _)| homes.contains(node));
    let mut at_home = at_home.copied();
    if kept.is_short(job) || (at_home.is_none() && !homes.is_empty()) {
        return Vec::new();
    }
    let mut places = Vec::new();
    for (id, assigned) in &job.workers {
        let is_there = cluster.node(&assigned.node).is_some_and(Node::is_alive);
        if assigned.is_live() || (assigned.holds_slot() && is_there) || !may_start(*id) {
            continue;
        }
        let before = free.get(&(&assigned.node, assigned.slot)).copied();
        // Where it did not get going, its device may be what is wrong.
        let elsewhere = (job.failed_starts_after(*id) > 0).then(|| {
            let mut others = free.iter().filter(|place| Some(**place) != before);
            let untried = others.clone().find(|(node, _)| !is_tried(node));
            untried.or_else(|| others.next())
        });
        let place = at_home.take().or_else(|| elsewhere.flatten().copied());
        let place = place.or(before).or_else(|| free.first().copied());
        let Some(place) = place else { break };
        free.remove(&place);
        places.push((*id, place.0.clone(), place.1));
    }
    places
}
