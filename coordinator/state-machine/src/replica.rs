//! The addresses and supported versions of coordinators. Raft membership is stored elsewhere.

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
    /// The newest cluster version that its build knows.
    pub supports: ClusterVersion,
}
