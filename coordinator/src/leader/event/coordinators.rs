//! Requests about the coordinators themselves.

use convoy_consensus::ReplicaId;
use convoy_state_machine::job::EndedJobCounts;
use convoy_state_machine::replica::Replica;
use convoy_state_machine::version::ClusterVersion;

use super::Reply;
use crate::leader::Refused;

/// What is asked about the coordinators themselves. Whoever is `departed` had a folder, and does not belong to the group.
#[derive(Debug)]
pub(crate) enum CoordinatorRequest {
    /// What this coordinator knows, leader or not.
    Known { reply: Reply<KnownCoordinators> },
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
        /// `HOST:PORT` of the new one.
        address: String,
        departed: Vec<ReplicaId>,
        reply: Reply<ReplaceProgress>,
    },
}

impl CoordinatorRequest {
    pub(in crate::leader) fn is_for_anyone(&self) -> bool {
        matches!(self, Self::Known { .. })
    }

    pub(super) fn refuse(self, why: Refused) {
        match self {
            Self::Known { reply } => reply.give(Err(why)),
            Self::Add { reply, .. } | Self::Remove { reply, .. } => reply.give(Err(why)),
            Self::Replace { reply, .. } => reply.give(Err(why)),
        }
    }
}

/// What the state says of the whole cluster.
#[derive(Clone, Debug)]
pub(crate) struct KnownCoordinators {
    pub(crate) version: ClusterVersion,
    /// Of all its jobs.
    pub(crate) endings: EndedJobCounts,
    pub(crate) replicas: Vec<(ReplicaId, Replica)>,
}

/// How far a replacement is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplaceProgress {
    Done,
    /// Asked again, the next step is done.
    WaitsFor(String),
}
