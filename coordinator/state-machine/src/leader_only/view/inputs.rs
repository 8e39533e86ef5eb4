//! The view of a job's inputs (model, starting weights, data): which nodes have them, and the
//! progress of *staging*, in which a node fetches them before it starts a worker.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::NodeId;
use convoy_common::inputs::{Digest, InputKind, StagingView};
use convoy_common::limits::MAX_INPUT_SOURCES;

use crate::job::Job;

/// An input of a job, whose contents are fixed by a list of file hashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputView {
    pub kind: InputKind,
    /// The digest of its file list.
    pub id: Digest,
    /// Up to [`MAX_INPUT_SOURCES`] nodes that have the input.
    pub nodes: Vec<NodeId>,
}

/// What the leader knows about inputs only in memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct LiveInputs<'a> {
    /// The nodes that have each input, for all jobs.
    pub holders: Option<&'a BTreeMap<Digest, BTreeSet<NodeId>>>,
    /// A node's progress in preparing the inputs before it can start a worker.
    pub staging: Option<&'a StagingView>,
}

impl LiveInputs<'_> {
    pub(super) fn views(self, job: &Job) -> Vec<InputView> {
        let view = |(kind, id)| {
            let nodes = self
                .holders
                .and_then(|holders| holders.get(&id))
                .into_iter()
                .flatten();
            let nodes = nodes.take(MAX_INPUT_SOURCES).cloned().collect();
            InputView { kind, id, nodes }
        };
        job.pins().into_iter().map(view).collect()
    }

    pub(super) fn active_staging(self, job: &Job) -> Option<StagingView> {
        self.staging.filter(|_| !job.phase.is_over()).cloned()
    }
}
