//! Client for deleting the files of jobs that have ended.

use std::time::Duration;

use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_proto::v1::removals_client::RemovalsClient as Stub;

use crate::caller::{Caller, Origin};
use crate::error::ClientError;
use crate::jobs::CALL_TIMEOUT;

/// Longer than the leader waits for an agent.
const CLEAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Calls go to the current leader. Clones share one client id.
#[derive(Clone, Debug)]
pub struct RemovalsClient {
    caller: Caller,
}

impl RemovalsClient {
    #[must_use]
    pub fn new(caller: Caller) -> Self {
        Self { caller }
    }

    /// Marks the job's files for deletion, including its final models if `models` is set.
    ///
    /// # Errors
    /// If there is no such job, it has not ended, or the leader can't be found.
    pub async fn remove(&self, job: &JobId, models: bool) -> Result<(), ClientError> {
        let remove = |connection, origin: Origin| {
            let request = v1::RemoveJobRequest {
                job_id: job.to_string(),
                models,
                client_id: origin.client_id,
                sequence: origin.sequence,
            };
            async move { Stub::new(connection).remove_job(request).await }
        };
        self.caller
            .command("remove the job", CALL_TIMEOUT, remove)
            .await?;
        Ok(())
    }

    /// Has a node delete the files of removed jobs. The reply may cover only the first few jobs.
    ///
    /// # Errors
    /// If the node is down, the first job can't be cleaned, or the leader can't be found.
    pub async fn clean(
        &self,
        request: &v1::CleanNodeRequest,
    ) -> Result<v1::CleanNodeReply, ClientError> {
        let clean = |connection| async { Stub::new(connection).clean_node(request.clone()).await };
        self.caller
            .query("clean the node", CLEAN_TIMEOUT, clean)
            .await
    }
}
