//! The rejection of a job, or of an addition to one, that would exceed a limit on open jobs.

use std::fmt;

use convoy_common::units::size;
use serde::{Deserialize, Serialize};

/// The amounts are those of the open jobs of one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageLimit {
    pub resource: Resource,
    pub source: LimitSource,
    pub used: u64,
    pub added: u64,
    pub limit: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    Jobs,
    Bytes,
}

/// Where a limit comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LimitSource {
    /// `convoy limit set`.
    Admin,
    /// Members must leave room for other users.
    Reserve,
    /// The size of the whole state.
    Cluster,
}

impl StorageLimit {
    pub(super) fn advice(&self) -> &'static str {
        match self.source {
            LimitSource::Admin => {
                "wait for jobs to end, cancel some, or ask an admin to run `convoy limit set`"
            }
            LimitSource::Reserve | LimitSource::Cluster => "wait for jobs to end, or cancel some",
        }
    }
}

impl std::error::Error for StorageLimit {}

impl fmt::Display for StorageLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.resource {
            Resource::Jobs => write!(
                f,
                "too many unfinished jobs: the owner has {}, and may have {}",
                self.used, self.limit
            )?,
            Resource::Bytes => write!(
                f,
                "no room for {} more: the specs, annotations and results of the owner's unfinished \
                 jobs take {}, and may take {}",
                size(self.added),
                size(self.used),
                size(self.limit)
            )?,
        }
        f.write_str(match self.source {
            LimitSource::Admin => "",
            LimitSource::Reserve => ", since the rest is kept for other users",
            LimitSource::Cluster => ", since the coordinators store no more",
        })?;
        write!(f, "; {}", self.advice())
    }
}
