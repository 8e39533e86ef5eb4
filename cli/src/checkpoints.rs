//! Resolves a command's checkpoint argument (a job id, a folder or a manifest) to a verified
//! checkpoint.

mod download;
pub(crate) mod from_job;
mod model_file;
mod sources;

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use convoy_checkpoint::{
    ExportReport, MANIFEST_FILE, Manifest, Overwrite, StoredCheckpoint, checkpoint_folder,
    export_stored, find_manifest, read_manifest,
};
use convoy_cli::block_on;
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::{count, grouped};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, StepIndex};

use crate::job_locator::{JobLocator, JobSource, LocatedJob};
use crate::trust::Author;

pub(crate) use model_file::{ModelArgument, ModelFile, resolve_init};

/// Selects one of a job's checkpoints.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct CheckpointChoice {
    /// Step of the checkpoint, as `convoy checkpoint ls` prints it; the newest one by default.
    #[arg(long)]
    pub(crate) step: Option<u64>,
    /// Use the best checkpoint, by accuracy or by `training.best_by`. Fails if it was not kept
    /// (`checkpoints.keep_best`).
    #[arg(long, conflicts_with = "step")]
    pub(crate) best: bool,
}

impl CheckpointChoice {
    pub(crate) fn at(step: u64) -> Self {
        let (step, best) = (Some(step), false);
        Self { step, best }
    }
}

/// A checkpoint whose slices (one file per rank) have been read and verified.
pub(crate) struct Checkpoint {
    pub(crate) manifest: Manifest,
    pub(crate) stored: StoredCheckpoint,
}

impl Checkpoint {
    /// `source` is the path of a manifest or folder, a job's address in a bucket, or a job id.
    pub(crate) fn find(
        source: &Path,
        choice: CheckpointChoice,
        locator: &JobLocator,
    ) -> anyhow::Result<Self> {
        Ok(Self::find_with_author(source, choice, locator)?.0)
    }

    /// Like [`Self::find`], but also returns who wrote the checkpoint, which a command needs to
    /// know before it runs the checkpoint's network.
    pub(crate) fn find_with_author(
        source: &Path,
        choice: CheckpointChoice,
        locator: &JobLocator,
    ) -> anyhow::Result<(Self, Author)> {
        let read_job = |job: &JobSource| {
            block_on(locator.with_source(job, async |located: &LocatedJob| {
                let checkpoint = from_job::read(located, choice, |_| Ok(())).await?;
                Ok((checkpoint, Author::from_source(job, located).await?))
            }))
        };
        // Try a bucket address first, then a local path, then a job id.
        if let Ok(job @ JobSource::Bucket(_)) = source.to_string_lossy().parse::<JobSource>() {
            return read_job(&job);
        }
        let Some(job) = as_job_id(source) else {
            let path = select_manifest(source, choice, locator)?;
            let manifest = read_manifest(&path)?;
            let stored =
                StoredCheckpoint::open(path.parent().unwrap_or(Path::new(".")), &manifest)?;
            return Ok((Self { manifest, stored }, Author::from_path(&path)?));
        };
        read_job(&JobSource::Id(job.clone())).with_context(|| {
            format!("there is no file or folder {job}, and no model could be loaded from a job or run with that name")
        })
    }

    /// Writes the model as a safetensors file.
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

/// Parses `source` as a job id (`NAME-NUMBER`), unless a file or folder of that name exists.
pub(crate) fn as_job_id(source: &Path) -> Option<JobId> {
    let text = source.to_str()?;
    if source.exists() {
        return None;
    }
    let (_, number) = text.rsplit_once('-')?;
    number.parse::<u64>().ok()?;
    JobId::try_from(text.to_owned()).ok()
}

/// The path of the manifest that `choice` selects in a local folder.
pub(crate) fn select_manifest(
    folder: &Path,
    choice: CheckpointChoice,
    locator: &JobLocator,
) -> anyhow::Result<PathBuf> {
    let display_path = folder.display();
    ensure!(
        folder.exists(),
        Diagnostic::error(
            Code::FILE_NOT_FOUND,
            format!("there is no file or folder {display_path}")
        )
        .hint("specify a job, a checkpoint, or a folder of checkpoints")
    );
    let newest = find_manifest(folder)?;
    if choice.step.is_none() && !choice.best {
        return Ok(newest);
    }
    if !folder.is_dir() || folder.join(MANIFEST_FILE).exists() {
        return Err(single_model_error(folder).into());
    }
    let job = read_manifest(&newest)?.job;
    // The folder does not record which checkpoint is the best, so ask the cluster or the archived
    // run.
    let find_best = async |located: &LocatedJob| from_job::best_manifest(&located.view);
    let best = choice
        .best
        .then(|| block_on(locator.with_job(&job, find_best)))
        .transpose();
    let best = best.with_context(|| {
        format!("cannot look up the best checkpoint of job {job}: select a checkpoint with --step instead")
    })?;
    let step = best
        .as_ref()
        .map_or(StepIndex(choice.step.unwrap_or(0)), |best| best.step);
    // Only the last component is used: the standard name of the folder for this step.
    let standard_folder = checkpoint_folder(Path::new(""), &job, step);
    let path = folder
        .join(standard_folder.file_name().unwrap_or_default())
        .join(MANIFEST_FILE);
    ensure!(
        path.is_file(),
        "{display_path} has no checkpoint after step {}",
        grouped(step.0)
    );
    // Jobs of different clusters or work folders can have the same id.
    if let Some(best) = best {
        ensure!(
            read_manifest(&path)?.weights_sha256 == best.weights_sha256,
            Diagnostic::error(
                Code::INVALID_CHECKPOINT,
                format!("{display_path} belongs to a different job that is also named {job}")
            )
            .hint("use --work-dir or --cluster to select the job that wrote this folder")
        );
    }
    Ok(path)
}

fn single_model_error(source: &Path) -> UsageError {
    UsageError::new(format!(
        "{} holds one model, so --best and --step do not apply",
        source.display()
    ))
    .hint("to choose among checkpoints, pass a job id instead")
}
