//! A file that is written anonymously (`O_TMPFILE`) or under a temporary name, and then atomically
//! published under its final name.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, RenameFlags};
use rustix::io::Errno;

use crate::CreateOutcome;
use crate::error::FileError;
use crate::folder::{Folder, file_name};
use crate::temporary;

/// World-readable regardless of the umask, because other users' evaluation jobs read checkpoints.
pub(crate) const MODE: Mode = Mode::from_raw_mode(0o644);
/// For files with secrets.
pub(crate) const PRIVATE_MODE: Mode = Mode::from_raw_mode(0o600);

/// The file is deleted if this is dropped before it is published.
pub(crate) struct PendingFile<'f> {
    folder: &'f Folder,
    file: File,
    /// `None` for an `O_TMPFILE` file, and after publishing.
    temporary_name: Option<OsString>,
}

impl<'f> PendingFile<'f> {
    /// Creates an empty file in `folder`, to be published as `path`. Uses `O_TMPFILE` if supported.
    pub(crate) fn in_folder(folder: &'f Folder, path: &Path) -> Result<Self, FileError> {
        Self::with_permissions(folder, path, MODE)
    }

    /// Like `in_folder`, but creates the file with `mode`.
    pub(crate) fn with_permissions(
        folder: &'f Folder,
        path: &Path,
        mode: Mode,
    ) -> Result<Self, FileError> {
        match rustix::fs::openat(
            folder,
            ".",
            OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC,
            mode,
        ) {
            Ok(handle) => Self::from_file(folder, path, File::from(handle), None, mode),
            // The kernel or file system does not support `O_TMPFILE` (open(2)).
            Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL) => {
                Self::with_temporary_name(folder, path, mode)
            }
            Err(errno) => Err(FileError::new("create", path, errno)),
        }
    }

    /// The fallback without `O_TMPFILE`: creates the file under a hidden name.
    pub(crate) fn with_temporary_name(
        folder: &'f Folder,
        path: &Path,
        mode: Mode,
    ) -> Result<Self, FileError> {
        let to_error = |errno| FileError::new("create", path, errno);
        temporary::sweep(folder);
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
        for _ in 0..temporary::MAX_NAME_ATTEMPTS {
            let name = temporary::name_for(file_name(path)?);
            let file = match rustix::fs::openat(folder, &name, flags, mode) {
                Ok(handle) => File::from(handle),
                Err(Errno::EXIST) => continue,
                Err(errno) => return Err(to_error(errno)),
            };
            temporary::lock(&file);
            // A concurrent sweep may have removed the file before it was locked.
            if folder.contains_name(&name).map_err(to_error)? {
                return Self::from_file(folder, path, file, Some(name), mode);
            }
        }
        Err(to_error(Errno::EXIST))
    }

    fn from_file(
        folder: &'f Folder,
        path: &Path,
        file: File,
        name: Option<OsString>,
        mode: Mode,
    ) -> Result<Self, FileError> {
        let pending = Self {
            folder,
            file,
            temporary_name: name,
        };
        rustix::fs::fchmod(&pending.file, mode)
            .map_err(|errno| FileError::new("set the permissions of", path, errno))?;
        Ok(pending)
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    pub(crate) fn file_mut(&mut self) -> &mut File {
        &mut self.file
    }

    /// Publishes the file as `path`, unless that exists.
    pub(crate) fn publish_new(mut self, path: &Path) -> Result<CreateOutcome, FileError> {
        let name = file_name(path)?;
        let published = match &self.temporary_name {
            None => self.link_and_sync(name),
            Some(temporary) => self.rename_no_replace(temporary, name),
        };
        match published {
            Ok(()) => {
                // The temporary name is gone, so `drop` must not unlink it.
                self.temporary_name = None;
                Ok(CreateOutcome::New)
            }
            Err(Errno::EXIST) => Ok(CreateOutcome::AlreadyExists),
            Err(errno) => Err(FileError::new("create", path, errno)),
        }
    }

    /// Publishes the file as `path`, atomically replacing any existing file.
    pub(crate) fn publish_replacing(mut self, path: &Path) -> Result<(), FileError> {
        let name = file_name(path)?;
        let to_error = |errno: Errno| FileError::new("replace", path, errno);
        // An anonymous file can be linked directly, if the name is still free.
        if self.temporary_name.is_none() {
            match self.link_and_sync(name) {
                Ok(()) => return Ok(()),
                Err(Errno::EXIST) => {}
                Err(errno) => return Err(to_error(errno)),
            }
            // `linkat` can't overwrite, so link under a temporary name and rename. Only a crash
            // between these two calls leaves that name behind.
            self.temporary_name = Some(self.link_temporarily(name).map_err(to_error)?);
        }
        if let Some(temporary) = &self.temporary_name {
            rustix::fs::renameat(self.folder, temporary, self.folder, name).map_err(to_error)?;
        }
        self.temporary_name = None;
        Ok(())
    }

    /// Links the file under a temporary name derived from `name`.
    fn link_temporarily(&self, name: &OsStr) -> Result<OsString, Errno> {
        temporary::sweep(self.folder);
        temporary::lock(&self.file);
        for _ in 0..temporary::MAX_NAME_ATTEMPTS {
            let temporary = temporary::name_for(name);
            match self.link_and_sync(&temporary) {
                Ok(()) => return Ok(temporary),
                Err(Errno::EXIST) => {}
                Err(errno) => return Err(errno),
            }
        }
        Err(Errno::EXIST)
    }

    /// Links the anonymous file as `name` and fsyncs it. Unlinks it again if the sync fails.
    ///
    /// The extra sync works around btrfs before Linux 6.15.3, where a file that was synced and then
    /// linked is empty after a power loss. On other file systems it has nothing left to write.
    fn link_and_sync(&self, name: &OsStr) -> Result<(), Errno> {
        self.link(name)?;
        rustix::io::retry_on_intr(|| rustix::fs::fsync(&self.file)).inspect_err(|_| {
            // Best effort: the error that led here is the one to report.
            let _ = rustix::fs::unlinkat(self.folder, name, AtFlags::empty());
        })
    }

    /// Links through /proc, because `linkat` by descriptor needs a capability on older kernels
    /// (open(2), `O_TMPFILE`).
    fn link(&self, name: &OsStr) -> Result<(), Errno> {
        let proc_path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        match rustix::fs::linkat(CWD, proc_path, self.folder, name, AtFlags::SYMLINK_FOLLOW) {
            // No /proc in this container.
            Err(Errno::NOENT) => {
                rustix::fs::linkat(&self.file, "", self.folder, name, AtFlags::EMPTY_PATH)
            }
            result => result,
        }
    }

    fn rename_no_replace(&self, temporary: &OsStr, name: &OsStr) -> Result<(), Errno> {
        match rustix::fs::renameat_with(
            self.folder,
            temporary,
            self.folder,
            name,
            RenameFlags::NOREPLACE,
        ) {
            // Without `RENAME_NOREPLACE`, fall back to a hard link.
            Err(Errno::INVAL | Errno::NOSYS) => {
                rustix::fs::linkat(self.folder, temporary, self.folder, name, AtFlags::empty())?;
                rustix::fs::unlinkat(self.folder, temporary, AtFlags::empty())
            }
            result => result,
        }
    }
}

impl Drop for PendingFile<'_> {
    fn drop(&mut self) {
        if let Some(name) = &self.temporary_name {
            // Best effort: the error that led here is the one to report.
            let _ = rustix::fs::unlinkat(self.folder, name, AtFlags::empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_unlinked_if_the_sync_after_linking_fails() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("slice");
        let folder = Folder::open_parent(&path).unwrap();
        // An `O_PATH` descriptor can be linked but not synced.
        let unsyncable_file = || {
            let mut pending = PendingFile::in_folder(&folder, &path).unwrap();
            let proc_path = format!("/proc/self/fd/{}", pending.file.as_raw_fd());
            let handle = rustix::fs::open(proc_path, OFlags::PATH, Mode::empty());
            pending.file = File::from(handle.unwrap());
            pending
        };
        if unsyncable_file().temporary_name.is_some() {
            convoy_skip::report_unsupported("files without names are not possible here");
            return;
        }
        unsyncable_file().publish_new(&path).unwrap_err();
        assert!(!path.exists());
        unsyncable_file().publish_replacing(&path).unwrap_err();
        assert!(!path.exists());
        std::fs::write(&path, "old").unwrap();
        unsyncable_file().publish_replacing(&path).unwrap_err();
        assert_eq!(std::fs::read(&path).unwrap(), b"old");
        assert_eq!(std::fs::read_dir(temp_dir.path()).unwrap().count(), 1);
    }
}
