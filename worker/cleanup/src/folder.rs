//! An open folder. Whatever is renamed or replaced meanwhile, its operations stay inside it.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use convoy_files::FileError;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

const OPEN: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

pub(crate) struct Folder {
    pub(crate) path: PathBuf,
    handle: OwnedFd,
}

/// What a name in a folder stands for.
pub(crate) enum Child {
    Folder(Folder),
    Missing,
    /// A link or a file.
    Other,
    /// Probably another user's.
    Denied,
}

/// An entry itself, not what a link points to.
pub(crate) struct Entry {
    /// With replacement characters if it is no UTF-8, as none of Convoy's names is.
    pub(crate) name: String,
    pub(crate) kind: FileType,
    pub(crate) bytes: u64,
    pub(crate) modified: SystemTime,
}

impl Folder {
    /// Opens a root, which may be a link. None if it is not there.
    pub(crate) fn open_root(path: &Path) -> Result<Option<Self>, FileError> {
        match rustix::fs::openat(CWD, path, OPEN, Mode::empty()) {
            Ok(handle) => Ok(Some(Self {
                path: path.to_owned(),
                handle,
            })),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            Err(errno) => Err(FileError::new("open folder", path, errno)),
        }
    }

    pub(crate) fn child(&self, name: &str) -> Result<Child, FileError> {
        let path = self.path.join(name);
        match rustix::fs::openat(&self.handle, name, OPEN | OFlags::NOFOLLOW, Mode::empty()) {
            Ok(handle) => Ok(Child::Folder(Self { path, handle })),
            Err(Errno::NOENT) => Ok(Child::Missing),
            Err(Errno::ACCESS) => Ok(Child::Denied),
            Err(Errno::LOOP | Errno::NOTDIR) => Ok(Child::Other),
            Err(errno) => Err(FileError::new("open folder", &path, errno)),
        }
    }

    /// Sorted by name.
    pub(crate) fn entries(&self) -> Result<Vec<Entry>, FileError> {
        let unreadable = |errno| FileError::new("read folder", &self.path, errno);
        let mut entries = Vec::new();
        for entry in Dir::read_from(&self.handle).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            let stat = match rustix::fs::statat(&self.handle, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => continue,
                other => other.map_err(unreadable)?,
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

    /// The same on all hosts that mount it, while it is unchanged. Device numbers are not.
    pub(crate) fn id(&self) -> u64 {
        rustix::fs::fstat(&self.handle).map_or(0, |stat| {
            let changed = stat.st_ctime.cast_unsigned().rotate_left(30) ^ stat.st_ctime_nsec;
            stat.st_ino.rotate_left(32) ^ changed
        })
    }

    /// Returns whether it was still there.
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
