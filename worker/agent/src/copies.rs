//! Checkpoint replication. Each agent serves its node's checkpoints and, when the leader asks,
//! copies checkpoints from other nodes. When a node is drained, the job's loss files and output
//! files are copied in the same way.
//!
//! **Invariant:** only committed checkpoints are served as checkpoints, and files are served only
//! to authenticated peers. A copy gets its manifest only when it is complete and verified.

pub(crate) mod abandoned;
pub(crate) mod bucket;
mod download;
mod earlier_files;
mod job_files;
mod job_folder;
mod remote_folder;
mod serving;
mod transfer;
mod verification;

use std::path::PathBuf;

use anyhow::Context;
use convoy_checkpoint::{
    FolderClaim, Manifest, checkpoint_folder, delete, delete_slices, read_manifest,
};
use convoy_common::ids::{Attempt, Generation, JobId, StepIndex};
use convoy_files::FileError;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::v1::copied::Outcome;
use convoy_wire::owner::parse_job_owner;
use convoy_wire::{parse_attempt, parse_job_id};
use tokio::sync::Mutex;

use crate::errors::error_text;
use crate::folders::checkpoints_claim;
use crate::worker_process::WorkerContext;

pub(crate) use earlier_files::{Restoration, Restored};
pub(crate) use job_files::copy_job_files;
pub(crate) use job_folder::find as find_job_folder;
pub(crate) use serving::CheckpointServer;
pub(crate) use verification::verify;

/// Serializes operations on copies, since concurrent copies of one checkpoint would conflict.
///
/// The value is the folder of the last copy made here. A checkpoint that is already present is
/// normally reported as being on a shared file system. That would be wrong if this agent has just
/// copied it and a new leader repeats the request.
static COPY_LOCK: Mutex<Option<PathBuf>> = Mutex::const_new(None);

/// Identifies a committed checkpoint and its folder on this node, which may not exist.
struct CheckpointLocation {
    job: JobId,
    generation: Generation,
    attempt: Attempt,
    step: StepIndex,
    /// The parent of the job's checkpoint folder.
    root: PathBuf,
}

impl CheckpointLocation {
    /// `locate` finds or claims the job's checkpoint root on this node. Returns `None` if it finds
    /// none.
    fn parse(
        context: &WorkerContext,
        checkpoint: &v1::KeptCheckpoint,
        locate: impl FnOnce(FolderClaim<'_>) -> Result<Option<PathBuf>, FileError>,
    ) -> anyhow::Result<Option<Self>> {
        let spec = context.spec(&checkpoint.spec_json)?;
        let job = parse_job_id(&checkpoint.job_id)?;
        let owner = parse_job_owner(checkpoint.owner)?;
        let Some(root) = locate(checkpoints_claim(&spec.checkpoints.folder, &job, owner))? else {
            return Ok(None);
        };
        Ok(Some(Self {
            job,
            generation: Generation(checkpoint.generation),
            attempt: parse_attempt(checkpoint.attempt.as_ref())?,
            step: StepIndex(checkpoint.step),
            root,
        }))
    }

    fn folder(&self) -> PathBuf {
        checkpoint_folder(&self.root, &self.job, self.step)
    }

    /// Whether `manifest` describes this checkpoint.
    fn matches(&self, manifest: &Manifest) -> bool {
        let expected = (&self.job, self.step, self.generation, self.attempt);
        expected
            == (
                &manifest.job,
                manifest.step,
                manifest.generation,
                manifest.attempt,
            )
    }

    /// The checkpoint's manifest, if it is on this node.
    fn local_manifest(&self) -> Option<Manifest> {
        let manifest = read_manifest(&self.folder()).ok();
        manifest.filter(|manifest| self.matches(manifest))
    }

    async fn is_intact(&self) -> bool {
        let (folder, Some(manifest)) = (self.folder(), self.local_manifest()) else {
            return false;
        };
        let rehash = false;
        let verify = move || verification::verify_slices(&folder, &manifest.slices, rehash);
        matches!(tokio::task::spawn_blocking(verify).await, Ok(Ok(())))
    }
}

/// Ensures that this node has an intact copy of a checkpoint. Returns the report for the
/// coordinator.
pub(crate) async fn ensure_copy(context: &WorkerContext, order: v1::KeepCopy) -> Report {
    let v1::KeepCopy {
        which: checkpoint,
        from: sources,
        in_bucket,
        is_confined,
    } = order;
    let checkpoint = checkpoint.unwrap_or_default();
    let (job_id, step) = (&checkpoint.job_id, checkpoint.step);
    // Whether the checkpoint was here without this agent copying it, as on a shared file system.
    let mut is_shared = false;
    let copy = async {
        let mut last_copied = COPY_LOCK.lock().await;
        if is_confined && in_bucket.is_some() {
            // The download uses this node's credentials, so check that this non-admin user's job
            // may use the bucket. Starting a worker does the same, but none may have started here.
            let job = parse_job_id(job_id)?;
            let owner = parse_job_owner(checkpoint.owner)?;
            context.confinement.check_outputs(
                &context.spec(&checkpoint.spec_json)?,
                &job,
                owner.token,
            )?;
        }
        let has_no_source = sources.is_empty() && in_bucket.is_none();
        // Without a source nothing can be written, so don't create a folder for the job.
        let location =
            CheckpointLocation::parse(context, &checkpoint, |claim| match has_no_source {
                true => claim.find(),
                false => claim.claim().map(Some),
            })?;
        let location = location.context(
            "the checkpoint is not on this node, and no node that has the checkpoint can be \
             reached",
        )?;
        if !location.is_intact().await {
            // Try the other nodes first, and the bucket only if that fails.
            let copied = download::download(context, &location, sources).await;
            match in_bucket.filter(|_| copied.is_err()) {
                Some(manifest) => {
                    bucket::download(context.spec(&checkpoint.spec_json)?, &location, *manifest)
                        .await?
                }
                None => copied?,
            }
            *last_copied = Some(location.folder());
        }
        // If this agent did not make the copy, now or last time, it was already here.
        is_shared = *last_copied != Some(location.folder());
        anyhow::Ok(location.folder())
    };
    let outcome = match copy.await {
        Ok(folder) => {
            tracing::info!(job_id, step, is_shared, folder = %folder.display(), "stored a checkpoint copy");
            Outcome::Folder(folder.to_string_lossy().into_owned())
        }
        Err(error) => Outcome::Failure(error_text(&error)),
    };
    copy_report(checkpoint, outcome, is_shared)
}

/// Deletes a copy that is no longer retained. Returns the report for the coordinator.
pub(crate) fn delete_copy(context: &WorkerContext, checkpoint: v1::KeptCheckpoint) -> Report {
    let (job_id, step) = (&checkpoint.job_id, checkpoint.step);
    let try_delete = || {
        let _guard = COPY_LOCK.blocking_lock();
        let Some(location) = CheckpointLocation::parse(context, &checkpoint, |claim| claim.find())?
        else {
            return Ok(());
        };
        let deleted = match location.local_manifest() {
            Some(manifest) => delete(&location.root, &manifest),
            // There is no manifest if the worker that should have written it was lost.
            None => delete_slices(
                &location.root,
                (&location.job, location.step),
                (location.generation, location.attempt),
            ),
        };
        deleted
            .map(drop)
            .with_context(|| format!("cannot delete {}", location.folder().display()))
    };
    if let Err(error) = try_delete() {
        tracing::warn!(job_id, step, %error, "cannot delete a checkpoint copy");
    }
    // Deletion is best effort, so it is reported as done even after an error.
    let is_shared = false;
    copy_report(checkpoint, Outcome::Deleted(true), is_shared)
}

fn copy_report(checkpoint: v1::KeptCheckpoint, outcome: Outcome, is_shared: bool) -> Report {
    Report::Copied(v1::Copied {
        job_id: checkpoint.job_id.clone(),
        step: checkpoint.step,
        outcome: Some(outcome),
        which: Some(checkpoint),
        is_shared,
    })
}
