//! Test-only access to the internals of the state.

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

    /// Asserts that the job table's indexes match its jobs.
    pub(crate) fn check_indexes(&self) {
        self.jobs.check();
    }

    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        self.clients.ptr_eq(&other.clients)
            && self.nodes.ptr_eq(&other.nodes)
            && self.jobs.by_number().ptr_eq(other.jobs.by_number())
    }

    pub(crate) fn shared_jobs(&self, other: &Self) -> usize {
        self.jobs.by_number().shared_values(other.jobs.by_number())
    }

    pub(crate) fn shared_nodes(&self, other: &Self) -> usize {
        self.nodes.shared_values(&other.nodes)
    }
}
