//! Lists and reads the files that a job's script has written on its nodes, through the leader.

use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_proto::v1::outputs_client::OutputsClient as Stub;

use crate::error::ClientError;
use crate::jobs::{CALL_TIMEOUT, JobsClient};

impl JobsClient {
    /// The nodes that may have output files of the job.
    ///
    /// # Errors
    /// If the leader can't be found, or does not know the job.
    pub async fn find_outputs(&self, job: &JobId) -> Result<v1::OutputNodes, ClientError> {
        let request = v1::FindOutputsRequest {
            job_id: job.to_string(),
        };
        let find = |connection| async { Stub::new(connection).find_outputs(request.clone()).await };
        let operation = "find the job's files";
        self.caller.query(operation, CALL_TIMEOUT, find).await
    }

    /// Reads a chunk of an output file on `node`, or a page of that node's file list, as `part`
    /// specifies.
    ///
    /// # Errors
    /// As [`Self::find_outputs`], and if the node is unreachable, or has no
    /// such file.
    pub async fn read_outputs(
        &self,
        job: &JobId,
        node: &str,
        part: v1::OutputsPart,
    ) -> Result<v1::OutputsReply, ClientError> {
        let request = v1::ReadOutputsRequest {
            job_id: job.to_string(),
            node_id: node.to_owned(),
            part: Some(part),
        };
        let read = |connection| async { Stub::new(connection).read_outputs(request.clone()).await };
        let operation = "read the job's files";
        self.caller.query(operation, CALL_TIMEOUT, read).await
    }
}
