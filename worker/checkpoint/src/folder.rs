//! Opens a checkpoint's folder safely: one path component at a time with `openat`, following no
//! symlink below the checkpoint root.

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use convoy_common::ids::{JobId, StepIndex};
use convoy_files::FileError;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;

use crate::error::CheckpointError;
use crate::layout::{MANIFEST_FILE, checkpoint_folder};
use crate::manifest::{MAX_MANIFEST_BYTES, Manifest};

/// Open handles to a checkpoint's folder and its parent, the job's folder.
pub(crate) struct CheckpointFolder {
    pub(crate) path: PathBuf,
    pub(crate) job: OwnedFd,
    pub(crate) folder: OwnedFd,
}

impl CheckpointFolder {
    /// Returns `None` if the folder doesn't exist. Only `root` may be a symlink.
    pub(crate) fn open(
        root: &Path,
        job: &JobId,
        step: StepIndex,
    ) -> Result<Option<Self>, CheckpointError> {
        let path = checkpoint_folder(root, job, step);
        let (Some(job_path), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(None);
        };
        // Open the root with `O_PATH`, because a sandboxed worker has no permission to list it.
        let Some(opened_root) = open_folder(CWD, root, OFlags::PATH, root)? else {
            return Ok(None);
        };
        let job_name = Path::new(job.as_str());
        let Some(job) = open_folder(&opened_root, job_name, OFlags::NOFOLLOW, job_path)? else {
            return Ok(None);
        };
        let folder = open_folder(&job, Path::new(name), OFlags::NOFOLLOW, &path)?;
        Ok(folder.map(|folder| Self { path, job, folder }))
    }

    /// Opens a file for reading. `NONBLOCK` keeps a FIFO with that name from blocking the call.
    pub(crate) fn open_file(&self, name: &str) -> Result<File, Errno> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::openat(&self.folder, name, flags, Mode::empty()).map(File::from)
    }

    /// The folder's manifest, or `None` if it is missing or unreadable.
    pub(crate) fn manifest(&self) -> Option<Manifest> {
        let file = self.open_file(MANIFEST_FILE).ok()?;
        let mut json = Vec::new();
        file.take(MAX_MANIFEST_BYTES).read_to_end(&mut json).ok()?;
        serde_json::from_slice(&json).ok()
    }
}

fn open_folder(
    parent: impl AsFd,
    name: &Path,
    flags: OFlags,
    path: &Path,
) -> Result<Option<OwnedFd>, CheckpointError> {
    let flags = flags | OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    match rustix::fs::openat(parent, name, flags, Mode::empty()) {
        Ok(folder) => Ok(Some(folder)),
        Err(Errno::NOENT) => Ok(None),
        Err(errno) => Err(FileError::new("open folder", path, errno).into()),
    }
}
