//! Removes ephemeral nodes (those that may vanish together with their disk, such as spot instances)
//! from the cluster state once they are gone and nothing depends on them.

use std::collections::BTreeMap;

use convoy_common::ids::NodeId;
use convoy_state_machine::Command;
use convoy_state_machine::command::NodeRemoval;
use convoy_state_machine::time::MonotonicTime;

use crate::command_log::Log;
use crate::leader::Leader;
use crate::leader::proposals::Waiter;

/// How long a lost node is given to return, because it may only be restarting or cut off.
const RETURN_TIMEOUT_MS: u64 = 300_000;

/// The time between checks of one lost node. It is long because each check scans all jobs.
const RECHECK_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct LostEphemeralNodes(BTreeMap<NodeId, LostNode>);

#[derive(Clone, Copy, Debug)]
struct LostNode {
    since: MonotonicTime,
    next_check: MonotonicTime,
}

impl<L: Log> Leader<L> {
    /// Updates the list of lost ephemeral nodes, and checks whether one of them can be removed.
    pub(in crate::leader) fn forget_ephemeral_nodes(&mut self) {
        let now = self.clock.now();
        let LostEphemeralNodes(lost) = &mut self.copies.lost_ephemeral_nodes;
        let previous = std::mem::take(lost);
        let newly_lost = LostNode {
            since: now,
            next_check: now,
        };
        for (id, node) in self.cluster.nodes() {
            if !node.is_alive() && node.is_ephemeral() {
                lost.insert(id.clone(), previous.get(id).copied().unwrap_or(newly_lost));
            }
        }
        // At most one node is checked per call.
        if let Some((id, node)) = lost.iter_mut().find(|(_, node)| now >= node.next_check) {
            node.next_check = now.plus_ms(RECHECK_MS);
            let may_return = now.ms_since(node.since) < RETURN_TIMEOUT_MS;
            let id = id.clone();
            self.forget_if_unneeded(id, may_return);
        }
    }

    fn forget_if_unneeded(&mut self, node: NodeId, may_return: bool) {
        // A node that announced its departure can be removed without waiting, unless an admin has
        // drained it: if it were only restarting, it would come back without the drain.
        let record = self.cluster.node(&node);
        let has_left = record.is_some_and(|node| node.leaving.is_some() && node.drained.is_none());
        if self.cluster.has_workers_on(&node) || (may_return && !has_left) {
            return;
        }
        let last_copies = Vec::from_iter(self.cluster.last_copies_on(&node));
        // Keep the node if it has the last copy of a checkpoint that is not in a bucket either.
        let uploads = &self.copies.uploads;
        if !last_copies.iter().all(|(job, copy)| uploads.has(job, copy)) {
            return;
        }
        // The node may also have the only copy of other files. Once it is not expected to return,
        // remove it anyway: keeping its record would not bring them back, and a command would wait
        // for them for ever.
        if let Some(files) = self.last_files_on(&node) {
            if may_return {
                return;
            }
            tracing::warn!(%node, files, "removing an ephemeral node that is gone; it had the only copy of some files");
        }
        // Without `force`, the state machine rejects the removal of a node with last copies. It
        // doesn't know that they are in a bucket, which was checked above.
        let force = !last_copies.is_empty();
        let command = Command::ForgetNode(NodeRemoval { node, force });
        self.proposals.propose(command, Waiter::Nobody);
    }
}
