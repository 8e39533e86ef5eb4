//! Who looks after the files of a job's checkpoints: writes their manifests, and deletes those that are not kept.
//!
//! In a folder that all nodes share this is whoever has the lowest rank among the members that are left, or among those who left
//! where all did; where nodes have folders of their own, the same on each node that keeps a copy.

use convoy_common::ids::{NodeId, WorkerRef};

use crate::actions::Owed;
use crate::job::Job;
use crate::records::{Checkpoint, Holder, Member};

impl Job {
    /// The machines that keep the state to go on from, each in a folder of its own; none while a worker holds it, or where every
    /// machine can read it.
    #[must_use]
    pub fn homes(&self) -> Vec<&NodeId> {
        if self.keepers().any(|member| self.is_live(&member.worker)) {
            return Vec::new();
        }
        let mut newest_first = self.checkpoints.iter().rev();
        let newest = newest_first.find(|known| known.manifest_written);
        let holders = newest.into_iter().flat_map(|newest| &newest.holders);
        holders.map(|holder| &holder.node).collect()
    }

    /// What `worker` has to do about the files of checkpoints, in order.
    pub(crate) fn chores(&self, worker: &WorkerRef) -> Vec<Owed> {
        if self.checkpoints.is_empty() && self.released.is_empty() {
            return Vec::new();
        }
        let Some(node) = self.node_of(worker) else {
            return Vec::new();
        };
        let is_first = |of: &dyn Fn(&Member) -> bool| {
            let mut left = self.keepers().filter(|member| self.is_live(&member.worker));
            let first = left.find(|member| of(member));
            first.is_some_and(|first| first.worker == *worker)
        };
        let keeps_all = is_first(&|_| true);
        let keeps_own = is_first(&|member| self.node_of(&member.worker) == Some(node));
        let looks_after = |checkpoint: &Checkpoint, is_own: bool, is_done: fn(&Holder) -> bool| {
            let mut own = checkpoint.holders.iter();
            let has_own = own.any(|holder| holder.node == *node && !is_done(holder));
            if checkpoint.holders.is_empty() {
                keeps_all
            } else {
                is_own && has_own
            }
        };
        let writes_own = keeps_own || self.stands_in(worker, node);
        let unwritten = self.checkpoints.iter().filter(|checkpoint| {
            let is_written = checkpoint.holders.is_empty() && checkpoint.manifest_written;
            !is_written && looks_after(checkpoint, writes_own, |holder| holder.manifest_written)
        });
        let unwritten = unwritten.map(|checkpoint| Owed::WriteManifest(checkpoint.unwritten()));
        let released = self.released.iter();
        let released = released.filter(|checkpoint| looks_after(checkpoint, keeps_own, |_| false));
        let released = released.map(|checkpoint| Owed::DeleteCheckpoint(checkpoint.superfluous()));
        unwritten.chain(released).collect()
    }

    /// Whether a newcomer writes manifests on this machine, as members are left on others only: a job that is trained takes no more of them. Where
    /// none is left the job goes back, and must not come to other checkpoints meanwhile.
    fn stands_in(&self, worker: &WorkerRef, node: &NodeId) -> bool {
        let is_there = |worker: &WorkerRef| self.node_of(worker) == Some(node);
        let keepers = self.keepers().map(|member| &member.worker);
        let mut left = keepers.filter(|worker| self.is_live(worker)).peekable();
        let first = self.live_workers().find(is_there);
        first.as_ref() == Some(worker) && left.peek().is_some() && !left.any(is_there)
    }

    /// Copies of checkpoints that are not kept, on nodes where no worker of the job could delete them.
    pub fn orphans(&self) -> impl Iterator<Item = (&Checkpoint, &Holder)> {
        let copies = self.released.iter().flat_map(|checkpoint| {
            let holders = checkpoint.holders.iter();
            holders.map(move |holder| (checkpoint, holder))
        });
        copies.filter(|(_, holder)| {
            let mut keepers = self.keepers().map(|member| &member.worker);
            !keepers
                .any(|worker| self.is_live(worker) && self.node_of(worker) == Some(&holder.node))
        })
    }

    /// Whether a worker on this node writes the manifests of the copies there.
    #[must_use]
    pub fn has_writer_on(&self, node: &NodeId) -> bool {
        let mut writers = self.keepers().map(|member| &member.worker);
        !self.phase.is_over()
            && writers.any(|worker| self.is_live(worker) && self.node_of(worker) == Some(node))
    }

    /// Whether this machine keeps copies of its checkpoints.
    pub(crate) fn has_files_on(&self, node: &NodeId) -> bool {
        let mut all = self.checkpoints.iter().chain(&self.released);
        all.any(|known| known.holders.iter().any(|holder| holder.node == *node))
    }

    /// The machine is gone for good, and with it the checkpoints that it alone kept.
    pub(crate) fn forget_files_on(&mut self, node: &NodeId) {
        for kept in [&mut self.checkpoints, &mut self.released] {
            kept.retain_mut(|known| {
                let is_everywhere = known.holders.is_empty();
                known.holders.retain(|holder| holder.node != *node);
                is_everywhere || !known.holders.is_empty()
            });
        }
    }

    /// Whether nothing is left to do about the files of checkpoints by anyone who could.
    #[must_use]
    pub fn is_tidy(&self) -> bool {
        let mut keepers = self.keepers().map(|member| &member.worker);
        keepers.all(|worker| !self.is_live(worker) || self.chores(worker).is_empty())
    }

    /// The machine of a worker that is no older life.
    pub(crate) fn node_of(&self, worker: &WorkerRef) -> Option<&NodeId> {
        let known = self.workers.get(&worker.worker);
        let known = known.filter(|known| known.incarnation == worker.incarnation);
        known.map(|known| &known.node)
    }
}

impl Checkpoint {
    /// As those are told who write its manifest: the same for all of them, whoever did it already, so that nobody is told twice.
    fn unwritten(&self) -> Self {
        let mut told = self.clone();
        told.manifest_written = false;
        for holder in &mut told.holders {
            holder.manifest_written = false;
        }
        told
    }

    /// The same for those who delete it.
    fn superfluous(&self) -> Self {
        Self {
            holders: Vec::new(),
            ..self.clone()
        }
    }
}
