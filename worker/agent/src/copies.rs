//! Checkpoints go from node to node: agents let each other read those of their nodes, and copy what should not lie on one node alone.
//!
//! **Invariant:** only committed checkpoints are read, by whoever proves the cluster key, and a copy has a manifest only once all of it is
//! there and is what the manifest says.

mod serving;
mod taking;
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
use convoy_wire::owner::parse_owner_or_derive;
use convoy_wire::{parse_attempt, parse_job_id};
use tokio::sync::Mutex;

use crate::folders::checkpoints_claim;
use crate::life::Workplace;

pub(crate) use serving::Shelf;
pub(crate) use verification::verify;

/// What is done about copies, one thing after the other: two copies of one checkpoint would be in each other's way.
/// It holds the folder of the last copy made here, which a new leader may ask for again.
static TURN: Mutex<Option<PathBuf>> = Mutex::const_new(None);

/// A committed checkpoint, and where it lies on this node if it does.
struct Wanted {
    job: JobId,
    generation: Generation,
    attempt: Attempt,
    step: StepIndex,
    /// The folder above the job's own.
    root: PathBuf,
}

impl Wanted {
    /// None if `locate` finds no root for the job.
    fn parse(
        workplace: &Workplace,
        which: &v1::KeptCheckpoint,
        locate: impl FnOnce(FolderClaim<'_>) -> Result<Option<PathBuf>, FileError>,
    ) -> anyhow::Result<Option<Self>> {
        let spec = workplace.spec(&which.spec_json)?;
        let job = parse_job_id(&which.job_id)?;
        let owner = parse_owner_or_derive(which.owner, &job, &which.spec_json);
        let Some(root) = locate(checkpoints_claim(&spec.checkpoints.folder, &job, owner))? else {
            return Ok(None);
        };
        Ok(Some(Self {
            job,
            generation: Generation(which.generation),
            attempt: parse_attempt(which.attempt.as_ref())?,
            step: StepIndex(which.step),
            root,
        }))
    }

    fn folder(&self) -> PathBuf {
        checkpoint_folder(&self.root, &self.job, self.step)
    }

    /// Whether a manifest is that of this very checkpoint.
    fn is_of(&self, manifest: &Manifest) -> bool {
        let ours = (&self.job, self.step, self.generation, self.attempt);
        ours == (
            &manifest.job,
            manifest.step,
            manifest.generation,
            manifest.attempt,
        )
    }

    /// Its manifest, if it lies here.
    fn found(&self) -> Option<Manifest> {
        let found = read_manifest(&self.folder()).ok();
        found.filter(|found| self.is_of(found))
    }

    async fn is_intact(&self) -> bool {
        let (folder, Some(manifest)) = (self.folder(), self.found()) else {
            return false;
        };
        let verify = move || verification::verify_slices(&folder, &manifest.slices, false);
        matches!(tokio::task::spawn_blocking(verify).await, Ok(Ok(())))
    }
}

/// Sees to it that this node keeps a checkpoint; what the coordinator is told.
pub(crate) async fn keep(workplace: &Workplace, order: v1::KeepCopy) -> Report {
    let v1::KeepCopy { which, from } = order;
    let which = which.unwrap_or_default();
    let (job_id, step) = (&which.job_id, which.step);
    let mut is_shared = false;
    let kept = async {
        let mut last_made = TURN.lock().await;
        let wanted = Wanted::parse(workplace, &which, |claim| match from.is_empty() {
            true => claim.find(),
            false => claim.claim().map(Some),
        })?;
        let wanted = wanted.context(
            "the job has no folder here, and no node that has the checkpoint can be reached",
        )?;
        if !wanted.is_intact().await {
            taking::take(workplace, &wanted, from).await?;
            *last_made = Some(wanted.folder());
        }
        is_shared = *last_made != Some(wanted.folder());
        anyhow::Ok(wanted.folder())
    };
    let outcome = match kept.await {
        Ok(folder) => {
            tracing::info!(job_id, step, is_shared, folder = %folder.display(), "keeps a copy of a checkpoint");
            Outcome::Folder(folder.to_string_lossy().into_owned())
        }
        Err(error) => Outcome::Failure(format!("{error:#}")),
    };
    copied(which, outcome, is_shared)
}

/// Deletes a copy that is not kept any more; what the coordinator is told.
pub(crate) fn drop_copy(workplace: &Workplace, which: v1::KeptCheckpoint) -> Report {
    let (job_id, step) = (&which.job_id, which.step);
    let deleted = || {
        let _turn = TURN.blocking_lock();
        let Some(wanted) = Wanted::parse(workplace, &which, |claim| claim.find())? else {
            return Ok(());
        };
        let deleted = match wanted.found() {
            Some(manifest) => delete(&wanted.root, &manifest),
            // Whoever should have written it was gone.
            None => delete_slices(
                &wanted.root,
                (&wanted.job, wanted.step),
                (wanted.generation, wanted.attempt),
            ),
        };
        deleted
            .map(drop)
            .with_context(|| format!("cannot delete {}", wanted.folder().display()))
    };
    if let Err(error) = deleted() {
        tracing::warn!(job_id, step, %error, "a copy of a checkpoint stays");
    }
    copied(which, Outcome::Deleted(true), false)
}

fn copied(which: v1::KeptCheckpoint, outcome: Outcome, is_shared: bool) -> Report {
    Report::Copied(v1::Copied {
        job_id: which.job_id.clone(),
        step: which.step,
        outcome: Some(outcome),
        which: Some(which),
        is_shared,
    })
}
