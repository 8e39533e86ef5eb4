//! Decides which worker writes checkpoint manifests and deletes *released* checkpoints (those that
//! are no longer retained). A checkpoint's *holders* are the nodes with a local copy; it has none
//! if it is in a folder that all nodes share.
//!
//! For a shared folder, that work falls to the live worker of lowest rank among
//! [`Job::last_members`]. For node-local folders, the same rule applies on each node that has a
//! copy.

use convoy_common::ids::{NodeId, WorkerRef};

use crate::actions::WorkerAction;
use crate::job::Job;
use crate::records::{Checkpoint, Holder};

impl Job {
    /// The nodes with a local copy of the checkpoint to restore from. Empty if a live worker holds
    /// the state, or the checkpoint is in a shared folder.
    #[must_use]
    pub fn restore_nodes(&self) -> Vec<&NodeId> {
        if self.live_last_members().next().is_some() {
            return Vec::new();
        }
        let newest = self.restorable_checkpoint(None);
        let holders = newest.into_iter().flat_map(|newest| &newest.holders);
        holders.map(|holder| &holder.node).collect()
    }

    /// The manifests that `worker` must write and the checkpoints that it must delete, in order.
    pub(crate) fn file_actions(&self, worker: &WorkerRef) -> Vec<WorkerAction> {
        if self.checkpoints.is_empty() && self.released.is_empty() {
            return Vec::new();
        }
        let Some(node) = self.node_of(worker) else {
            return Vec::new();
        };
        // This scans the members, so it is called only on the few nodes with a pending copy.
        let is_first_on_node = || self.first_member_on(node) == Some(worker);
        // The first worker of the job handles checkpoints in a shared folder. A local copy is
        // handled by the worker that acts for its node, until `is_done`.
        let is_responsible = |checkpoint: &Checkpoint,
                              acts_for_node: &dyn Fn() -> bool,
                              is_done: fn(&Holder) -> bool| {
            let mut holders = checkpoint.holders.iter();
            let has_pending_copy = holders.any(|holder| holder.node == *node && !is_done(holder));
            if checkpoint.holders.is_empty() {
                self.is_first_member(worker)
            } else {
                has_pending_copy && acts_for_node()
            }
        };
        let writes_for_node = || is_first_on_node() || self.is_substitute_writer(worker, node);
        let unwritten = self.checkpoints.iter().filter(|checkpoint| {
            // For local copies, `is_responsible` checks the manifest flag of this node's holder
            // instead.
            let is_written = checkpoint.holders.is_empty() && checkpoint.manifest_written;
            !is_written
                && is_responsible(checkpoint, &writes_for_node, |holder| {
                    holder.manifest_written
                })
        });
        let unwritten =
            unwritten.map(|checkpoint| WorkerAction::WriteManifest(checkpoint.for_manifest()));
        let released = self.released.iter();
        // A node that has deleted its copy is no longer a holder, so no listed holder is done.
        let released =
            released.filter(|checkpoint| is_responsible(checkpoint, &is_first_on_node, |_| false));
        let released =
            released.map(|checkpoint| WorkerAction::DeleteCheckpoint(checkpoint.for_deletion()));
        unwritten.chain(released).collect()
    }

    /// Whether `worker` writes its node's manifests although it is not a member. That is needed if
    /// all live members are on other nodes, because a fully trained job admits no new members.
    /// Without any live member the job is about to roll back, so nobody may complete a checkpoint.
    fn is_substitute_writer(&self, worker: &WorkerRef, node: &NodeId) -> bool {
        let first = self
            .live_workers()
            .find(|live| self.node_of(live) == Some(node));
        first.as_ref() == Some(worker)
            && self.live_last_members().next().is_some()
            && self.first_member_on(node).is_none()
    }

    /// Whether `worker` is the live member of lowest rank. The search runs backwards from `worker`,
    /// so that calling this for all workers takes linear time, however many of them are lost.
    fn is_first_member(&self, worker: &WorkerRef) -> bool {
        self.is_live(worker)
            && self.last_member(worker).is_some_and(|member| {
                let mut lower = self.last_members().take(member.rank.0 as usize).rev();
                !lower.any(|other| self.is_live(&other.worker))
            })
    }

    /// The live member of lowest rank on this node.
    fn first_member_on(&self, node: &NodeId) -> Option<&WorkerRef> {
        self.live_last_members()
            .find(|worker| self.node_of(worker) == Some(node))
    }

    /// Copies of released checkpoints on nodes where no worker of the job can delete them.
    pub fn orphaned_copies(&self) -> impl Iterator<Item = (&Checkpoint, &Holder)> {
        let copies = self.released.iter().flat_map(|checkpoint| {
            let holders = checkpoint.holders.iter();
            holders.map(move |holder| (checkpoint, holder))
        });
        copies.filter(|(_, holder)| self.first_member_on(&holder.node).is_none())
    }

    /// Whether a worker on this node writes the manifests of the copies there.
    #[must_use]
    pub fn has_writer_on(&self, node: &NodeId) -> bool {
        !self.phase.is_over() && self.first_member_on(node).is_some()
    }

    /// Whether no live member has a manifest to write or a checkpoint to delete.
    #[must_use]
    pub fn has_no_file_actions(&self) -> bool {
        self.live_last_members()
            .all(|worker| self.file_actions(worker).is_empty())
    }
}

impl Checkpoint {
    /// A clone with all manifest flags cleared. The action that contains it then doesn't change
    /// when other holders finish, so it is not sent twice.
    fn for_manifest(&self) -> Self {
        let mut checkpoint = self.clone();
        checkpoint.manifest_written = false;
        for holder in &mut checkpoint.holders {
            holder.manifest_written = false;
        }
        checkpoint
    }

    /// A clone without holders, for the same reason as [`Self::for_manifest`].
    fn for_deletion(&self) -> Self {
        Self {
            holders: Vec::new(),
            ..self.clone()
        }
    }
}
