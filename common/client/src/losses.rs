//! Lists and reads the files in which workers record the losses of a job's samples, through the
//! leader.

use convoy_common::ids::{JobId, NodeId};
use convoy_proto::v1;
use prost::Message;
use tonic::{Response, Status};

use crate::error::ClientError;
use crate::jobs::{CALL_TIMEOUT, JobsClient, stub};

/// Each worker process writes one file. The limit keeps a faulty agent from sending pages forever.
const MAX_LOSS_FILES: usize = 1 << 20;

impl JobsClient {
    /// Lists the job's loss files that `node` can read, sorted by name. The list is empty if the
    /// node has no folder for the job. Nodes that share a folder list the same files.
    ///
    /// # Errors
    /// If the leader can't be found, or the node is unreachable.
    pub async fn list_loss_files(
        &self,
        job: &JobId,
        node: &NodeId,
    ) -> Result<Vec<v1::LossFile>, ClientError> {
        let mut files: Vec<v1::LossFile> = Vec::new();
        loop {
            let list_after = files.last().map(|last| last.name.clone());
            let part = v1::LossesPart {
                list_after: list_after.unwrap_or_default(),
                ..Default::default()
            };
            let parse = |bytes: Vec<u8>| match v1::LossFiles::decode(bytes.as_slice()) {
                Ok(page) if files.len() < MAX_LOSS_FILES => Ok(page.files),
                Ok(_) | Err(_) => Err(Status::data_loss(
                    "the node sent a malformed list of loss files",
                )),
            };
            let page = self.read_losses(job, node, part, parse).await?;
            if page.is_empty() {
                return Ok(files);
            }
            files.extend(page);
        }
    }

    /// Reads [`convoy_common::limits::MAX_LOG_PART_BYTES`] bytes from `offset`, or fewer at the end
    /// of the file, which grows while its worker trains.
    ///
    /// # Errors
    /// As [`Self::list_loss_files`], and if the node has no such file.
    pub async fn read_loss_file(
        &self,
        job: &JobId,
        node: &NodeId,
        name: &str,
        offset: u64,
    ) -> Result<Vec<u8>, ClientError> {
        let part = v1::LossesPart {
            file: name.to_owned(),
            offset,
            ..Default::default()
        };
        self.read_losses(job, node, part, Ok).await
    }

    async fn read_losses<T>(
        &self,
        job: &JobId,
        node: &NodeId,
        part: v1::LossesPart,
        parse: impl Fn(Vec<u8>) -> Result<T, Status>,
    ) -> Result<T, ClientError> {
        let request = v1::ReadLossesRequest {
            job_id: job.to_string(),
            node_id: node.to_string(),
            part: Some(part),
        };
        let read = |connection| async {
            let response = stub(connection).read_losses(request.clone()).await?;
            parse(response.into_inner().bytes).map(Response::new)
        };
        let operation = "read the recorded losses";
        self.caller.query(operation, CALL_TIMEOUT, read).await
    }
}
