//! Records a job's moves to hardware whose results are not bit-identical, and the nodes that are
//! known to be of its current *kind*: nodes on which its workers compute identical results.
//! [`crate::hardware_search`] decides on a move.

use std::collections::BTreeSet;

use convoy_common::ids::{Generation, NodeId, StepIndex};
use serde::{Deserialize, Serialize};

use crate::job::Job;
use crate::limits::MAX_KNOWN_NODES;

/// The hardware that a job has run on. Recorded from
/// [`HARDWARE_MOVES`](crate::version::ClusterVersion::HARDWARE_MOVES) on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardwareHistory {
    /// Set when a user resumes a stalled job, which allows it to move. Cleared once the job trains.
    pub is_move_requested: bool,
    /// For each move, the first generation after it; oldest first.
    pub moves: Vec<Generation>,
    /// Nodes of the current kind on which replaced members ran, oldest first; at most
    /// [`MAX_KNOWN_NODES`].
    pub nodes: Vec<NodeId>,
}

impl Job {
    /// The step at which the job first moved to other hardware. Only up to that step are its
    /// results bit-identical to those of a run that never moved.
    #[must_use]
    pub fn comparable_until(&self) -> Option<StepIndex> {
        let moves = &self.hardware.moves;
        if moves.is_empty() {
            return None;
        }
        // Two generations ran on the same kind if equally many moves precede them.
        let moves_before = |number| moves.partition_point(|first| *first <= number);
        let history = self.history().map(|part| part.generation);
        // Skip the empty generations that only mark a rollback.
        let mut history: Vec<_> = history
            .filter(|generation| generation.restored.is_none())
            .collect();
        // Search from the oldest generation for the first one that ran on another kind.
        history.reverse();
        let initial_moves = moves_before(history.first()?.number);
        let mut later = history.into_iter();
        let moved = later.find(|generation| moves_before(generation.number) != initial_moves)?;
        Some(moved.start)
    }

    /// The nodes on which members have run since the last move.
    pub(crate) fn known_nodes(&self) -> impl Iterator<Item = &NodeId> {
        let since = self.hardware.moves.last().copied().unwrap_or_default();
        let newest_first = self.generations.iter().rev();
        let since_last_move = newest_first.take_while(move |generation| generation.number >= since);
        // Only current incarnations have a known node. The nodes of replaced members were saved in
        // `hardware.nodes` by `remember_nodes`.
        let workers = self.workers.keys().filter_map(|id| self.worker_ref(*id));
        let members = workers.filter(move |worker| {
            since_last_move
                .clone()
                .any(|generation| generation.members.has(worker))
        });
        let member_nodes = members.filter_map(|worker| self.node_of(&worker));
        self.hardware.nodes.iter().chain(member_nodes)
    }

    /// Saves [`Self::known_nodes`]. Call this before replacing workers, because a replacement
    /// overwrites the record of where its predecessor ran.
    pub(crate) fn remember_nodes(&mut self) {
        let mut known: BTreeSet<NodeId> = self.known_nodes().cloned().collect();
        let nodes = &mut self.hardware.nodes;
        // Append the nodes that are new, and then drop the oldest ones beyond the limit.
        known.retain(|node| !nodes.contains(node));
        nodes.extend(known);
        nodes.drain(..nodes.len().saturating_sub(MAX_KNOWN_NODES));
    }
}
