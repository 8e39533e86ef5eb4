//! Finds the checkpoint that a command is given: by its job, or by a folder.

mod download;
mod model_file;
pub(crate) mod of_job;
mod place;

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use convoy_checkpoint::{
    ExportReport, MANIFEST_FILE, Manifest, Overwrite, StoredCheckpoint, checkpoint_folder,
    export_stored, find_manifest, read_manifest,
};
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::{count, grouped};
use convoy_common::ids::{JobId, StepIndex};

use crate::arguments::CheckpointChoice;
use crate::commands::block_on;
use crate::job_place::{FoundJob, JobPlace};

pub(crate) use model_file::{ModelFile, resolve_init};

/// One whose slices are read and verified.
pub(crate) struct Checkpoint {
    pub(crate) manifest: Manifest,
    pub(crate) stored: StoredCheckpoint,
}

impl Checkpoint {
    /// `named` is a manifest, a folder, or else a job.
    pub(crate) fn find(
        named: &Path,
        choice: CheckpointChoice,
        place: &JobPlace,
    ) -> anyhow::Result<Self> {
        let Some(job) = job_named(named) else {
            let path = manifest_in(named, choice, place)?;
            let manifest = read_manifest(&path)?;
            let stored =
                StoredCheckpoint::open(path.parent().unwrap_or(Path::new(".")), &manifest)?;
            return Ok(Self { manifest, stored });
        };
        let read = async |found: &FoundJob| of_job::read(found, choice, |_| Ok(())).await;
        block_on(place.with_job(&job, read)).with_context(|| {
            format!("there is no file or folder {job}, and no model of a job of that name came from a cluster or a run")
        })
    }

    /// Writes its model as a safetensors file.
    pub(crate) fn export(&self, out: &Path, may_replace: bool) -> anyhow::Result<ExportReport> {
        let overwrite = match may_replace {
            true => Overwrite::Replace,
            false => Overwrite::Refuse,
        };
        Ok(export_stored(
            &self.stored,
            self.manifest.clone(),
            out,
            overwrite,
        )?)
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Manifest {
            job, step, epoch, ..
        } = &self.manifest;
        let (steps, epochs) = (count(step.0, "step"), count(epoch.0.into(), "epoch"));
        write!(f, "job {job} after {steps} ({epochs})")
    }
}

/// The job that `named` stands for, unless it is a file or folder.
pub(crate) fn job_named(named: &Path) -> Option<JobId> {
    let text = named.to_str().filter(|_| !named.exists())?;
    let (_, number) = text.rsplit_once('-')?;
    number.parse::<u64>().ok()?;
    JobId::try_from(text.to_owned()).ok()
}

/// The path of the chosen manifest in a folder of this machine.
pub(crate) fn manifest_in(
    folder: &Path,
    choice: CheckpointChoice,
    place: &JobPlace,
) -> anyhow::Result<PathBuf> {
    let shown = folder.display();
    ensure!(
        folder.exists(),
        "there is no file or folder {shown}: name a job, the folder of its checkpoints, or one of them"
    );
    let newest = find_manifest(folder)?;
    if choice.step.is_none() && !choice.best {
        return Ok(newest);
    }
    if !folder.is_dir() || folder.join(MANIFEST_FILE).exists() {
        return Err(no_choice(folder).into());
    }
    let job = read_manifest(&newest)?.job;
    let best = async |found: &FoundJob| of_job::best(&found.view);
    let best = choice
        .best
        .then(|| block_on(place.with_job(&job, best)))
        .transpose();
    let best = best.with_context(|| {
        format!("only job {job} knows its best checkpoint: name one with --step instead")
    })?;
    let step = best
        .as_ref()
        .map_or(StepIndex(choice.step.unwrap_or(0)), |best| best.step);
    let usual = checkpoint_folder(Path::new(""), &job, step);
    let path = folder
        .join(usual.file_name().unwrap_or_default())
        .join(MANIFEST_FILE);
    ensure!(
        path.is_file(),
        "{shown} has no checkpoint after step {}",
        grouped(step.0)
    );
    if let Some(best) = best {
        ensure!(
            read_manifest(&path)?.weights_sha256 == best.weights_sha256,
            "{shown} is of another job {job} than the one that was found: name its --work-dir or --cluster"
        );
    }
    Ok(path)
}

fn no_choice(named: &Path) -> UsageError {
    UsageError(format!(
        "{} holds one model, so --best and --step have nothing to choose from: name its job instead",
        named.display()
    ))
}
