//! Lists and reads the files that a job's script has written on its nodes, through the leader.

use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_proto::v1::outputs_client::OutputsClient as Stub;

use crate::error::{ClientError, explain_older_build};
use crate::jobs::{CALL_TIMEOUT, JobsClient};

impl JobsClient {
    /// The nodes that may have output files of the job.
    ///
    /// # Errors
    /// If the leader can't be found, runs an older version, or does not know the job.
    pub async fn find_outputs(&self, job: &JobId) -> Result<v1::OutputNodes, ClientError> {
        let request = v1::FindOutputsRequest {
            job_id: job.to_string(),
        };
        let find = |connection| async {
            let response = Stub::new(connection).find_outputs(request.clone()).await;
            response.map_err(explain_older_build)
        };
        let operation = "find the job's files";
        self.caller.query(operation, CALL_TIMEOUT, find).await
    }

    /// Reads a chunk of an output file on `node`, or a page of that node's file list, as `part`
    /// specifies.
    ///
    /// # Errors
    /// As [`Self::find_outputs`], and if the node is unreachable, runs an older version, or has no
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
        let read = |connection| async {
            let response = Stub::new(connection).read_outputs(request.clone()).await;
            response.map_err(explain_older_build)
        };
        let operation = "read the job's files";
        self.caller.query(operation, CALL_TIMEOUT, read).await
    }
}
