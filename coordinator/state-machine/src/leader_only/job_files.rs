//! Derives which nodes have a job's loss files (per-sample losses) and output files. A drain and
//! the end of a job copy these files to another node, and this module tells whether they have.
//!
//! The nodes that a job ran on are known from its *generations*, the successive fixed sets of
//! workers that trained it.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, NodeId};
use convoy_common::job_kind::JobKind;

use crate::cluster::Cluster;
use crate::job::{AssignedWorker, FileCopy, Job};
use crate::node::Node;
use crate::records::{Checkpoint, GenerationRecord};

impl Job {
    /// Whether the job ran on the node, or its files were copied there.
    #[must_use]
    pub fn may_have_files_on(&self, node: &NodeId) -> bool {
        // A script may write files before its worker joins a generation.
        let has_started_there = |worker: &AssignedWorker| worker.node == *node && worker.pid() != 0;
        self.last_generation_on(node).is_some()
            || self.holds_file_copies(node)
            || self.workers.values().any(has_started_there)
    }

    /// Whether the job ran on nodes that are not known: old generations lose their list of nodes,
    /// and those before cluster version 6 never had one.
    #[must_use]
    pub fn has_unrecorded_nodes(&self) -> bool {
        // The markers of rollbacks and the generations inherited from a bucket never ran here.
        self.generations.iter().any(|record| {
            record.nodes.is_empty() && record.restored.is_none() && !record.is_inherited()
        })
    }

    /// Whether live nodes have a copy of all the job's files on `node`.
    #[must_use]
    pub fn are_files_copied_from(&self, node: &NodeId, cluster: &Cluster) -> bool {
        let is_alive = |other: &NodeId| cluster.node(other).is_some_and(Node::is_alive);
        // Files that were copied to `node` are not covered by the copies of its own files. Those of
        // a second copy are still on their source, or wherever a drain has moved them from there.
        let exists_elsewhere = |copy: &FileCopy| {
            let mut holders = self.holders_for(&copy.source).flatten();
            let is_moved = holders.any(|holder| holder != node && is_alive(holder));
            copy.is_second && (is_alive(&copy.source) || is_moved)
        };
        let mut held = self
            .file_copies
            .iter()
            .filter(|copy| copy.holder.as_ref() == Some(node));
        let is_only_holder =
            self.holds_file_copies(node) && self.last_generation_on(node).is_none();
        held.all(exists_elsewhere) && (is_only_holder || self.are_own_files_on(node, is_alive))
    }

    /// Whether the files that the job wrote on `node` have a copy on another node. That node may be
    /// down: until it is forgotten, it is expected back with its disk.
    #[must_use]
    pub fn has_second_copy(&self, node: &NodeId, cluster: &Cluster) -> bool {
        self.are_own_files_on(node, |holder| cluster.node(holder).is_some())
    }

    /// Whether another node that `counts` has a copy of the files that the job wrote on `node`.
    fn are_own_files_on(&self, node: &NodeId, counts: impl Fn(&NodeId) -> bool) -> bool {
        let mut holders = self.holders_for(node);
        holders.any(|holder| holder.is_none_or(|holder| holder != node && counts(holder)))
    }

    /// The holder of each up-to-date copy of the files on `source`; `None` if it had no files.
    fn holders_for(&self, source: &NodeId) -> impl Iterator<Item = Option<&NodeId>> {
        let last_generation = self.last_generation_on(source).unwrap_or_default();
        let is_current =
            move |copy: &&FileCopy| copy.source == *source && copy.generation >= last_generation;
        let copies = self.file_copies.iter().filter(is_current);
        copies.map(|copy| copy.holder.as_ref())
    }

    /// Whether the job's files were copied from another node to this one.
    #[must_use]
    pub fn holds_file_copies(&self, node: &NodeId) -> bool {
        let mut copies = self.file_copies.iter();
        copies.any(|copy| copy.holder.as_ref() == Some(node))
    }

    /// Whether its checkpoints show that the job's folder is on a file server.
    #[must_use]
    pub fn has_shared_folder(&self) -> bool {
        // A checkpoint that is written to a folder shared by all workers lists no holders (nodes
        // with a local copy). Otherwise the first holder wrote it, and the folder is shared if
        // there are more holders and all of them found it there.
        let is_shared = |checkpoint: &Checkpoint| {
            let separate = checkpoint.holders.iter().filter(|holder| !holder.is_shared);
            checkpoint.holders.len() != 1 && separate.count() <= 1
        };
        self.checkpoints.iter().any(is_shared)
    }

    /// The nodes that have copies, each with its folder of output files.
    pub(crate) fn file_holders(&self, cluster: &Cluster) -> BTreeMap<NodeId, Option<String>> {
        let mut holders = BTreeMap::<NodeId, Option<String>>::new();
        for copy in &self.file_copies {
            if let Some(holder) = &copy.holder
                && cluster.node(holder).is_some()
            {
                let folder = holders.entry(holder.clone()).or_default();
                // The newest copy that names an output folder wins.
                *folder = copy.output_folder.clone().or(folder.take());
            }
        }
        holders
    }

    /// The nodes for which [`Self::are_files_copied_from`] holds.
    pub(crate) fn copied_nodes(&self, cluster: &Cluster) -> BTreeSet<NodeId> {
        let sources = self.file_copies.iter().map(|copy| &copy.source);
        let holders = self.file_copies.iter().flat_map(|copy| &copy.holder);
        let nodes = BTreeSet::from_iter(sources.chain(holders)).into_iter();
        let copied = nodes.filter(|node| self.are_files_copied_from(node, cluster));
        copied.cloned().collect()
    }

    /// The newest generation that may have written files. For a job that runs an arbitrary command,
    /// each run counts as a generation.
    #[must_use]
    pub fn file_generation(&self) -> Generation {
        self.current_generation().max(Generation(self.runs.number))
    }

    fn last_generation_on(&self, node: &NodeId) -> Option<Generation> {
        let ran_there = |record: &&GenerationRecord| record.nodes.binary_search(node).is_ok();
        match self.kind() {
            JobKind::Training => Some(self.generations.iter().rfind(ran_there)?.number),
            JobKind::Command(_) => self.runs.nodes.get(node).copied().map(Generation),
        }
    }
}
