//! Decides when a job moves to hardware whose results are not bit-identical, and to which.
//!
//! A node's *kind* is the [`NumericsClass`] that a worker of the job reports there, so it is known
//! only for nodes that were tried. A node of another kind is excluded, its class is recorded, and
//! the next node is tried. If the job lacks nodes of its own kind, [`HardwareSearch`] picks another
//! kind and decides whether the job may move. The leader tracks how long it has waited.

use std::collections::BTreeMap;

use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::ids::NodeId;

use crate::changed_code;
use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::limits::MAX_EXCLUDED_NODES;
use crate::node::Node;
use crate::numerics::NumericsClass;
use crate::records::GenerationRecord;
use crate::scheduler::replacement_slot_count;

/// The options of a job that has too few nodes of its own kind to train.
#[derive(Clone, Debug)]
pub struct HardwareSearch<'a> {
    job: &'a Job,
    own_kind: &'a NumericsClass,
    /// The best other kind that has enough slots, with one of its nodes.
    other_kind: Option<(&'a NodeId, &'a NumericsClass)>,
    /// Whether the job would have too few nodes even if all untried nodes were of its own kind.
    is_exhausted: bool,
    /// A node is being tried, or is about to be.
    is_trying_a_node: bool,
}

impl<'a> HardwareSearch<'a> {
    /// `None` if the job is training or suspended, or has enough nodes of its kind, even busy ones.
    /// `reported` has the node and numerics class of each live worker that reported one.
    #[must_use]
    pub fn new(
        cluster: &'a Cluster,
        job: &'a Job,
        reported: &[(&'a NodeId, &'a NumericsClass)],
    ) -> Option<Self> {
        let own_kind = job.numerics.as_ref()?;
        let min_members = job.min_members();
        let members = job.live_members();
        let is_stopped = job.phase == JobPhase::Training && members.count() < min_members as usize;
        if !is_stopped || job.is_suspended() {
            return None;
        }
        // The nodes that were excluded for being of another kind, each with that kind.
        let excluded = job.excluded_nodes.iter();
        let excluded =
            excluded.filter_map(|excluded| Some((&excluded.node, excluded.numerics.as_ref()?)));
        // Despite their names, `slots_on` and `slots_of` count the workers that fit. A worker may
        // take several slots.
        let slots_on = |id: &NodeId| {
            let node = cluster
                .node(id)
                .filter(|node| node.accepts_workers() && job.request.matches(&node.offer.labels));
            node.map_or(0, Node::usable_slots) / job.spec.slots_per_worker()
        };
        // The kind of every usable node that was tried. More recent sources override earlier ones.
        let known = job.known_nodes().map(|node| (node, own_kind));
        let mut kinds: BTreeMap<&NodeId, &NumericsClass> = BTreeMap::new();
        kinds.extend(known.chain(reported.iter().copied()).chain(excluded));
        kinds.retain(|id, _| !job.is_faulty_node(id) && slots_on(id) > 0);
        // The slots of each kind. A kind is identified by its canary, the digest of a test
        // computation.
        let mut totals = BTreeMap::new();
        for (id, kind) in &kinds {
            let total = totals.entry(&kind.canary).or_insert(0);
            *total = slots_on(id).saturating_add(*total);
        }
        let slots_of = |kind: &NumericsClass| totals.get(&kind.canary).copied().unwrap_or(0);
        // `holder_kinds` is not empty if only excluded nodes have the job's checkpoint. Nodes of
        // the job's own kind are then useless until the checkpoint can be copied to them.
        let holder_kinds = foreign_holder_kinds(cluster, job);
        if slots_of(own_kind) >= min_members && holder_kinds.is_empty() {
            return None;
        }
        // Count the workers that the job could have if all untried nodes were of its own kind.
        let untried = cluster.nodes().filter(|(id, node)| {
            node.is_in_service()
                && job.request.matches(&node.offer.labels)
                && !kinds.contains_key(id)
                && job.exclusion(id).is_none()
        });
        let untried = untried.map(|(_, node)| node.offer.slots / job.spec.slots_per_worker());
        let max_own_slots = untried.fold(slots_of(own_kind), u32::saturating_add);
        let others = kinds.iter().map(|(id, kind)| (*id, *kind));
        let others = others.filter(|(_, kind)| {
            let has_state = holder_kinds.is_empty()
                || holder_kinds
                    .iter()
                    .any(|holder_kind| holder_kind.matches(kind));
            has_state && slots_of(kind) >= min_members
        });
        // Of the kinds that have the state and enough slots, prefer GPUs, then more slots.
        let other_kind = others.max_by_key(|(_, kind)| (kind.is_on_gpu(), slots_of(kind)));
        // Beyond this limit old exclusions are dropped, so the search would never end.
        let has_tried_enough = job.excluded_nodes.len() >= MAX_EXCLUDED_NODES;
        Some(Self {
            job,
            own_kind,
            other_kind: other_kind.filter(|_| is_checkpoint_reachable(cluster, job)),
            is_exhausted: max_own_slots < min_members || has_tried_enough,
            is_trying_a_node: !has_tried_enough
                && other_kind.is_some()
                && is_trying_a_node(cluster, job, reported.len()),
        })
    }

    /// The kind to move to now, if any. `has_waited` says whether the job has lacked its own kind
    /// for long enough.
    ///
    /// A job moves once it has waited and the search for its own kind is over, but never from GPUs
    /// to CPUs. If a user requested the move, it may go to CPUs, and it doesn't wait if the untried
    /// nodes can't suffice.
    #[must_use]
    pub fn destination(&self, has_waited: bool) -> Option<&'a NumericsClass> {
        let (_, other_kind) = self.other_kind?;
        if self.job.spec.needs_same_hardware() && !self.is_same_hardware() {
            return None;
        }
        let is_search_done = self.is_exhausted || !self.is_trying_a_node;
        let is_due = if self.is_move_requested() {
            self.is_exhausted || (has_waited && is_search_done)
        } else {
            has_waited && is_search_done && !self.leaves_gpus(other_kind)
        };
        is_due.then_some(other_kind)
    }

    /// Whether the other kind differs from the job's own only in the packages that the script
    /// imports, so that switching to it is not a move to other hardware.
    #[must_use]
    pub fn is_same_hardware(&self) -> bool {
        self.other_kind
            .is_some_and(|(_, kind)| changed_code::differs_only_in_imports(self.own_kind, kind))
    }

    /// Why the job must not move to the other kind, if something other than the hardware makes its
    /// results differ.
    #[must_use]
    pub fn reason_not_to_move(&self) -> Option<Diagnostic> {
        let (node, other_kind) = self.other_kind?;
        changed_code::reason_not_to_move(self.job, node, other_kind)
    }

    /// A status message with a hint for the user; `None` while no other kind is known.
    #[must_use]
    pub fn describe_wait(&self) -> Option<Diagnostic> {
        if let Some(mut reason) = self.reason_not_to_move() {
            reason.headline.insert_str(0, "waiting because ");
            return Some(reason.with_severity(Severity::Warning));
        }
        let (node, other_kind) = self.other_kind?;
        let id = &self.job.id;
        let (severity, hint) = if self.job.spec.needs_same_hardware() {
            let hint = "provide a node like those that the job ran on: the setting \
                        elastic.same_hardware does not let the job move there";
            (Severity::Warning, hint.to_owned())
        } else if self.is_move_requested() {
            let hint = "the job will move there unless another node turns out to match";
            (Severity::Note, hint.to_owned())
        } else if self.leaves_gpus(other_kind) {
            let hint =
                format!("the job will move from GPUs to CPUs only if you run `convoy resume {id}`");
            (Severity::Warning, hint)
        } else {
            let hint = format!(
                "the job will move there if no matching node joins in time (10 minutes by \
                 default: timings.other_hardware_ms), or immediately with `convoy resume {id}`"
            );
            (Severity::Note, hint)
        };
        let headline = format!(
            "waiting for a node with matching hardware. Node {node} has a different setup, so its \
             results would not be bit-identical"
        );
        let mut wait = Diagnostic::new(severity, Code::NO_MATCHING_NODE, headline).hint(hint);
        // The comparison is long. As context it follows the hint, which lists would cut off.
        let contrast = self.own_kind.contrast("but the node has", other_kind);
        let context = format!("The job ran on {contrast}");
        wait.place_mut().context.push(context);
        Some(wait)
    }

    /// Continuing a job from its bucket counts as resuming it.
    fn is_move_requested(&self) -> bool {
        self.job.hardware.is_move_requested || self.job.is_untrained_continuation()
    }

    fn leaves_gpus(&self, other_kind: &NumericsClass) -> bool {
        self.own_kind.is_on_gpu() && !other_kind.is_on_gpu()
    }
}

impl Job {
    /// Whether the job continues another from a bucket, and has at most tried to restore its
    /// checkpoint.
    #[must_use]
    pub fn is_untrained_continuation(&self) -> bool {
        let has_trained = |entry: &GenerationRecord| {
            !entry.is_inherited() && entry.started && entry.restored.is_none()
        };
        self.spec.has_bucket()
            && self.generations.iter().any(GenerationRecord::is_inherited)
            && !self.generations.iter().any(has_trained)
    }
}

/// Whether a worker is still loading the job, or a slot is free for a lost worker. `reported` is
/// the number of live workers that have loaded the job and reported their numerics class.
fn is_trying_a_node(cluster: &Cluster, job: &Job, reported: usize) -> bool {
    let live = job.live_workers().count();
    live > reported || (live < job.size() as usize && replacement_slot_count(cluster, job) > 0)
}

/// The kinds of the available nodes with the newest checkpoint. Empty unless the job excludes all
/// of these nodes.
fn foreign_holder_kinds<'a>(cluster: &Cluster, job: &'a Job) -> Vec<&'a NumericsClass> {
    let holders = job.restore_nodes().into_iter();
    let available = holders.filter(|id| cluster.node(id).is_some_and(Node::accepts_workers));
    // This is `None` if any of the nodes is not excluded.
    let exclusions: Option<Vec<_>> = available.map(|id| job.exclusion(id)).collect();
    let exclusions = exclusions.into_iter().flatten();
    exclusions
        .filter_map(|exclusion| exclusion.numerics.as_ref())
        .collect()
}

/// False if only lost nodes have the newest checkpoint. The job then waits for them.
fn is_checkpoint_reachable(cluster: &Cluster, job: &Job) -> bool {
    let holders = job.restore_nodes();
    let is_alive = |id: &&NodeId| cluster.node(id).is_some_and(Node::is_alive);
    holders.is_empty() || holders.iter().any(is_alive)
}
