//! The addresses and builds of coordinators. Raft membership is stored elsewhere.

use serde::{Deserialize, Serialize};

use crate::version::ClusterVersion;

/// One coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// `host:port` at which other coordinators reach it.
    pub raft_address: String,
    /// `host:port` at which clients, agents and workers reach it.
    pub api_address: String,
    /// The name of its build.
    pub build: String,
    /// The newest cluster version that its build knows. Only old journals depend on it.
    pub supports: ClusterVersion,
}

impl Replica {
    /// A coordinator that serves everything at one `host:port`.
    #[must_use]
    pub fn new(address: String, build: String) -> Self {
        Self {
            raft_address: address.clone(),
            api_address: address,
            build,
            supports: ClusterVersion::NEWEST,
        }
    }
}
