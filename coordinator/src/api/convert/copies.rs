//! Protobuf conversions for checkpoints and for the copies that agents create, verify and delete.

use convoy_common::ids::{EpochIndex, Generation, JobId, StepIndex};
use convoy_proto::v1;
use convoy_proto::v1::copied::Outcome;
use convoy_state_machine::limits::MAX_REASON_BYTES;
use convoy_state_machine::records::{Checkpoint, CheckpointKey, Holder, Slice};
use convoy_wire as common_wire;
use convoy_wire::owner::{job_owner, parse_job_owner};
use tonic::Status;

use super::incoming::job_id;
use crate::leader::{
    AgentReport, CheckpointRef, CopyOutcome, CopyReport, CopySource, DeleteAbandonedSlices,
    ExpectedCopy, KeepCopy, SyncBucket, SyncedBucket,
};

pub(super) fn checkpoint_ref(checkpoint: &CheckpointRef) -> v1::KeptCheckpoint {
    v1::KeptCheckpoint {
        job_id: checkpoint.job.to_string(),
        spec_json: checkpoint.spec_json.to_string(),
        generation: checkpoint.key.generation.0,
        attempt: Some(common_wire::attempt(checkpoint.key.attempt)),
        step: checkpoint.key.step.0,
        owner: Some(job_owner(checkpoint.owner)),
    }
}

pub(super) fn delete_abandoned_slices(order: DeleteAbandonedSlices) -> v1::DeleteAbandonedSlices {
    let complete = checkpoint_ref(&order.complete);
    let slice = |(step, file): (StepIndex, String)| v1::CommittedSlice { step: step.0, file };
    v1::DeleteAbandonedSlices {
        job_id: complete.job_id,
        spec_json: complete.spec_json,
        owner: complete.owner,
        step: complete.step,
        attempt: complete.attempt,
        committed: order.committed.into_iter().map(slice).collect(),
    }
}

pub(super) fn keep_copy(order: KeepCopy) -> v1::KeepCopy {
    let source = |source: CopySource| v1::CopySource {
        node_id: source.node.to_string(),
        address: source.address,
        folder: source.folder,
    };
    v1::KeepCopy {
        which: Some(checkpoint_ref(&order.target)),
        from: order.sources.into_iter().map(source).collect(),
        in_bucket: order
            .in_bucket
            .map(|stored| manifest(&order.target.job, &stored).into()),
        is_confined: order.is_confined,
    }
}

pub(super) fn sync_bucket(order: SyncBucket) -> v1::SyncBucket {
    v1::SyncBucket {
        job_id: order.job.to_string(),
        spec_json: order.spec_json.to_string(),
        owner: Some(job_owner(order.owner)),
        is_confined: order.is_confined,
        checkpoint: order
            .checkpoint
            .map(|stored| manifest(&order.job, &stored).into()),
        kept: order.kept,
        record: order.record,
        revision: Some(common_wire::attempt(order.revision)),
        inputs: common_wire::inputs::pins(&order.inputs),
        began_unix_ms: order.began_unix_ms,
    }
}

pub(super) fn parse_synced(synced: v1::BucketSynced) -> AgentReport {
    AgentReport::BucketSynced(match synced.failure {
        Some(reason) => Err(reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].to_owned()),
        None => Ok(SyncedBucket {
            address: synced.address,
            uploaded: synced.uploaded,
            related_jobs: synced.related_jobs,
        }),
    })
}

pub(super) fn parse_copied(copied: v1::Copied) -> Result<CopyReport, Status> {
    let outcome = match copied.outcome {
        Some(Outcome::Folder(folder)) => CopyOutcome::Stored {
            folder,
            is_shared: copied.is_shared,
        },
        Some(Outcome::Deleted(_)) => CopyOutcome::Deleted,
        Some(Outcome::Failure(reason)) => CopyOutcome::Failed { reason },
        None => {
            return Err(Status::invalid_argument(
                "the outcome is missing from an agent's report of a checkpoint copy",
            ));
        }
    };
    Ok(CopyReport {
        job: job_id(&copied.job_id)?,
        step: StepIndex(copied.step),
        target: copied.which.map(parse_checkpoint_ref).transpose()?,
        outcome,
    })
}

/// Parses the checkpoint that a copy report is about. Fields that the message lacks get defaults,
/// because they aren't needed to delete the copy.
fn parse_checkpoint_ref(checkpoint: v1::KeptCheckpoint) -> Result<CheckpointRef, Status> {
    let job = job_id(&checkpoint.job_id)?;
    Ok(CheckpointRef {
        owner: parse_job_owner(checkpoint.owner)?,
        job,
        spec_json: checkpoint.spec_json.into(),
        key: CheckpointKey {
            generation: Generation(checkpoint.generation),
            attempt: common_wire::parse_attempt(checkpoint.attempt.as_ref())?,
            step: StepIndex(checkpoint.step),
            epoch: EpochIndex(0),
            folder: String::new(),
            last: false,
        },
    })
}

pub(super) fn verify_copies(copies: &[ExpectedCopy]) -> v1::VerifyCopies {
    let copies = copies.iter().map(|copy| v1::ExpectedCopy {
        checkpoint: Some(manifest(&copy.target.job, &copy.checkpoint)),
        has_manifest: copy.checkpoint.manifest_written,
        rehash: copy.rehash,
        write_manifest: copy.write_manifest,
    });
    v1::VerifyCopies {
        copies: copies.collect(),
    }
}

pub(super) fn parse_verified(
    v1::CopiesVerified { mut problems }: v1::CopiesVerified,
) -> AgentReport {
    for problem in &mut problems {
        problem.truncate(problem.floor_char_boundary(MAX_REASON_BYTES));
    }
    AgentReport::CopiesVerified(problems)
}

pub(super) fn manifest(job: &JobId, checkpoint: &Checkpoint) -> v1::Manifest {
    v1::Manifest {
        slices: checkpoint.slices.iter().map(slice).collect(),
        ..manifest_without_slices(job, checkpoint)
    }
}

/// A checkpoint's manifest without the list of slices (the files that the workers wrote).
pub(super) fn manifest_without_slices(job: &JobId, checkpoint: &Checkpoint) -> v1::Manifest {
    let key = &checkpoint.key;
    v1::Manifest {
        job_id: job.to_string(),
        step: key.step.0,
        epoch: key.epoch.0,
        generation: key.generation.0,
        attempt: Some(common_wire::attempt(key.attempt)),
        slices: Vec::new(),
        weights_sha256: checkpoint.weights_sha256.0.clone(),
        folder: key.folder.clone(),
        r#final: key.last,
        holders: checkpoint.holders.iter().map(holder).collect(),
        best: false,
    }
}

fn holder(holder: &Holder) -> v1::Holder {
    v1::Holder {
        node_id: holder.node.to_string(),
        folder: holder.folder.clone(),
        is_shared: holder.is_shared,
    }
}

fn slice(slice: &Slice) -> v1::Slice {
    v1::Slice {
        rank: slice.rank.0,
        file: slice.file.clone(),
        bytes: slice.bytes,
        blake3: slice.blake3.0.clone(),
    }
}
