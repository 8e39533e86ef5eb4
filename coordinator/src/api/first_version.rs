//! Holds back the first job submissions to a new cluster until it has committed its cluster
//! version, the feature level that all of its coordinators support.
//!
//! A new cluster starts at version 1 and reaches the newest version a few ticks after its first
//! election. A job submitted in between would get no owner token ([`convoy_common::owner`]), which
//! marks the folders that belong to the job.

use std::time::Duration;

use convoy_state_machine::version::ClusterVersion;
use tonic::Status;

use super::Api;

const POLL_PERIOD: Duration = Duration::from_millis(25);

/// Limits the total wait to less than a client's timeout for one coordinator. The version stays at
/// 1 for longer than that only if one of the initial coordinators has never started.
const MAX_POLLS: u32 = 60;

impl Api {
    /// Waits briefly for a new cluster to raise its version. In any other cluster, returns at once.
    ///
    /// # Errors
    /// If the cluster is new and this coordinator does not lead it.
    pub(super) async fn await_first_version(&self) -> Result<(), Status> {
        for _ in 0..MAX_POLLS {
            if self.has_version.get().is_some() {
                return Ok(());
            }
            if self.cluster_info().await?.version > ClusterVersion::FIRST {
                break;
            }
            if !self.directory.is_leader() {
                return Err(self.redirect());
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
        // Also reached when the polls run out, so that later submissions don't wait again.
        self.has_version.get_or_init(|| ());
        Ok(())
    }
}
