//! Tracks which nodes have a copy of a checkpoint. A checkpoint's *holders* are the nodes with a
//! local copy. A checkpoint in a folder that all nodes share has no holders.

use convoy_common::ids::{NodeId, WorkerRef};

use crate::job::Job;
use crate::records::{Checkpoint, Holder};

impl Job {
    /// Whether this node has copies of the job's checkpoints.
    pub(crate) fn has_files_on(&self, node: &NodeId) -> bool {
        let mut all = self.checkpoints.iter().chain(&self.released);
        all.any(|checkpoint| checkpoint.holder(node).is_some())
    }

    /// Removes `node` from all lists of holders, and drops the checkpoints that had no other copy.
    pub(crate) fn remove_copies_on(&mut self, node: &NodeId) {
        for checkpoints in [&mut self.checkpoints, &mut self.released] {
            checkpoints.retain_mut(|checkpoint| {
                let is_shared = checkpoint.holders.is_empty();
                checkpoint.holders.retain(|holder| holder.node != *node);
                is_shared || !checkpoint.holders.is_empty()
            });
        }
    }

    /// The node that `worker` was placed on, or `None` if that process has been replaced.
    pub(crate) fn node_of(&self, worker: &WorkerRef) -> Option<&NodeId> {
        let assigned = self.workers.get(&worker.worker);
        let assigned = assigned.filter(|assigned| assigned.incarnation == worker.incarnation);
        assigned.map(|assigned| &assigned.node)
    }
}

impl Holder {
    /// A node whose copy has no manifest yet.
    pub(crate) fn pending(node: NodeId, folder: String) -> Self {
        Self {
            node,
            folder,
            manifest_written: false,
            is_shared: false,
        }
    }

    /// A node whose copy has its manifest.
    pub(crate) fn complete(node: NodeId, folder: String) -> Self {
        Self {
            manifest_written: true,
            ..Self::pending(node, folder)
        }
    }
}

impl Checkpoint {
    /// Whether the node has a copy, or the checkpoint is in a folder that all nodes share.
    pub(crate) fn is_readable_on(&self, node: &NodeId) -> bool {
        self.holders.is_empty() || self.holder(node).is_some()
    }
}
