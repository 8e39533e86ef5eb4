//! The folder layout of checkpoints, and how to find a job's newest one.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, StepIndex};
use convoy_files::FileError;

use crate::error::{CheckpointError, no_checkpoint_at};
use crate::manifest::{Manifest, read_manifest};

/// Name of the manifest in a checkpoint's folder.
pub const MANIFEST_FILE: &str = "manifest.json";

const STEP_PREFIX: &str = "step-";

/// The folder of the checkpoint of `job` after `step` updates: `ROOT/JOB/step-00001170`.
#[must_use]
pub fn checkpoint_folder(root: &Path, job: &JobId, step: StepIndex) -> PathBuf {
    // Zero-padded, so that names sort in step order.
    root.join(job.as_str())
        .join(format!("{STEP_PREFIX}{step:08}"))
}

/// The step in the name of a [`checkpoint_folder`].
pub(crate) fn parse_step_folder(name: &OsStr) -> Option<StepIndex> {
    let digits = name.to_str()?.strip_prefix(STEP_PREFIX)?;
    digits.parse().ok().map(StepIndex)
}

/// The highest-step checkpoint of `job` that has a manifest. Its slices are not verified.
///
/// # Errors
/// If a folder or the newest manifest can't be read.
pub fn latest(root: &Path, job: &JobId) -> Result<Option<(PathBuf, Manifest)>, CheckpointError> {
    match newest_step_folder(&root.join(job.as_str()))? {
        Some(folder) => Ok(Some((folder.clone(), read_manifest(&folder)?))),
        None => Ok(None),
    }
}

/// Resolves `path` to a manifest: the file itself, the one in a checkpoint's folder, or the newest
/// under a job's folder.
///
/// # Errors
/// If there is none, or if the folder can't be read.
pub fn find_manifest(path: &Path) -> Result<PathBuf, CheckpointError> {
    if !path.is_dir() {
        return if path.exists() {
            Ok(path.to_path_buf())
        } else {
            let message =
                Diagnostic::error(Code::FILE_NOT_FOUND, "there is no such file or folder").hint(
                    "give the path of a checkpoint folder, its manifest.json, or a job folder",
                );
            let missing = io::Error::new(io::ErrorKind::NotFound, message);
            Err(FileError::new("find checkpoint", path, missing).into())
        };
    }
    let manifest = path.join(MANIFEST_FILE);
    if manifest.exists() {
        return Ok(manifest);
    }
    let newest = newest_step_folder(path)?.ok_or_else(|| no_checkpoint_at(path.to_path_buf()))?;
    Ok(newest.join(MANIFEST_FILE))
}

fn newest_step_folder(job_folder: &Path) -> Result<Option<PathBuf>, FileError> {
    let read_error = |source| FileError::new("read folder", job_folder, source);
    let entries = match std::fs::read_dir(job_folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(read_error(error)),
    };
    let mut newest: Option<(StepIndex, PathBuf)> = None;
    for entry in entries {
        let path = entry.map_err(read_error)?.path();
        let step = path.file_name().and_then(parse_step_folder);
        let Some(step) = step else { continue };
        if path.join(MANIFEST_FILE).exists() && newest.as_ref().is_none_or(|(best, _)| step > *best)
        {
            newest = Some((step, path));
        }
    }
    Ok(newest.map(|(_, path)| path))
}
