//! The committed cluster version: which commands may be used, so that a rolling upgrade can't make replicas differ.
//!
//! Replicas of two builds apply one log. A command that only the newer build knows, or that it treats in a new way, is
//! therefore refused by both until the cluster version that brings it is committed, which asks that every replica
//! supports it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of commands and their meaning; each contains the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// What a new cluster begins with.
    pub const FIRST: Self = Self(1);

    /// Jobs outlive their workers: lost ones are evicted and replaced, generations follow on each other.
    pub const ELASTIC: Self = Self(2);

    /// Events, moments and curves are kept, for people to look at.
    pub const OBSERVED: Self = Self(3);

    /// Jobs are paused and continued, and wait for a node that keeps their only state. Events are kept as facts, and it is counted how jobs end.
    /// Evaluations tell of the validation split, of single classes and of the network's own metrics.
    pub const RESUMABLE: Self = Self(4);

    /// Jobs pin their inputs and move to other hardware. Exit causes are typed, jobs can be removed,
    /// a cluster can be recovered from a backup, and it has users. Jobs are resized and preempted.
    pub const PORTABLE: Self = Self(5);

    /// Copies of checkpoints are verified, and their loss is recorded. A job is queued again after
    /// a start on a bad node, slow workers are events, a quota ends with its user, and revoked
    /// nodes are marked.
    pub const DURABLE: Self = Self(6);

    /// The newest one that this build knows.
    pub const NEWEST: Self = Self::DURABLE;
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What is committed is beyond this build: a replica that went on would differ from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cluster version {committed} is committed, this build knows {known} at most: start this replica with a newer build"
)]
pub struct BuildTooOld {
    /// What is committed.
    pub committed: ClusterVersion,
    /// [`ClusterVersion::NEWEST`] of this build.
    pub known: ClusterVersion,
}

impl ClusterVersion {
    /// Whether this build can go on under this version.
    ///
    /// # Errors
    /// If it can't: whoever applies committed commands must stop then.
    pub fn check_known(self) -> Result<(), BuildTooOld> {
        let (committed, known) = (self, Self::NEWEST);
        if committed > known {
            return Err(BuildTooOld { committed, known });
        }
        Ok(())
    }
}
