//! Protobuf conversions for the search after a cluster is recovered from a backup, in which agents
//! look for checkpoints that are newer than the backup.

use convoy_common::ids::{EpochIndex, Generation, Rank, StepIndex};
use convoy_proto::v1;
use convoy_state_machine::records::{Checkpoint, CheckpointKey, Digest, Slice};
use convoy_wire as common_wire;
use tonic::Status;

use super::incoming::job_id;
use crate::leader::{AgentReport, CheckpointQuery};

pub(super) fn query(query: &CheckpointQuery) -> v1::FindCheckpoint {
    v1::FindCheckpoint {
        job_id: query.job.to_string(),
        spec_json: query.spec_json.to_string(),
        owner: Some(common_wire::owner::job_owner(query.owner)),
    }
}

pub(super) fn parse_found(found: v1::CheckpointFound) -> Result<AgentReport, Status> {
    Ok(AgentReport::CheckpointFound {
        job: job_id(&found.job_id)?,
        newest: found.newest.map(checkpoint).transpose()?.map(Box::new),
    })
}

fn checkpoint(manifest: v1::Manifest) -> Result<Checkpoint, Status> {
    let slice = |slice: v1::Slice| Slice {
        rank: Rank(slice.rank),
        file: slice.file,
        bytes: slice.bytes,
        blake3: Digest(slice.blake3),
    };
    Ok(Checkpoint {
        key: CheckpointKey {
            generation: Generation(manifest.generation),
            attempt: common_wire::parse_attempt(manifest.attempt.as_ref())?,
            step: StepIndex(manifest.step),
            epoch: EpochIndex(manifest.epoch),
            folder: manifest.folder,
            last: manifest.r#final,
        },
        slices: manifest.slices.into_iter().map(slice).collect(),
        weights_sha256: Digest(manifest.weights_sha256),
        manifest_written: true,
        holders: Vec::new(),
    })
}
