//! What is shown of a job's inputs.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::NodeId;
use convoy_common::inputs::{Digest, InputKind, StagingView};
use convoy_common::limits::MAX_INPUT_SOURCES;

use crate::job::Job;

/// An input that a job is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputView {
    /// Which of the job's inputs it is.
    pub kind: InputKind,
    /// The digest of its file list.
    pub id: Digest,
    /// The first of the nodes that hold it.
    pub nodes: Vec<NodeId>,
}

/// What the leader knows about a job's inputs beyond the state.
#[derive(Clone, Copy, Debug, Default)]
pub struct LiveInputs<'a> {
    /// Of all inputs.
    pub holders: Option<&'a BTreeMap<Digest, BTreeSet<NodeId>>>,
    /// What a node of the job does before it can start a worker, with bytes and time left.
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

    pub(super) fn staging_of(self, job: &Job) -> Option<StagingView> {
        self.staging.filter(|_| !job.phase.is_over()).cloned()
    }

    /// Staging comes first, since lists cut long reasons.
    pub(super) fn added_to(self, reason: String, job: &Job) -> String {
        match self.staging_of(job) {
            Some(staging) => format!("{staging}; {reason}"),
            None => reason,
        }
    }
}
