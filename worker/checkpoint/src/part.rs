//! Reads byte ranges of a checkpoint's slices (one tensor file per rank), to serve them to another
//! machine.
//!
//! **Invariant:** only files listed in that checkpoint's manifest are read, regardless of what is
//! requested or what else is in the folder.

use std::os::unix::fs::FileExt;
use std::path::Path;

use convoy_common::ids::{JobId, StepIndex};
use convoy_files::FileError;

use crate::error::{CheckpointError, no_checkpoint_at};
use crate::folder::CheckpointFolder;

/// Reads `max_bytes` at `offset` (fewer at the end of the file) from the slice `file` in the
/// checkpoint of `job` at `step`.
///
/// # Errors
/// If the checkpoint is missing, its manifest does not list the slice, or the slice is not a
/// readable regular file.
pub fn read_part(
    root: &Path,
    job: &JobId,
    step: StepIndex,
    file: &str,
    offset: u64,
    max_bytes: usize,
) -> Result<Vec<u8>, CheckpointError> {
    let no_checkpoint = || no_checkpoint_at(crate::checkpoint_folder(root, job, step));
    let folder = CheckpointFolder::open(root, job, step)?.ok_or_else(no_checkpoint)?;
    let manifest = folder.manifest().ok_or_else(no_checkpoint)?;
    let path = folder.path.join(file);
    let listed = manifest.slices.iter().find(|slice| slice.file == file);
    // `check` rejects the whole manifest if a file name has a separator and could escape the
    // folder.
    let is_valid = manifest.check().is_ok() && manifest.job == *job && manifest.step == step;
    if !is_valid {
        return Err(no_checkpoint());
    }
    let slice = listed.ok_or_else(no_checkpoint)?;
    let read_error = |source| FileError::new("read", &path, source);
    let handle = folder
        .open_file(file)
        .map_err(|errno| read_error(errno.into()))?;
    if !handle.metadata().map_err(read_error)?.is_file() {
        let (file_type, bytes) = ("not a regular file", slice.bytes);
        return Err(CheckpointError::SliceNotAFile {
            path,
            file_type,
            bytes,
        });
    }
    let remaining = usize::try_from(slice.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
    let mut bytes = vec![0; max_bytes.min(remaining)];
    handle
        .read_exact_at(&mut bytes, offset)
        .map_err(read_error)?;
    Ok(bytes)
}
