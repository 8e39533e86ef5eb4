//! Checkpoints, and the copies that agents make, verify and delete.

use convoy_common::ids::{EpochIndex, Generation, JobId, StepIndex};
use convoy_proto::v1;
use convoy_proto::v1::copied::Outcome;
use convoy_state_machine::limits::MAX_REASON_BYTES;
use convoy_state_machine::records::{Checkpoint, CheckpointKey, Holder, Slice};
use convoy_wire as words;
use convoy_wire::owner::{job_owner, parse_owner_or_derive};
use tonic::Status;

use super::incoming::{job_id, malformed};
use crate::leader::{AgentReport, Copied, CopyOutcome, CopySource, ExpectedCopy, KeptCheckpoint};

pub(super) fn which(which: &KeptCheckpoint) -> v1::KeptCheckpoint {
    v1::KeptCheckpoint {
        job_id: which.job.to_string(),
        spec_json: which.spec_json.to_string(),
        generation: which.key.generation.0,
        attempt: Some(words::attempt(which.key.attempt)),
        step: which.key.step.0,
        owner: Some(job_owner(which.owner)),
    }
}

pub(super) fn keep(checkpoint: &KeptCheckpoint, from: Vec<CopySource>) -> v1::KeepCopy {
    let source = |source: CopySource| v1::CopySource {
        node_id: source.node.to_string(),
        address: source.address,
        folder: source.folder,
    };
    v1::KeepCopy {
        which: Some(which(checkpoint)),
        from: from.into_iter().map(source).collect(),
    }
}

pub(super) fn copied(copied: v1::Copied) -> Result<Copied, Status> {
    let outcome = match copied.outcome {
        Some(Outcome::Folder(folder)) => CopyOutcome::Kept {
            folder,
            is_shared: copied.is_shared,
        },
        Some(Outcome::Deleted(_)) => CopyOutcome::Deleted,
        Some(Outcome::Failure(why)) => CopyOutcome::Failed { why },
        None => return Err(Status::invalid_argument("no outcome of a copy")),
    };
    Ok(Copied {
        job: job_id(&copied.job_id)?,
        step: StepIndex(copied.step),
        which: copied.which.map(kept).transpose()?,
        outcome,
    })
}

/// As far as it is told: nothing else is needed to delete it.
fn kept(which: v1::KeptCheckpoint) -> Result<KeptCheckpoint, Status> {
    let job = job_id(&which.job_id)?;
    Ok(KeptCheckpoint {
        owner: parse_owner_or_derive(which.owner, &job, &which.spec_json),
        job,
        spec_json: which.spec_json.into(),
        key: CheckpointKey {
            generation: Generation(which.generation),
            attempt: words::parse_attempt(which.attempt.as_ref()).map_err(malformed)?,
            step: StepIndex(which.step),
            epoch: EpochIndex(0),
            folder: String::new(),
            last: false,
        },
    })
}

pub(super) fn verify(copies: &[ExpectedCopy]) -> v1::VerifyCopies {
    let copies = copies.iter().map(|copy| v1::ExpectedCopy {
        checkpoint: Some(manifest(&copy.which.job, &copy.checkpoint)),
        has_manifest: copy.checkpoint.manifest_written,
        rehash: copy.rehash,
        write_manifest: copy.write_manifest,
    });
    v1::VerifyCopies {
        copies: copies.collect(),
    }
}

pub(super) fn verified(v1::CopiesVerified { mut problems }: v1::CopiesVerified) -> AgentReport {
    for problem in &mut problems {
        problem.truncate(problem.floor_char_boundary(MAX_REASON_BYTES));
    }
    AgentReport::CopiesVerified(problems)
}

pub(super) fn manifest(job: &JobId, checkpoint: &Checkpoint) -> v1::Manifest {
    let key = &checkpoint.key;
    v1::Manifest {
        job_id: job.to_string(),
        step: key.step.0,
        epoch: key.epoch.0,
        generation: key.generation.0,
        attempt: Some(words::attempt(key.attempt)),
        slices: checkpoint.slices.iter().map(slice).collect(),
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
