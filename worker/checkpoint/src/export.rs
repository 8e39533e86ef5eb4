//! Exports a checkpoint's model as a single safetensors file for use by other tools.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use convoy_common::ids::{EpochIndex, JobId, StepIndex};
use convoy_files::CreateOutcome;
use serde::Serialize;

use crate::container;
use crate::digest::Digest;
use crate::error::CheckpointError;
use crate::layout::find_manifest;
use crate::manifest::{Manifest, read_manifest};
use crate::stored::StoredCheckpoint;

/// What to do if the output file exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    /// Leave it and report an error.
    Refuse,
    /// Replace it atomically.
    Replace,
}

/// A summary of an export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExportReport {
    pub job: JobId,
    /// The number of completed optimizer steps.
    pub step: StepIndex,
    /// Completed epochs.
    pub epoch: EpochIndex,
    /// The number of parameter and buffer tensors.
    pub tensors: usize,
    /// The total number of elements in those tensors.
    pub elements: u64,
    /// The verified digest of the weights; see [`crate::weights_sha256`].
    pub weights_sha256: Digest,
    /// The file that was written.
    pub file: PathBuf,
    /// The file's size.
    pub bytes: u64,
}

/// Writes a checkpoint's parameters and buffers to `out`, without the `model.` prefix in their
/// names. The metadata has the job, step, digest and model description. All digests are verified
/// first.
///
/// `checkpoint` is a manifest, a checkpoint folder, or a job folder (for its newest checkpoint).
///
/// # Errors
/// If the checkpoint is corrupt or has no model, or if `out` can't be written or overwritten.
pub fn export(
    checkpoint: &Path,
    out: &Path,
    overwrite: Overwrite,
) -> Result<ExportReport, CheckpointError> {
    if overwrite == Overwrite::Refuse && out.exists() {
        return Err(CheckpointError::output_exists(out));
    }
    let manifest_path = find_manifest(checkpoint)?;
    let manifest = read_manifest(&manifest_path)?;
    let folder = manifest_path.parent().unwrap_or(Path::new("."));
    let stored = StoredCheckpoint::open(folder, &manifest)?;
    export_stored(&stored, manifest, out, overwrite)
}

/// Like [`export`], for a checkpoint that is already open.
///
/// # Errors
/// As [`export`].
pub fn export_stored(
    stored: &StoredCheckpoint,
    manifest: Manifest,
    out: &Path,
    overwrite: Overwrite,
) -> Result<ExportReport, CheckpointError> {
    let tensors: Vec<_> = stored.model_tensors().collect();
    if tensors.is_empty() {
        return Err(CheckpointError::NoModel {
            folder: stored.folder().to_path_buf(),
        });
    }

    let mut bytes = 0;
    let write = |mut writer: &mut dyn Write| -> io::Result<()> {
        bytes = container::write_tensors(&mut writer, &metadata(stored, &manifest), &tensors)?;
        Ok(())
    };
    publish(out, overwrite, write)?;
    Ok(ExportReport {
        job: manifest.job,
        step: manifest.step,
        epoch: manifest.epoch,
        tensors: tensors.len(),
        elements: tensors
            .iter()
            .map(|tensor| tensor.shape.iter().map(|n| *n as u64).product::<u64>())
            .sum(),
        weights_sha256: manifest.weights_sha256,
        file: out.to_path_buf(),
        bytes,
    })
}

fn publish(
    out: &Path,
    overwrite: Overwrite,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), CheckpointError> {
    match overwrite {
        Overwrite::Replace => convoy_files::replace(out, |writer| write(writer))?,
        Overwrite::Refuse => match convoy_files::create_new(out, |writer| write(writer))? {
            CreateOutcome::New => {}
            CreateOutcome::AlreadyExists => {
                return Err(CheckpointError::output_exists(out));
            }
        },
    }
    Ok(())
}

fn metadata(stored: &StoredCheckpoint, manifest: &Manifest) -> BTreeMap<String, String> {
    let export_keys = [
        // Required by the transformers library.
        ("format".to_owned(), "pt".to_owned()),
        ("job".to_owned(), manifest.job.to_string()),
        ("step".to_owned(), manifest.step.to_string()),
        ("epoch".to_owned(), manifest.epoch.to_string()),
        (
            "weights_sha256".to_owned(),
            manifest.weights_sha256.to_string(),
        ),
    ];
    stored
        .description()
        .clone()
        .into_iter()
        .chain(export_keys)
        .collect()
}
