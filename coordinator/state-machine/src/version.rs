//! The cluster version: the rules under which the entries of a journal are applied.
//!
//! A leader commits [`ClusterVersion::NEWEST`] before anything else, so all code but `apply` may
//! assume that version. `migrations/features.rs` lists what each version has added.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of commands and their semantics. Each version includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The version before the first entry of a journal.
    pub const FIRST: Self = Self(1);

    /// The newest version that this build supports.
    pub const NEWEST: Self = Self(9);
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

/// The committed version is newer than this build. The replica would diverge if it continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at version {committed}, but this build only supports versions up to {known}: \
     start this coordinator with a newer build"
)]
pub struct BuildTooOld {
    pub committed: ClusterVersion,
    /// [`ClusterVersion::NEWEST`] of this build.
    pub known: ClusterVersion,
}

impl ClusterVersion {
    /// # Errors
    /// If this build does not support the version. The replica must then stop.
    pub fn check_known(self) -> Result<(), BuildTooOld> {
        let (committed, known) = (self, Self::NEWEST);
        if committed > known {
            return Err(BuildTooOld { committed, known });
        }
        Ok(())
    }
}
