//! Safely lists, opens and creates files inside a folder whose content is untrusted, because a
//! user's script may write to it.
//!
//! **Invariant:** no link is followed and no path leaves the folder. Only regular files are read.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use convoy_common::output_files::MAX_PATH_BYTES;
use rustix::fs::{Mode, OFlags};

/// Limits the number of entries held in memory. A walk holds those of the folders that it is in,
/// and draining a node holds the whole list of files to copy.
pub const MAX_ENTRIES: usize = 100_000;

const OWNER_ACCESS: u32 = 0o700;
/// How much of a path a message shows.
const MAX_SHOWN_CHARS: usize = 80;
/// The kind of the errors for a path or folder that exceeds a limit.
const OVER_LIMIT: ErrorKind = ErrorKind::QuotaExceeded;

/// An open folder. The handle stays valid even if its path is replaced by a symlink.
pub struct OpenFolder(File);

impl OpenFolder {
    /// Follows links in all components of `path` but the last.
    pub fn open(path: &Path) -> io::Result<Self> {
        open_without_following(path, OFlags::DIRECTORY).map(Self)
    }

    /// As [`Self::open`], but first restores the owner's permissions, which a job may have removed.
    pub(crate) fn open_for_deletion(path: &Path) -> io::Result<Self> {
        let handle = Self(open_without_following(
            path,
            OFlags::DIRECTORY | OFlags::PATH,
        )?);
        let mode = handle.0.metadata()?.mode();
        if mode & OWNER_ACCESS != OWNER_ACCESS {
            // If this fails, so does the access that needs the permissions.
            let _ = fs::set_permissions(handle.path(), Permissions::from_mode(mode | OWNER_ACCESS));
        }
        File::open(handle.path()).map(Self)
    }

    /// A path that leads to this folder while it is open.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }

    /// Opens the folder at a relative path. With `create`, adds the folders that are missing.
    pub fn descend(&self, path: &Path, create: bool) -> io::Result<Self> {
        let mut folder = Self(self.0.try_clone()?);
        for component in path.components() {
            let Component::Normal(name) = component else {
                return Err(io::Error::other("the path is outside the job's folder"));
            };
            let child = folder.path().join(name);
            if create {
                convoy_files::ensure_folder(&child).map_err(io::Error::other)?;
            }
            folder = Self::open(&child)?;
        }
        Ok(folder)
    }

    /// Calls `action` with a path to the entry at the relative `path`, in which only the last
    /// component can be a link. With `create`, adds the folders that are missing.
    pub fn with_entry<T>(
        &self,
        path: &Path,
        create: bool,
        action: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let name = path.file_name();
        let name = name.ok_or_else(|| io::Error::other("the path has no file name"))?;
        // Replacing the file name with an empty one gives the path of the parent folder.
        let folder = self.descend(&path.with_file_name(""), create)?;
        action(&folder.path().join(name))
    }

    /// Opens the regular file at a relative path.
    pub fn open_file(&self, path: &Path) -> io::Result<File> {
        // `NONBLOCK` keeps a FIFO from blocking the call.
        let open = |entry: &Path| open_without_following(entry, OFlags::NONBLOCK);
        let file = self.with_entry(path, false, open)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        Ok(file)
    }

    /// Visits the entries whose paths sort after `after`, each folder before its content. An entry
    /// for which `is_wanted` is false is skipped with all that is below it.
    pub fn walk<'a, F: Fn(&Path) -> bool>(&'a self, after: &'a Path, is_wanted: F) -> Walk<'a, F> {
        Walk {
            root: self,
            after,
            is_wanted,
            unread: Some(PathBuf::new()),
            pending: Vec::new(),
            omission: None,
        }
    }
}

/// A file, folder or link. For a link, `metadata` is that of the link itself.
pub struct WalkEntry {
    /// Relative to the root of the walk.
    pub path: PathBuf,
    pub metadata: Metadata,
}

/// See [`OpenFolder::walk`]. Entries that disappear meanwhile are skipped, since a job that trains
/// deletes checkpoints. So are those that can't be read or exceed a limit: see [`Walk::omission`].
pub struct Walk<'a, F> {
    root: &'a OpenFolder,
    after: &'a Path,
    is_wanted: F,
    /// The folder that was visited last, if its entries are not in `pending` yet.
    unread: Option<PathBuf>,
    /// A stack of the entries still to visit; the next one is at the end.
    pending: Vec<PathBuf>,
    omission: Option<String>,
}

impl<F: Fn(&Path) -> bool> Walk<'_, F> {
    /// The next entry, or `None` at the end.
    ///
    /// # Errors
    /// If the root folder can't be listed, or if reading fails for a reason that may pass.
    pub fn next_entry(&mut self) -> io::Result<Option<WalkEntry>> {
        loop {
            if let Some(folder) = self.unread.take() {
                self.enter(&folder)?;
            }
            let Some(path) = self.pending.pop() else {
                return Ok(None);
            };
            let metadata = self.root.with_entry(&path, false, Path::symlink_metadata);
            let metadata = match metadata {
                Ok(metadata) => metadata,
                Err(error) => {
                    self.omit(&path, error)?;
                    continue;
                }
            };
            if metadata.is_dir() {
                self.unread = Some(path.clone());
            }
            // `after` itself and its ancestors are entered, but not returned.
            if path.as_path() > self.after {
                return Ok(Some(WalkEntry { path, metadata }));
            }
        }
    }

    /// Describes the first entry so far that was skipped although it exists.
    #[must_use]
    pub fn omission(&self) -> Option<&str> {
        self.omission.as_deref()
    }

    /// Records that `path` is left out because of `error`.
    ///
    /// # Errors
    /// If another attempt may succeed.
    pub fn omit(&mut self, path: &Path, error: io::Error) -> io::Result<()> {
        if error.kind() == ErrorKind::NotFound {
            return Ok(());
        }
        let path = path.to_string_lossy();
        let mut shown = String::from_iter(path.chars().take(MAX_SHOWN_CHARS));
        if shown.len() < path.len() {
            shown.push_str("...");
        }
        let message = format!("cannot read {shown:?}: {error}");
        let is_permanent = matches!(error.kind(), ErrorKind::PermissionDenied | OVER_LIMIT);
        if !is_permanent {
            return Err(io::Error::other(message));
        }
        self.omission.get_or_insert(message);
        Ok(())
    }

    /// Adds the entries of `folder` to `pending`, or none if that fails.
    fn enter(&mut self, folder: &Path) -> io::Result<()> {
        let start = self.pending.len();
        if let Err(error) = self.read_folder(folder) {
            if folder.as_os_str().is_empty() && error.kind() != ErrorKind::NotFound {
                return Err(error);
            }
            self.pending.truncate(start);
            self.omit(folder, error)?;
        }
        Ok(())
    }

    fn read_folder(&mut self, folder: &Path) -> io::Result<()> {
        let opened = self.root.descend(folder, false)?;
        let start = self.pending.len();
        for entry in fs::read_dir(opened.path())? {
            let path = folder.join(entry?.file_name());
            // Keep the entries that sort after `after`, and the folders that lead to it, since they
            // may contain later entries.
            let is_ahead = path.as_path() > self.after || self.after.starts_with(&path);
            if !is_ahead || !(self.is_wanted)(&path) {
                continue;
            }
            if self.pending.len() == MAX_ENTRIES {
                return Err(too_many_entries());
            }
            if path.as_os_str().len() > MAX_PATH_BYTES {
                let reason = format!("its path is longer than {MAX_PATH_BYTES} bytes: rename it");
                self.omit(&path, io::Error::new(OVER_LIMIT, reason))?;
                continue;
            }
            self.pending.push(path);
        }
        // Sort the new entries in descending order, so that the smallest is popped first.
        self.pending[start..].sort_unstable_by(|one, other| other.cmp(one));
        Ok(())
    }
}

/// The error for more than [`MAX_ENTRIES`] entries.
#[must_use]
pub fn too_many_entries() -> io::Error {
    let message =
        format!("the job's folder has over {MAX_ENTRIES} entries: archive or delete some files");
    io::Error::new(OVER_LIMIT, message)
}

fn open_without_following(path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(File::from(rustix::fs::open(path, flags, Mode::empty())?))
}
