//! When a job continues on hardware that computes other bits, and on which.
//!
//! The kind of a node is the [`NumericsClass`] that a worker of the job reports there, so it is
//! known only of nodes that were tried. One of another kind is barred together with its class, and
//! the next one is tried. Once the job lacks nodes of its own kind, [`Search`] names another kind
//! and says whether the job may move there; how long it has lacked them is for the leader to know.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, NodeId, StepIndex};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::limits::{MAX_BARRED_NODES, MAX_KNOWN_NODES};
use crate::node::Node;
use crate::numerics::NumericsClass;
use crate::scheduler::has_room;
use crate::version::ClusterVersion;

/// What a job remembers about kinds of hardware. It came with cluster version 5.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware {
    /// A resume command found the job at a standstill, and it has not trained since.
    pub is_move_requested: bool,
    /// For each move, the first generation after it; oldest first.
    pub moves: Vec<Generation>,
    /// Where replaced members of its present kind ran, oldest first; at most [`MAX_KNOWN_NODES`].
    pub nodes: Vec<NodeId>,
}

impl Hardware {
    pub(crate) fn is_untouched(&self) -> bool {
        *self == Self::default()
    }
}

impl Job {
    /// Completed steps when its history first went over to other hardware. A run that stayed on one
    /// kind has the same bits up to there, and others afterwards.
    #[must_use]
    pub fn comparable_until(&self) -> Option<StepIndex> {
        let moves = &self.hardware.moves;
        if moves.is_empty() {
            return None;
        }
        let moves_before = |number| moves.partition_point(|first| *first <= number);
        let history = self.history().map(|part| part.generation);
        let mut history: Vec<_> = history.filter(|known| known.restored.is_none()).collect();
        history.reverse();
        let first = moves_before(history.first()?.number);
        let mut later = history.into_iter();
        let moved = later.find(|known| moves_before(known.number) != first)?;
        Some(moved.start)
    }

    /// Nodes on which members of its present kind run or ran.
    fn known_nodes(&self) -> impl Iterator<Item = &NodeId> {
        let since = self.hardware.moves.last().copied().unwrap_or_default();
        let newest_first = self.generations.iter().rev();
        let of_its_kind = newest_first.take_while(move |known| known.number >= since);
        let members = of_its_kind.flat_map(|known| &known.members);
        let newest_lives = members.filter_map(|member| {
            let life = self.workers.get(&member.worker.worker)?;
            (life.incarnation == member.worker.incarnation).then_some(&life.node)
        });
        self.hardware.nodes.iter().chain(newest_lives)
    }

    /// Keeps [`Self::known_nodes`] when workers are about to be replaced.
    pub(crate) fn remember_nodes(&mut self) {
        let known: BTreeSet<NodeId> = self.known_nodes().cloned().collect();
        let nodes = &mut self.hardware.nodes;
        for node in known {
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        nodes.drain(..nodes.len().saturating_sub(MAX_KNOWN_NODES));
    }
}

/// What there is for a job that has too few nodes of its own kind to train.
#[derive(Clone, Debug)]
pub struct Search<'a> {
    job: &'a Job,
    own: &'a NumericsClass,
    /// The best other kind that has enough slots, with one of its nodes.
    other: Option<(&'a NodeId, &'a NumericsClass)>,
    /// Even if all nodes that were not tried yet are of its own kind, they are too few.
    is_exhausted: bool,
    /// A node is being tried, or is about to be.
    is_trying: bool,
}

impl<'a> Search<'a> {
    /// None while the job trains or rests, or has enough nodes of its kind, however busy they are.
    /// `reported` is what its live workers have reported, each with its node.
    #[must_use]
    pub fn new(
        cluster: &'a Cluster,
        job: &'a Job,
        reported: &[(&'a NodeId, &'a NumericsClass)],
    ) -> Option<Self> {
        let own = job.numerics.as_ref()?;
        let least = job.least_members();
        let members = job.members().filter(|member| job.is_live(&member.worker));
        let is_stopped = job.phase == JobPhase::Training && members.count() < least as usize;
        if !is_stopped || job.is_resting() || cluster.version() < ClusterVersion::PORTABLE {
            return None;
        }
        let barred = job.barred.iter();
        let barred = barred.filter_map(|barred| Some((&barred.node, barred.numerics.as_ref()?)));
        let is_usable = |id: &NodeId| job.barred(id).is_none_or(|bar| bar.numerics.is_some());
        let slots = |id: &NodeId| {
            let node = cluster
                .node(id)
                .filter(|node| node.takes_workers() && job.request.matches(&node.offer.labels));
            node.map_or(0, Node::usable_slots) / job.spec.slots_per_worker()
        };
        // What is known more recently replaces what was known before.
        let known = job.known_nodes().map(|node| (node, own));
        let mut kinds: BTreeMap<&NodeId, &NumericsClass> = BTreeMap::new();
        kinds.extend(known.chain(reported.iter().copied()).chain(barred));
        kinds.retain(|id, _| is_usable(id) && slots(id) > 0);
        let slots_of = |kind: &NumericsClass| {
            let nodes = kinds.iter().filter(|(_, known)| known.is_that_of(kind));
            nodes.map(|(id, _)| slots(id)).fold(0, u32::saturating_add)
        };
        // Nodes of its kind are no use as long as its checkpoint can't be copied to them.
        let holding = kinds_that_alone_hold_state(cluster, job);
        if slots_of(own) >= least && holding.is_empty() {
            return None;
        }
        let untried = cluster.nodes().filter(|(id, node)| {
            node.stays()
                && job.request.matches(&node.offer.labels)
                && !kinds.contains_key(id)
                && job.barred(id).is_none()
        });
        let untried = untried.map(|(_, node)| node.offer.slots / job.spec.slots_per_worker());
        let possible = untried.fold(slots_of(own), u32::saturating_add);
        let others = kinds.iter().map(|(id, kind)| (*id, *kind));
        let others = others.filter(|(_, kind)| {
            let has_state = holding.is_empty() || holding.iter().any(|one| one.is_that_of(kind));
            has_state && slots_of(kind) >= least
        });
        let other = others.max_by_key(|(_, kind)| (kind.is_on_gpu(), slots_of(kind)));
        // Beyond so many, nodes that were tried are forgotten and tried again, without an end.
        let has_tried_enough = job.barred.len() >= MAX_BARRED_NODES;
        Some(Self {
            job,
            own,
            other: other.filter(|_| has_state_in_reach(cluster, job)),
            is_exhausted: possible < least || has_tried_enough,
            is_trying: !has_tried_enough
                && other.is_some()
                && is_trying(cluster, job, reported.len()),
        })
    }

    /// The kind to move to now. `has_waited`: the job has lacked its own kind for long enough.
    #[must_use]
    pub fn destination(&self, has_waited: bool) -> Option<&'a NumericsClass> {
        let (_, other) = self
            .other
            .filter(|_| !self.job.spec.needs_same_hardware())?;
        let is_requested = self.job.hardware.is_move_requested;
        let is_over = self.is_exhausted || !self.is_trying;
        let is_due = match is_requested {
            true => self.is_exhausted || (has_waited && is_over),
            false => has_waited && is_over && !self.leaves_gpus(other),
        };
        is_due.then_some(other)
    }

    /// What the job waits for and what can be done about it; none while no other kind is known.
    #[must_use]
    pub fn waits_for(&self) -> Option<String> {
        let (node, other) = self.other?;
        let id = &self.job.id;
        let way_out = if self.job.spec.needs_same_hardware() {
            "elastic.same_hardware forbids a move".to_owned()
        } else if self.job.hardware.is_move_requested {
            "it moves there unless a node that was not tried yet is of its kind".to_owned()
        } else if self.leaves_gpus(other) {
            format!("only `convoy resume {id}` moves it from GPUs to CPUs")
        } else {
            format!("it moves there if none comes, or at once with `convoy resume {id}`")
        };
        Some(format!(
            "waits for a node of its kind: node {node} computes other bits, and {way_out}; the job ran on {}, the node has {other}",
            self.own
        ))
    }

    fn leaves_gpus(&self, other: &NumericsClass) -> bool {
        self.own.is_on_gpu() && !other.is_on_gpu()
    }
}

/// Whether a worker still loads the job, or a lost one has a slot to go to.
fn is_trying(cluster: &Cluster, job: &Job, reported: usize) -> bool {
    let live = job.live_workers().count();
    live > reported || (live < job.size() as usize && has_room(cluster, job))
}

/// The kinds of the nodes that keep the newest checkpoint, if all that are there are of other kinds.
fn kinds_that_alone_hold_state<'a>(cluster: &Cluster, job: &'a Job) -> Vec<&'a NumericsClass> {
    let homes = job.homes().into_iter();
    let there = homes.filter(|id| cluster.node(id).is_some_and(Node::takes_workers));
    let bars: Option<Vec<_>> = there.map(|id| job.barred(id)).collect();
    let bars = bars.into_iter().flatten();
    bars.filter_map(|bar| bar.numerics.as_ref()).collect()
}

/// Where only lost nodes keep the newest checkpoint, the job waits for them, whatever else there is.
fn has_state_in_reach(cluster: &Cluster, job: &Job) -> bool {
    let homes = job.homes();
    let is_alive = |id: &&NodeId| cluster.node(id).is_some_and(Node::is_alive);
    homes.is_empty() || homes.iter().any(is_alive)
}
