//! One file of a model's tensors, for everyone else's tools.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use convoy_common::ids::{EpochIndex, JobId, StepIndex};
use convoy_files::CreateOutcome;
use serde::Serialize;

use crate::MODEL_PREFIX;
use crate::container::{self, Entry};
use crate::digest::Digest;
use crate::error::CheckpointError;
use crate::layout::find_manifest;
use crate::manifest::{Manifest, read_manifest};
use crate::stored::StoredCheckpoint;
use crate::tensor::TensorView;

/// What to do with a file that has the output's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    /// Leave it and report an error.
    Refuse,
    /// Put the new one in its place, atomically.
    Replace,
}

/// What was exported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExportReport {
    /// The job.
    pub job: JobId,
    /// Optimizer updates that are in it.
    pub step: StepIndex,
    /// Completed epochs.
    pub epoch: EpochIndex,
    /// Parameters and buffers.
    pub tensors: usize,
    /// Elements of all of them.
    pub elements: u64,
    /// Digest that was checked, see [`crate::WeightsHasher`].
    pub weights_sha256: Digest,
    /// The file that was written.
    pub file: PathBuf,
    /// Its length.
    pub bytes: u64,
}

/// Writes the model of a checkpoint (its manifest, its folder, or its job's folder for the newest) as one safetensors file
/// to `out`: parameters and buffers by their own names, without `model.`; with job, step, digest and how to use it as metadata.
/// Every slice's digest and the digest of the weights are checked before anything is written.
///
/// # Errors
/// If the checkpoint is not whole, holds no model, or `out` can't be written; if `out` exists and may not be replaced.
pub fn export(
    checkpoint: &Path,
    out: &Path,
    overwrite: Overwrite,
) -> Result<ExportReport, CheckpointError> {
    if overwrite == Overwrite::Refuse && out.exists() {
        return Err(CheckpointError::OutputExists {
            path: out.to_path_buf(),
        });
    }
    let manifest_path = find_manifest(checkpoint)?;
    let manifest = read_manifest(&manifest_path)?;
    let folder = manifest_path.parent().unwrap_or(Path::new("."));
    let stored = StoredCheckpoint::open(folder, &manifest)?;
    export_stored(&stored, manifest, out, overwrite)
}

/// The same for a checkpoint that was read already.
///
/// # Errors
/// As [`export`].
pub fn export_stored(
    stored: &StoredCheckpoint,
    manifest: Manifest,
    out: &Path,
    overwrite: Overwrite,
) -> Result<ExportReport, CheckpointError> {
    let tensors: Vec<_> = stored.tensors(MODEL_PREFIX).collect();
    if tensors.is_empty() {
        return Err(CheckpointError::NoModel {
            folder: stored.folder().to_path_buf(),
        });
    }
    let entries = entries(&tensors);
    let mut bytes = 0;
    let write = |writer: &mut dyn Write| -> io::Result<()> {
        bytes = write_model(writer, &tensors, &entries, metadata(stored, &manifest))?;
        Ok(())
    };
    publish(out, overwrite, write)?;
    Ok(ExportReport {
        job: manifest.job,
        step: manifest.step,
        epoch: manifest.epoch,
        tensors: entries.len(),
        elements: entries
            .iter()
            .map(|entry| entry.shape.iter().map(|n| *n as u64).product::<u64>())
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
                return Err(CheckpointError::OutputExists {
                    path: out.to_path_buf(),
                });
            }
        },
    }
    Ok(())
}

/// Where the tensors lie in the exported file.
fn entries(tensors: &[TensorView<'_>]) -> Vec<Entry> {
    let sizes = tensors.iter().map(|tensor| {
        (
            exported(tensor.name),
            tensor.dtype,
            tensor.shape,
            tensor.bytes.len() as u64,
        )
    });
    container::lay_out(sizes)
}

/// Returns the bytes written.
fn write_model(
    writer: &mut dyn Write,
    tensors: &[TensorView<'_>],
    entries: &[Entry],
    metadata: BTreeMap<String, String>,
) -> io::Result<u64> {
    let mut counting = Counting {
        inner: writer,
        bytes: 0,
    };
    container::write_header(&mut counting, &metadata, entries)?;
    for tensor in tensors {
        counting.write_all(tensor.bytes)?;
    }
    Ok(counting.bytes)
}

fn metadata(stored: &StoredCheckpoint, manifest: &Manifest) -> BTreeMap<String, String> {
    let own = [
        // What the transformers library asks for.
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
        .chain(own)
        .collect()
}

fn exported(name: &str) -> &str {
    name.strip_prefix(MODEL_PREFIX).unwrap_or(name)
}

struct Counting<'w> {
    inner: &'w mut dyn Write,
    bytes: u64,
}

impl Write for Counting<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
