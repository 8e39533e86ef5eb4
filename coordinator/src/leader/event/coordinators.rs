//! The requests to the leader loop that describe or change the set of coordinators.

use convoy_consensus::ReplicaId;
use convoy_state_machine::job::EndedJobCounts;
use convoy_state_machine::replica::Replica;
use convoy_state_machine::version::ClusterVersion;

use super::Reply;
use crate::leader::LeaderError;

/// In all variants, `departed` lists former members, whose ids must not be reused.
#[derive(Debug)]
pub(crate) enum CoordinatorRequest {
    /// Served from the local state, on followers too.
    Info { reply: Reply<ClusterInfo> },
    Add {
        replica: ReplicaId,
        /// `HOST:PORT`
        address: String,
        departed: Vec<ReplicaId>,
        reply: Reply<()>,
    },
    Remove {
        replica: ReplicaId,
        departed: Vec<ReplicaId>,
        reply: Reply<()>,
    },
    Replace {
        old: ReplicaId,
        new: ReplicaId,
        /// The new coordinator's `HOST:PORT`.
        address: String,
        departed: Vec<ReplicaId>,
        reply: Reply<ReplaceProgress>,
    },
}

impl CoordinatorRequest {
    pub(in crate::leader) fn works_on_followers(&self) -> bool {
        matches!(self, Self::Info { .. })
    }

    pub(super) fn reject(self, error: LeaderError) {
        match self {
            Self::Info { reply } => reply.send(Err(error)),
            Self::Add { reply, .. } | Self::Remove { reply, .. } => reply.send(Err(error)),
            Self::Replace { reply, .. } => reply.send(Err(error)),
        }
    }
}

/// Cluster-wide facts from the replicated state.
#[derive(Clone, Debug)]
pub(crate) struct ClusterInfo {
    pub(crate) version: ClusterVersion,
    pub(crate) ended_jobs: EndedJobCounts,
    pub(crate) replicas: Vec<(ReplicaId, Replica)>,
}

/// The progress of replacing a coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplaceProgress {
    Done,
    /// Not done yet. Repeating the request performs the next step.
    WaitsFor(String),
}
