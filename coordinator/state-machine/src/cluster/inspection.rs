//! What only tests see of the state.

use super::Cluster;
use crate::version::ClusterVersion;

impl Cluster {
    pub(crate) fn at_version(version: ClusterVersion) -> Self {
        Self {
            version,
            ..Self::default()
        }
    }

    pub(crate) fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// That every order in which jobs are looked for is what follows from the jobs.
    pub(crate) fn check_orders(&self) {
        self.jobs.check();
    }

    pub(crate) fn is_same_memory(&self, other: &Self) -> bool {
        self.clients.is_same_memory(&other.clients)
            && self.nodes.is_same_memory(&other.nodes)
            && self.jobs.by_number().is_same_memory(other.jobs.by_number())
    }

    pub(crate) fn shared_jobs(&self, other: &Self) -> usize {
        self.jobs.by_number().shared_values(other.jobs.by_number())
    }

    pub(crate) fn shared_nodes(&self, other: &Self) -> usize {
        self.nodes.shared_values(&other.nodes)
    }
}
