//! What the leader and an agent tell each other about inputs. Each message is the whole state, so
//! a lost one or a new leader needs nothing but the next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Digest, InputKind, Pins};
use crate::ids::{JobId, NodeId};

/// From the leader to an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputOrders {
    /// Of the jobs that have workers on the node.
    pub jobs: BTreeMap<JobId, JobOrder>,
    /// Inputs of open jobs that the node holds or is to fetch; it must not evict them.
    pub pinned: BTreeSet<Digest>,
    /// What it does for a job that it need not run.
    pub repair: Option<Repair>,
}

/// How a node comes by the inputs of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobOrder {
    /// What is committed.
    pub pins: Pins,
    /// Kinds that one node pins for all, if the job has them.
    pub unpinned: Vec<InputKind>,
    /// Whether this is that node.
    pub is_pinner: bool,
    /// Nodes that hold its inputs, or may have its files; they may include this one.
    pub sources: Arc<[Source]>,
    /// Whether every node has said what it holds: what no source has then is gone.
    pub all_nodes_reported: bool,
}

/// A node with an input store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Its id.
    pub node: NodeId,
    /// `host:port` of its agent.
    pub address: String,
}

/// Keeps an input safe from the loss of a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// What is to come into the store.
    pub subject: Subject,
    /// Who held it when the repair began.
    pub sources: Vec<Source>,
}

/// What a [`Repair`] is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// An input that too few nodes hold.
    Input(Digest),
    /// A network that only the coordinators have, as older command lines leave it; to be pinned.
    Network {
        /// Whose it is.
        job: JobId,
        /// As its spec names it.
        sha256: String,
    },
}

/// What a node does next about one input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Gets exactly this.
    Fetch(Digest),
    /// Lists what the spec names, proposes that, and waits for a commit.
    Pin,
    /// Waits for the node that does.
    AwaitPin,
    /// Uses what the spec names as it finds it: the cluster is too old to pin it, or the job began
    /// to train before it could.
    UseAsFound,
}

impl JobOrder {
    /// What to do about the input of this kind.
    #[must_use]
    pub fn step(&self, kind: InputKind) -> Step {
        match self.pins.get(&kind) {
            Some(id) => Step::Fetch(*id),
            None if !self.unpinned.contains(&kind) => Step::UseAsFound,
            None if self.is_pinner => Step::Pin,
            None => Step::AwaitPin,
        }
    }
}

/// From an agent to the leader: first in each session, and then on every change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputReport {
    /// The complete inputs in its store.
    pub held: BTreeSet<Digest>,
    /// Jobs whose inputs it works on.
    pub staging: BTreeMap<JobId, Staging>,
    /// The repair that it was given, and why that failed.
    pub failed: Option<(Subject, String)>,
}

/// How far a node is with the inputs of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Staging {
    /// None while it awaits a pin.
    pub status: Option<super::Status>,
    /// Changes while the work gets on.
    pub moves: u64,
    /// What it asks to be committed.
    pub proposed: Pins,
}
