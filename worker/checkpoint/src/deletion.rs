//! Deletes a checkpoint: its manifest, its slices (one tensor file per rank) and its folder.
//!
//! **Invariant:** only the manifest, the slices that it lists and their empty folder are removed.
//! Replacing any of them with a symlink or a folder can't cause other files to be deleted; see
//! [`CheckpointFolder`].

use std::os::fd::OwnedFd;
use std::path::Path;

use convoy_common::ids::{Attempt, Generation, JobId, StepIndex};
use convoy_files::FileError;
use rustix::fs::{AtFlags, Dir, DirEntry};
use rustix::io::Errno;

use crate::error::CheckpointError;
use crate::folder::CheckpointFolder;
use crate::layout::{MANIFEST_FILE, checkpoint_folder};
use crate::manifest::Manifest;
use crate::slice::file_prefix;

/// What remains after a checkpoint is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteOutcome {
    FolderRemoved,
    /// The folder still has other files: slices of a failed attempt, or another checkpoint of the
    /// same step.
    OtherFilesRemain,
}

/// Deletes the checkpoint of `manifest` under `root`. The manifest goes first, so that an
/// interrupted deletion leaves no valid checkpoint; then the slices; then the folder, if empty.
/// Idempotent. Files of another generation or attempt at the same step are kept.
///
/// # Errors
/// If `manifest` is inconsistent, a removal fails, or there is an unexpected symlink or folder.
pub fn delete(root: &Path, manifest: &Manifest) -> Result<DeleteOutcome, CheckpointError> {
    let path = checkpoint_folder(root, &manifest.job, manifest.step);
    manifest.check_in(&path)?;
    let Some(opened) = CheckpointFolder::open(root, &manifest.job, manifest.step)? else {
        return Ok(DeleteOutcome::FolderRemoved);
    };
    let CheckpointFolder { folder, .. } = &opened;
    if may_delete_manifest(&opened, manifest) {
        remove(folder, MANIFEST_FILE, &path)?;
        sync(folder, &path)?;
    }
    for slice in &manifest.slices {
        remove(folder, &slice.file, &path)?;
    }
    remove_folder_if_empty(root, &opened)
}

/// Deletes a checkpoint that has no manifest here. Its slices are found by their file names, which
/// include the *generation* (the set of workers that wrote them) and the *attempt* (the try that
/// formed that set). Then removes the folder if it is empty.
///
/// # Errors
/// As [`delete`].
pub fn delete_slices(
    root: &Path,
    (job, step): (&JobId, StepIndex),
    (generation, attempt): (Generation, Attempt),
) -> Result<DeleteOutcome, CheckpointError> {
    let Some(opened) = CheckpointFolder::open(root, job, step)? else {
        return Ok(DeleteOutcome::FolderRemoved);
    };
    let prefix = file_prefix(generation, attempt);
    for name in file_names(&opened)? {
        if name.starts_with(&prefix) {
            remove(&opened.folder, &name, &opened.path)?;
        }
    }
    remove_folder_if_empty(root, &opened)
}

/// The names in a checkpoint's folder that are valid UTF-8, as all of Convoy's are.
pub(crate) fn file_names(opened: &CheckpointFolder) -> Result<Vec<String>, FileError> {
    let entries: Vec<DirEntry> = Dir::read_from(&opened.folder)
        .and_then(Iterator::collect)
        .map_err(|errno: Errno| FileError::new("read folder", &opened.path, errno))?;
    let names = entries
        .iter()
        .filter_map(|entry| entry.file_name().to_str().ok());
    Ok(names.map(str::to_owned).collect())
}

/// Syncs the removals, and removes the folder if it is empty.
pub(crate) fn remove_folder_if_empty(
    root: &Path,
    opened: &CheckpointFolder,
) -> Result<DeleteOutcome, CheckpointError> {
    let CheckpointFolder { path, job, folder } = opened;
    sync(folder, path)?;
    let name = path.file_name().unwrap_or_default();
    let outcome = match rustix::fs::unlinkat(job, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => DeleteOutcome::FolderRemoved,
        Err(Errno::NOTEMPTY | Errno::EXIST) => DeleteOutcome::OtherFilesRemain,
        Err(errno) => return Err(FileError::new("remove folder", path, errno).into()),
    };
    sync(job, path.parent().unwrap_or(root))?;
    Ok(outcome)
}

/// Whether the stored manifest may be deleted: it has the same generation and attempt, or is
/// missing or unreadable.
fn may_delete_manifest(folder: &CheckpointFolder, manifest: &Manifest) -> bool {
    let stored = folder.manifest();
    stored.is_none_or(|stored| {
        (stored.generation, stored.attempt) == (manifest.generation, manifest.attempt)
    })
}

pub(crate) fn remove(folder: &OwnedFd, name: &str, path: &Path) -> Result<(), CheckpointError> {
    match rustix::fs::unlinkat(folder, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(errno) => Err(FileError::new("remove", &path.join(name), errno).into()),
    }
}

fn sync(folder: &OwnedFd, path: &Path) -> Result<(), CheckpointError> {
    rustix::fs::fsync(folder).map_err(|errno| FileError::new("sync folder", path, errno).into())
}
