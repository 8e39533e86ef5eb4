//! Protobuf conversions for reading slices (one worker's file of a checkpoint), loss files and
//! output files.

use convoy_common::ids::{Rank, StepIndex};
use convoy_proto::v1;
use tonic::Status;

use super::incoming::{job_id, node_id};
use crate::leader::{FolderPart, FolderQuery, FolderRead, SliceFile, SliceQuery};

/// The longest file name on Linux.
const MAX_NAME_BYTES: usize = 255;

pub(in crate::api) fn parse_query(request: v1::ReadSliceRequest) -> Result<SliceQuery, Status> {
    Ok(SliceQuery {
        job: job_id(&request.job_id)?,
        step: StepIndex(request.step),
        rank: Rank(request.rank),
        offset: request.offset,
        node: node_id(request.node_id)?,
    })
}

/// Asks an agent for part of a checkpoint file. All file reads reuse the `ReadLog` directive.
pub(super) fn read_slice(request: u64, file: SliceFile) -> v1::ReadLog {
    let slice = v1::SliceWanted {
        job_id: file.job.to_string(),
        step: file.step.0,
        folder: file.folder,
        file: file.file,
        offset: file.offset,
    };
    v1::ReadLog {
        request,
        slice: Some(slice),
        ..Default::default()
    }
}

pub(in crate::api) fn parse_losses_query(
    request: v1::ReadLossesRequest,
) -> Result<FolderQuery, Status> {
    let part = request.part.unwrap_or_default();
    if part.file.len().max(part.list_after.len()) > MAX_NAME_BYTES {
        let reason = format!("a file name must be at most {MAX_NAME_BYTES} bytes long");
        return Err(Status::invalid_argument(reason));
    }
    Ok(FolderQuery {
        job: job_id(&request.job_id)?,
        node: node_id(request.node_id)?,
        part: FolderPart::Losses {
            file: part.file,
            offset: part.offset,
            list_after: part.list_after,
        },
    })
}

/// Asks an agent for part of a job's loss files (its recorded per-sample losses) or output files.
pub(super) fn read_folder(read: FolderRead) -> v1::ReadLog {
    let job_id = read.query.job.to_string();
    let spec_json = read.spec_json.to_string();
    let mut directive = v1::ReadLog {
        request: read.request,
        owner: Some(convoy_wire::owner::job_owner(read.owner)),
        ..Default::default()
    };
    match read.query.part {
        FolderPart::Losses {
            file,
            offset,
            list_after,
        } => {
            let part = v1::LossesPart {
                file,
                offset,
                list_after,
            };
            directive.losses = Some(Box::new(v1::LossesWanted {
                job_id,
                spec_json,
                part: Some(part),
            }));
        }
        FolderPart::Outputs(part) => {
            let folder = Some(v1::JobFolder {
                lists_links: false,
                job_id,
                spec_json,
                owner_token: read.owner.token.0,
            });
            directive.outputs = Some(Box::new(v1::OutputsWanted { folder, part }));
        }
    }
    directive
}
