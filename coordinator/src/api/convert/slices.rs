//! Protobuf conversions for reading a slice (one worker's file of a checkpoint) in parts.

use convoy_common::ids::{Rank, StepIndex};
use convoy_proto::v1;
use tonic::Status;

use super::incoming::{job_id, node_id};
use crate::leader::{SliceFile, SliceQuery};

pub(in crate::api) fn parse_query(request: v1::ReadSliceRequest) -> Result<SliceQuery, Status> {
    Ok(SliceQuery {
        job: job_id(&request.job_id)?,
        step: StepIndex(request.step),
        rank: Rank(request.rank),
        offset: request.offset,
        node: node_id(request.node_id)?,
    })
}

pub(super) fn file(file: SliceFile) -> v1::SliceWanted {
    v1::SliceWanted {
        job_id: file.job.to_string(),
        step: file.step.0,
        folder: file.folder,
        file: file.file,
        offset: file.offset,
    }
}
