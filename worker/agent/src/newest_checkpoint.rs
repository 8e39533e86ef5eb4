//! Finds a job's newest checkpoint on this node, for the leader of a recovered cluster.

use convoy_checkpoint::{Manifest, latest};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_wire::owner::parse_job_owner;
use convoy_wire::{attempt, parse_job_id};

use crate::errors::error_text;
use crate::folders::checkpoints_claim;
use crate::worker_process::WorkerContext;

/// Answers the leader's query with the manifest of the newest checkpoint, if any. Blocks on the
/// file system. The checkpoint's data files are not verified: the worker that restores from them
/// does that.
pub(crate) fn find(context: &WorkerContext, query: v1::FindCheckpoint) -> Report {
    let newest = newest(context, &query).unwrap_or_else(|error| {
        tracing::warn!(
            job_id = query.job_id,
            "cannot search for the job's checkpoints: {}",
            error_text(&error)
        );
        None
    });
    Report::CheckpointFound(v1::CheckpointFound {
        job_id: query.job_id,
        newest,
    })
}

fn newest(
    context: &WorkerContext,
    query: &v1::FindCheckpoint,
) -> anyhow::Result<Option<v1::Manifest>> {
    let spec = context.spec(&query.spec_json)?;
    let job = parse_job_id(&query.job_id)?;
    let owner = parse_job_owner(query.owner)?;
    let Some(root) = checkpoints_claim(&spec.checkpoints.folder, &job, owner).find()? else {
        return Ok(None);
    };
    let newest = latest(&root, &job)?;
    Ok(newest.map(|(folder, manifest)| to_proto(manifest, folder.to_string_lossy().into_owned())))
}

fn to_proto(manifest: Manifest, folder: String) -> v1::Manifest {
    let slices = manifest.slices.into_iter().map(|slice| v1::Slice {
        rank: slice.rank.0,
        file: slice.file,
        bytes: slice.bytes,
        blake3: slice.blake3.0.to_vec(),
    });
    v1::Manifest {
        job_id: manifest.job.into(),
        step: manifest.step.0,
        epoch: manifest.epoch.0,
        generation: manifest.generation.0,
        attempt: Some(attempt(manifest.attempt)),
        slices: slices.collect(),
        weights_sha256: manifest.weights_sha256.0.to_vec(),
        folder,
        r#final: manifest.is_final,
        holders: Vec::new(),
        best: false,
    }
}
