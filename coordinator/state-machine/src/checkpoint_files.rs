//! Decides which worker writes checkpoint manifests and deletes released checkpoints.
//!
//! For a shared folder it is the live worker of lowest rank among [`Job::last_members`]. For
//! node-local folders the same rule applies on each node that has a copy.

use convoy_common::ids::{NodeId, WorkerRef};

use crate::actions::WorkerAction;
use crate::job::Job;
use crate::records::{Checkpoint, Holder, Member};

impl Job {
    /// The nodes with a local copy of the checkpoint to restore from. Empty if a live worker holds
    /// the state, or the checkpoint is in a shared folder.
    #[must_use]
    pub fn restore_nodes(&self) -> Vec<&NodeId> {
        if self
            .last_members()
            .any(|member| self.is_live(&member.worker))
        {
            return Vec::new();
        }
        let mut newest_first = self.checkpoints.iter().rev();
        let newest = newest_first.find(|checkpoint| checkpoint.manifest_written);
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
        let is_first = |predicate: &dyn Fn(&Member) -> bool| {
            let mut live = self
                .last_members()
                .filter(|member| self.is_live(&member.worker));
            let first = live.find(|member| predicate(member));
            first.is_some_and(|first| first.worker == *worker)
        };
        let is_first_in_job = is_first(&|_| true);
        let is_first_on_node = is_first(&|member| self.node_of(&member.worker) == Some(node));
        let is_responsible = |checkpoint: &Checkpoint,
                              handles_node: bool,
                              is_done: fn(&Holder) -> bool| {
            let mut holders = checkpoint.holders.iter();
            let has_pending_copy = holders.any(|holder| holder.node == *node && !is_done(holder));
            if checkpoint.holders.is_empty() {
                is_first_in_job
            } else {
                handles_node && has_pending_copy
            }
        };
        let writes_for_node = is_first_on_node || self.is_substitute_writer(worker, node);
        let unwritten = self.checkpoints.iter().filter(|checkpoint| {
            let is_written = checkpoint.holders.is_empty() && checkpoint.manifest_written;
            !is_written
                && is_responsible(checkpoint, writes_for_node, |holder| {
                    holder.manifest_written
                })
        });
        let unwritten =
            unwritten.map(|checkpoint| WorkerAction::WriteManifest(checkpoint.for_manifest()));
        let released = self.released.iter();
        let released =
            released.filter(|checkpoint| is_responsible(checkpoint, is_first_on_node, |_| false));
        let released =
            released.map(|checkpoint| WorkerAction::DeleteCheckpoint(checkpoint.for_deletion()));
        unwritten.chain(released).collect()
    }

    /// Whether this non-member writes the node's manifests because all live members are on other
    /// nodes; a fully trained job admits no new members. False if no member is live: the job then
    /// rolls back, and must not gain checkpoints meanwhile.
    fn is_substitute_writer(&self, worker: &WorkerRef, node: &NodeId) -> bool {
        let is_on_node = |worker: &WorkerRef| self.node_of(worker) == Some(node);
        let members = self.last_members().map(|member| &member.worker);
        let mut live = members.filter(|worker| self.is_live(worker)).peekable();
        let first = self.live_workers().find(is_on_node);
        first.as_ref() == Some(worker) && live.peek().is_some() && !live.any(is_on_node)
    }

    /// Copies of released checkpoints on nodes where no worker of the job can delete them.
    pub fn orphaned_copies(&self) -> impl Iterator<Item = (&Checkpoint, &Holder)> {
        let copies = self.released.iter().flat_map(|checkpoint| {
            let holders = checkpoint.holders.iter();
            holders.map(move |holder| (checkpoint, holder))
        });
        copies.filter(|(_, holder)| {
            let mut members = self.last_members().map(|member| &member.worker);
            !members
                .any(|worker| self.is_live(worker) && self.node_of(worker) == Some(&holder.node))
        })
    }

    /// Whether a worker on this node writes the manifests of the copies there.
    #[must_use]
    pub fn has_writer_on(&self, node: &NodeId) -> bool {
        let mut writers = self.last_members().map(|member| &member.worker);
        !self.phase.is_over()
            && writers.any(|worker| self.is_live(worker) && self.node_of(worker) == Some(node))
    }

    /// Whether this node has copies of the job's checkpoints.
    pub(crate) fn has_files_on(&self, node: &NodeId) -> bool {
        let mut all = self.checkpoints.iter().chain(&self.released);
        all.any(|checkpoint| checkpoint.holders.iter().any(|holder| holder.node == *node))
    }

    /// Drops a removed node as a holder, and the checkpoints that only it had.
    pub(crate) fn remove_copies_on(&mut self, node: &NodeId) {
        for checkpoints in [&mut self.checkpoints, &mut self.released] {
            checkpoints.retain_mut(|checkpoint| {
                let is_shared = checkpoint.holders.is_empty();
                checkpoint.holders.retain(|holder| holder.node != *node);
                is_shared || !checkpoint.holders.is_empty()
            });
        }
    }

    /// Whether no live member has a manifest to write or a checkpoint to delete.
    #[must_use]
    pub fn has_no_file_actions(&self) -> bool {
        let mut members = self.last_members().map(|member| &member.worker);
        members.all(|worker| !self.is_live(worker) || self.file_actions(worker).is_empty())
    }

    /// `None` unless `worker` is the current incarnation.
    pub(crate) fn node_of(&self, worker: &WorkerRef) -> Option<&NodeId> {
        let assigned = self.workers.get(&worker.worker);
        let assigned = assigned.filter(|assigned| assigned.incarnation == worker.incarnation);
        assigned.map(|assigned| &assigned.node)
    }
}

impl Checkpoint {
    /// A copy with all manifest flags cleared. The action then stays equal while other holders
    /// finish, and is not sent twice.
    fn for_manifest(&self) -> Self {
        let mut checkpoint = self.clone();
        checkpoint.manifest_written = false;
        for holder in &mut checkpoint.holders {
            holder.manifest_written = false;
        }
        checkpoint
    }

    /// A copy without holders, for the same reason as [`Self::for_manifest`].
    fn for_deletion(&self) -> Self {
        Self {
            holders: Vec::new(),
            ..self.clone()
        }
    }
}
