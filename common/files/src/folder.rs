//! Folder handles for `*at` system calls, durable folder creation, and a check for writability.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{CREATE_FOLDER, FileError};
use crate::pending::PendingFile;

/// One typical file system block, so that the write fails on a full disk.
const PROBE_BYTES: usize = 4096;

/// An open folder. Operations relative to it are unaffected if an ancestor is renamed.
pub(crate) struct Folder {
    handle: OwnedFd,
    path: PathBuf,
}

impl Folder {
    pub(crate) fn open_parent(path: &Path) -> Result<Self, FileError> {
        Self::open(parent_of(path))
    }

    pub(crate) fn open(path: &Path) -> Result<Self, FileError> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let handle = rustix::fs::openat(CWD, path, flags, Mode::empty())
            .map_err(|errno| FileError::for_folder("open folder", path, errno))?;
        Ok(Self {
            handle,
            path: path.to_path_buf(),
        })
    }

    /// Whether this folder has an entry of any type with the file name of `path`.
    pub(crate) fn contains(&self, path: &Path) -> Result<bool, FileError> {
        self.contains_name(file_name(path)?)
            .map_err(|errno| FileError::new("look for", path, errno))
    }

    /// Whether the folder has an entry of this name.
    pub(crate) fn contains_name(&self, name: &OsStr) -> Result<bool, Errno> {
        match rustix::fs::statat(&self.handle, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    /// Makes names that were added to or removed from this folder durable.
    pub(crate) fn sync(&self) -> Result<(), FileError> {
        match rustix::fs::fsync(&self.handle) {
            // Some network and FUSE file systems refuse fsync on folders; there is nothing more
            // that could be done.
            Ok(()) | Err(Errno::INVAL | Errno::NOTSUP) => Ok(()),
            Err(errno) => Err(FileError::new("sync folder", &self.path, errno)),
        }
    }
}

impl AsFd for Folder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

/// The parent of `path`, or `.` if it has none.
pub(crate) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    }
}

pub(crate) fn file_name(path: &Path) -> Result<&OsStr, FileError> {
    path.file_name()
        .ok_or_else(|| FileError::new("create", path, io::Error::from(Errno::ISDIR)))
}

/// Durably creates `folder` and any missing ancestors. Succeeds if it already exists.
///
/// # Errors
/// If a folder can't be created, or its name is taken by something else.
pub fn ensure_folder(folder: &Path) -> Result<(), FileError> {
    if folder.as_os_str().is_empty() || folder.is_dir() {
        return Ok(());
    }
    if let Some(parent) = folder.parent() {
        ensure_folder(parent)?;
    }
    match std::fs::create_dir(folder) {
        Ok(()) => Folder::open_parent(folder)?.sync(),
        // Another process created the folder in the meantime.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && folder.is_dir() => Ok(()),
        Err(error) => Err(FileError::new(CREATE_FOLDER, folder, error)),
    }
}

/// Checks that `folder` is writable by writing 4 KiB to a temporary file. Creates the folder if
/// needed.
///
/// # Errors
/// If the folder can't be created or written to, or if its disk is full.
pub fn probe_writable(folder: &Path) -> Result<(), FileError> {
    ensure_folder(folder)?;
    let opened = Folder::open(folder)?;
    let mut probe = PendingFile::in_folder(&opened, &folder.join("probe"))
        .map_err(|error| error.with_path(folder))?;
    probe
        .file_mut()
        .write_all(&[0; PROBE_BYTES])
        .and_then(|()| probe.file().sync_all())
        .map_err(|source| FileError::new("write into folder", folder, source))
}
