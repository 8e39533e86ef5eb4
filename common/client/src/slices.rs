//! Downloads a checkpoint slice (the part that one worker wrote) in chunks, through the leader.

use convoy_common::ids::{JobId, NodeId, Rank, StepIndex};
use convoy_proto::v1;

use crate::error::ClientError;
use crate::jobs::{CALL_TIMEOUT, JobsClient, stub};

/// A slice of a checkpoint, and a node that may have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SliceLocation {
    pub job: JobId,
    /// The number of steps completed at the checkpoint.
    pub step: StepIndex,
    /// The worker that wrote the slice, according to the manifest.
    pub rank: Rank,
    /// The node to read from.
    pub node: NodeId,
}

impl JobsClient {
    /// Reads [`convoy_common::limits::MAX_LOG_PART_BYTES`] bytes from `offset`, or fewer at the end
    /// of the slice.
    ///
    /// # Errors
    /// If the leader can't be found, the checkpoint is no longer retained or not on that node, or
    /// the node is unreachable.
    pub async fn read_slice(
        &self,
        slice: &SliceLocation,
        offset: u64,
    ) -> Result<Vec<u8>, ClientError> {
        let request = v1::ReadSliceRequest {
            job_id: slice.job.to_string(),
            step: slice.step.0,
            rank: slice.rank.0,
            offset,
            node_id: slice.node.to_string(),
        };
        let read = |connection| async { stub(connection).read_slice(request.clone()).await };
        let part = self.caller.query("read the checkpoint", CALL_TIMEOUT, read);
        Ok(part.await?.bytes)
    }
}
