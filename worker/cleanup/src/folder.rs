//! A directory handle for safe deletion. Operations are relative to its file descriptor, so they
//! stay inside the folder even if paths are renamed or replaced concurrently.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use convoy_files::FileError;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

const OPEN_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

pub(crate) struct Folder {
    pub(crate) path: PathBuf,
    handle: OwnedFd,
}

/// The result of opening a subfolder.
pub(crate) enum Child {
    Folder(Folder),
    Missing,
    /// A link or a file.
    NotAFolder,
    /// Permission denied; the folder probably belongs to another user.
    Denied,
}

/// A directory entry. For a symlink, describes the link and not its target.
pub(crate) struct Entry {
    /// Lossily converted to UTF-8. All names that Convoy creates are valid UTF-8.
    pub(crate) name: String,
    pub(crate) kind: FileType,
    pub(crate) bytes: u64,
    pub(crate) modified: SystemTime,
}

impl Folder {
    /// Opens a root folder, following symlinks. `None` if it does not exist.
    pub(crate) fn open_root(path: &Path) -> Result<Option<Self>, FileError> {
        match rustix::fs::openat(CWD, path, OPEN_FLAGS, Mode::empty()) {
            Ok(handle) => Ok(Some(Self {
                path: path.to_owned(),
                handle,
            })),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            Err(errno) => Err(FileError::new("open folder", path, errno)),
        }
    }

    pub(crate) fn open_child(&self, name: &str) -> Result<Child, FileError> {
        let path = self.path.join(name);
        match rustix::fs::openat(
            &self.handle,
            name,
            OPEN_FLAGS | OFlags::NOFOLLOW,
            Mode::empty(),
        ) {
            Ok(handle) => Ok(Child::Folder(Self { path, handle })),
            Err(Errno::NOENT) => Ok(Child::Missing),
            Err(Errno::ACCESS) => Ok(Child::Denied),
            Err(Errno::LOOP | Errno::NOTDIR) => Ok(Child::NotAFolder),
            Err(errno) => Err(FileError::new("open folder", &path, errno)),
        }
    }

    /// Sorted by name.
    pub(crate) fn entries(&self) -> Result<Vec<Entry>, FileError> {
        let read_error = |errno| FileError::new("read folder", &self.path, errno);
        let mut entries = Vec::new();
        for entry in Dir::read_from(&self.handle).map_err(read_error)? {
            let entry = entry.map_err(read_error)?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            let stat = match rustix::fs::statat(&self.handle, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => continue,
                other => other.map_err(read_error)?,
            };
            let since_epoch = Duration::from_secs(u64::try_from(stat.st_mtime).unwrap_or(0));
            entries.push(Entry {
                name: name.to_string_lossy().into_owned(),
                kind: FileType::from_raw_mode(stat.st_mode),
                bytes: u64::try_from(stat.st_size).unwrap_or(0),
                modified: SystemTime::UNIX_EPOCH + since_epoch,
            });
        }
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(entries)
    }

    /// An id that is equal on all hosts that mount the folder, as long as the folder is unchanged.
    /// Omits the device number, which differs between hosts.
    pub(crate) fn id(&self) -> u64 {
        rustix::fs::fstat(&self.handle).map_or(0, |stat| {
            let changed = stat.st_ctime.cast_unsigned().rotate_left(30) ^ stat.st_ctime_nsec;
            stat.st_ino.rotate_left(32) ^ changed
        })
    }

    /// Returns whether the file existed.
    pub(crate) fn remove_file(&self, name: &str) -> Result<bool, FileError> {
        match rustix::fs::unlinkat(&self.handle, name, AtFlags::empty()) {
            Ok(()) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(FileError::new("remove", &self.path.join(name), errno)),
        }
    }

    pub(crate) fn remove_if_empty(&self, name: &str) -> Result<(), FileError> {
        match rustix::fs::unlinkat(&self.handle, name, AtFlags::REMOVEDIR) {
            Ok(()) | Err(Errno::NOENT | Errno::NOTEMPTY | Errno::EXIST) => Ok(()),
            Err(errno) => Err(FileError::new(
                "remove folder",
                &self.path.join(name),
                errno,
            )),
        }
    }

    pub(crate) fn sync(&self) -> Result<(), FileError> {
        let synced = rustix::fs::fsync(&self.handle);
        synced.map_err(|errno| FileError::new("sync folder", &self.path, errno))
    }
}
