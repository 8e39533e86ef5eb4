//! Decides which nodes must still upload a job's loss files and output files. An agent uploads
//! those of its node with every order, so a node that has no checkpoint to upload gets an order
//! without one.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::bucket::UploadedCheckpoint;
use convoy_common::ids::NodeId;
use convoy_state_machine::job::Job;

use super::Summary;
use crate::leader::sessions::Sessions;

/// A node uploads its files again whenever this changes: after each checkpoint, and once its
/// workers have exited and so closed their files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FilesVersion {
    newest: Option<UploadedCheckpoint>,
    has_workers: bool,
}

impl FilesVersion {
    pub(super) fn new(job: &Job, summary: &Summary, node: &NodeId) -> Self {
        Self {
            newest: summary.newest(),
            has_workers: worker_nodes(job).any(|other| other == node),
        }
    }
}

/// The connected nodes that may have newer files than those in `uploaded`.
pub(super) fn due_nodes<'a>(
    job: &'a Job,
    summary: &Summary,
    uploaded: &BTreeMap<NodeId, FilesVersion>,
    sessions: &Sessions,
) -> Vec<&'a NodeId> {
    let newest = summary.newest();
    if newest.is_none() {
        return Vec::new();
    }
    let with_workers = BTreeSet::from_iter(worker_nodes(job));
    let past = job.generations.iter().flat_map(|record| &record.nodes);
    // A second copy has the same files as its source.
    let drains = job.file_copies.iter().filter(|copy| !copy.is_second);
    let nodes = BTreeSet::from_iter(past.chain(drains.flat_map(|copy| &copy.holder)));
    let is_due = |node: &&NodeId| {
        let current = FilesVersion {
            newest,
            has_workers: with_workers.contains(node),
        };
        sessions.agent(node).is_some() && uploaded.get(*node) != Some(&current)
    };
    nodes.into_iter().filter(is_due).collect()
}

/// Whether a connected node has newer files than those in `uploaded`, or may still get some.
pub(super) fn are_due(
    job: &Job,
    uploaded: &BTreeMap<NodeId, FilesVersion>,
    sessions: &Sessions,
) -> bool {
    let nodes = due_nodes(job, &Summary::new(job), uploaded, sessions);
    !nodes.is_empty() || may_change(job, sessions)
}

/// Whether a process of the job may still write files that its agent could then upload.
pub(super) fn may_change(job: &Job, sessions: &Sessions) -> bool {
    worker_nodes(job).any(|node| sessions.agent(node).is_some())
}

/// The nodes of the workers whose processes have not exited.
fn worker_nodes(job: &Job) -> impl Iterator<Item = &NodeId> {
    let running = job.workers.values().filter(|worker| worker.holds_slot());
    running.map(|worker| &worker.node)
}
