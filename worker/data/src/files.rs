//! Where readers get their files: from the disk as it is, or from a job's pinned list.
//!
//! Readers call the functions of this module in place of `std::fs`. What these do is set for a
//! thread by [`Files::scope`], as a subscriber is for `tracing`. To pin a data set, it is opened
//! once while every answer is recorded. Opened from that list later, it has the same samples,
//! whatever was added to its folders. An archive may stand for a folder.

pub(crate) mod archive;
pub(crate) mod audit;
mod guard;
mod reading;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_common::spec::DataSpec;
use convoy_common::task::Task;
use convoy_inputs::{EntryKind, PinnedFiles, Progress, Store, entry_name};

use self::archive::{Archive, Format};
use self::audit::Audit;
use self::guard::Guard;
use crate::error::DataError;
use crate::images::Budget;
use crate::splits::{Splits, open_for};

pub use self::guard::PathPolicy;
pub(crate) use self::reading::{read, stream};

thread_local! {
    static CURRENT: RefCell<Files> = RefCell::default();
}

/// A source of files; by default the disk. Clones are the same one.
#[derive(Clone, Debug, Default)]
pub struct Files {
    shared: Arc<Shared>,
    archives: Option<Arc<Archives>>,
    audit: Option<Arc<Audit>>,
    guard: Option<Arc<Guard>>,
    /// See [`audit::refuse`].
    is_strict: bool,
    /// Shared by the datasets that are opened from it; by default nothing.
    pub(crate) image_budget: Budget,
}

/// The archives that stand for folders, each indexed when it is first looked into.
#[derive(Debug)]
struct Archives {
    /// Zip archives always do, and those that a reader unpacked.
    includes_tar: bool,
    indexes: Mutex<BTreeMap<PathBuf, Arc<Archive>>>,
}

impl From<Shared> for Files {
    fn from(shared: Shared) -> Self {
        Self {
            shared: Arc::new(shared),
            ..Self::default()
        }
    }
}

#[derive(Debug, Default)]
struct Shared {
    /// Answers for all paths; while recording, only for those that were downloaded.
    pinned: Option<PinnedFiles>,
    /// What was asked of the disk, while recording.
    seen: Option<Mutex<BTreeMap<Vec<u8>, Seen>>>,
    /// Where the files lie that readers unpacked, by the names that they gave them.
    unpacked: Mutex<BTreeMap<PathBuf, PathBuf>>,
    progress: Arc<Progress>,
}

/// What a reader found at a path; a later case replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Seen {
    Folder,
    Unread,
    Read,
}

impl Files {
    /// The files of a list, or else those on the disk. Work on them counts as `progress`.
    #[must_use]
    pub fn new(pinned: Option<PinnedFiles>, progress: Arc<Progress>) -> Self {
        Self::from(Shared {
            pinned,
            progress,
            ..Shared::default()
        })
    }

    /// The disk beside what was `downloaded`, with a record of what is asked of it.
    pub(crate) fn recording(downloaded: PinnedFiles, progress: Arc<Progress>) -> Self {
        Self::from(Shared {
            pinned: Some(downloaded),
            seen: Some(Mutex::default()),
            progress,
            ..Shared::default()
        })
    }

    /// As [`open_for`], from this source. With a list, its paths replace those of `spec`.
    ///
    /// # Errors
    /// As there.
    pub fn open(
        &self,
        spec: &DataSpec,
        classes: Option<u32>,
        task: Option<&Task>,
    ) -> Result<Splits, DataError> {
        let mut spec = spec.clone();
        let roots = self
            .shared
            .pinned
            .iter()
            .flat_map(|pinned| &pinned.list().origin().roots);
        for (location, root) in spec.files.locations_mut().into_iter().zip(roots) {
            location.clone_from(&root.path);
        }
        self.scope(|| open_for(&spec, classes, task))
    }

    /// The same files. Datasets that are opened from them keep so many bytes of decoded images, all
    /// splits together.
    #[must_use]
    pub fn with_image_cache(&self, bytes: u64) -> Self {
        Self {
            image_budget: Budget::new(bytes),
            ..self.clone()
        }
    }

    /// The same files, with archives as folders.
    #[must_use]
    pub fn with_archives(self, includes_tar: bool) -> Self {
        let archives = Archives {
            includes_tar,
            indexes: Mutex::default(),
        };
        Self {
            archives: Some(Arc::new(archives)),
            ..self
        }
    }

    /// The same files, of which readers refuse what they would misread.
    pub(crate) fn strict(self, is_strict: bool) -> Self {
        Self {
            is_strict: self.is_strict || is_strict,
            ..self
        }
    }

    /// The archive that `path` is or lies in, and the name within it.
    pub(crate) fn archive_around(&self, path: &Path) -> Option<(PathBuf, PathBuf)> {
        let archives = self.archives.as_ref()?;
        let is_archive = |above: &&Path| {
            let is_unpacked = || locked(&self.shared.unpacked).contains_key(*above);
            Format::from_path(above).is_some_and(|format| {
                is_unpacked()
                    || (format == Format::Zip || archives.includes_tar)
                        && (locked(&archives.indexes).contains_key(*above)
                            || self.look_outside(above) == Some(Seen::Unread))
            })
        };
        let archive = path.ancestors().filter(is_archive).last()?;
        let name = archive::normalised(path.strip_prefix(archive).ok()?)?;
        Some((archive.to_path_buf(), name))
    }

    /// Passes on the files that lie in no archive, which is a file of its own in a list.
    pub(crate) fn outside_archives<'a>(
        &'a self,
        visit: &'a mut dyn FnMut(&Path),
    ) -> impl FnMut(&Path) + 'a {
        move |path| {
            if self.archive_around(path).is_none() {
                visit(path);
            }
        }
    }

    fn member(&self, path: &Path) -> io::Result<Option<(Arc<Archive>, PathBuf)>> {
        let Some(((path, name), archives)) = self.archive_around(path).zip(self.archives.as_ref())
        else {
            return Ok(None);
        };
        if let Some(known) = locked(&archives.indexes).get(&path) {
            return Ok(Some((Arc::clone(known), name)));
        }
        let format = Format::from_path(&path).unwrap_or(Format::Zip);
        let archive = Arc::new(Archive::open(locate(&path)?, format)?);
        locked(&archives.indexes).insert(path, Arc::clone(&archive));
        Ok(Some((archive, name)))
    }

    /// A folder or a regular file that is in no archive.
    fn look_outside(&self, path: &Path) -> Option<Seen> {
        let seen = |is_folder| match is_folder {
            true => Seen::Folder,
            false => Seen::Unread,
        };
        if let Some(pinned) = self.list_for(path) {
            return Some(seen(pinned.list().find(path)? == EntryKind::Folder));
        }
        let found = fs::metadata(path).ok();
        let found = found.filter(|found| found.is_dir() || found.is_file())?;
        self.note(path, seen(found.is_dir()));
        Some(seen(found.is_dir()))
    }

    /// The source of this thread.
    pub(crate) fn current() -> Self {
        CURRENT.with_borrow(Self::clone)
    }

    /// Makes this the source of the thread while `work` runs.
    pub(crate) fn scope<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Restore(Files);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.with_borrow_mut(|current| std::mem::swap(current, &mut self.0));
            }
        }
        let _restore = Restore(CURRENT.replace(self.clone()));
        work()
    }

    /// Whether addresses have yet to be downloaded.
    pub(crate) fn is_disk(&self) -> bool {
        self.shared.pinned.is_none()
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.shared.progress
    }

    /// Adds to the record, if there is one and `path` is on the disk.
    pub(crate) fn note(&self, path: &Path, how: Seen) {
        if let Some(seen) = self.shared.seen.as_ref().filter(|_| path.is_absolute()) {
            let mut seen = locked(seen);
            let known = seen.entry(entry_name(path)).or_insert(how);
            *known = how.max(*known);
        }
    }

    pub(crate) fn take_record(&self) -> BTreeMap<Vec<u8>, Seen> {
        let seen = self.shared.seen.as_ref();
        seen.map_or_else(BTreeMap::new, |seen| std::mem::take(&mut *locked(seen)))
    }

    /// The list that answers for `path`. Names of downloads are not absolute.
    fn list_for(&self, path: &Path) -> Option<&PinnedFiles> {
        let _ = self.shared.progress.advance(0);
        let is_recorded = self.shared.seen.is_some() && path.is_absolute();
        self.shared.pinned.as_ref().filter(|_| !is_recorded)
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts as progress of a long loop.
///
/// # Errors
/// If the work was cancelled.
pub(crate) fn advance() -> io::Result<()> {
    CURRENT.with_borrow(|files| files.progress().advance(0).map_err(io::Error::other))
}

pub(crate) fn is_dir(path: &Path) -> bool {
    look(path) == Some(Seen::Folder)
}

pub(crate) fn is_file(path: &Path) -> bool {
    look(path) == Some(Seen::Unread)
}

pub(crate) fn exists(path: &Path) -> bool {
    look(path).is_some() || (Files::current().is_disk() && path.exists())
}

/// A folder or a regular file.
fn look(path: &Path) -> Option<Seen> {
    let files = Files::current();
    match files.member(path).ok()? {
        Some((archive, name)) if archive.has_file(&name) => Some(Seen::Unread),
        Some((archive, name)) => archive.children(&name).map(|_| Seen::Folder),
        None => files.look_outside(path),
    }
}

/// Indexes the archive that `path` is or lies in, if there is one.
///
/// # Errors
/// If it is damaged: other functions would only find nothing in it.
pub(crate) fn check_archive(path: &Path) -> io::Result<()> {
    Files::current().member(path).map(drop)
}

/// Those names in `folder` that `keep` accepts, each with whether it is a folder.
pub(crate) fn entries(
    folder: &Path,
    keep: impl Fn(&Path, bool) -> bool,
) -> io::Result<Vec<(PathBuf, bool)>> {
    let files = Files::current();
    advance()?;
    if let Some((archive, name)) = files.member(folder)? {
        let children = archive.children(&name).ok_or(io::ErrorKind::NotFound)?;
        let kept = children.iter().filter(|(name, is)| keep(name, **is));
        return Ok(kept.map(|(name, is)| (name.clone(), *is)).collect());
    }
    let folder = match folder.as_os_str().is_empty() {
        true => Path::new("."),
        false => folder,
    };
    if let Some(pinned) = files.list_for(folder) {
        if !is_dir(folder) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let children = pinned.list().children(folder).into_iter();
        return Ok(children
            .filter(|(name, is_folder)| keep(name, *is_folder))
            .collect());
    }
    files.admit(folder)?;
    let mut kept = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let (name, kind) = (PathBuf::from(entry.file_name()), entry.file_type()?);
        let is_folder = kind.is_dir() || (kind.is_symlink() && entry.path().is_dir());
        if keep(&name, is_folder) {
            let how = if is_folder {
                Seen::Folder
            } else {
                Seen::Unread
            };
            files.note(&folder.join(&name), how);
            kept.push((name, is_folder));
        }
        let _ = files.progress().advance(0);
    }
    files.note(folder, Seen::Folder);
    Ok(kept)
}

/// Where a file is opened that is mapped or read in parts.
pub(crate) fn locate(path: &Path) -> io::Result<PathBuf> {
    let files = Files::current();
    audit::mark_used(path);
    let around = files.archive_around(path);
    if around.is_some_and(|(_, name)| name != Path::new("")) {
        let reason = "it lies in an archive itself; unpack that one, and name the folder";
        return Err(io::Error::other(reason));
    }
    if let Some(unpacked) = locked(&files.shared.unpacked).get(path) {
        return Ok(unpacked.clone());
    }
    if let Some(pinned) = files.list_for(path) {
        return pinned.locate(path);
    }
    if path.is_file() {
        files.admit(path)?;
        files.note(path, Seen::Read);
    }
    Ok(path.to_path_buf())
}

/// Where to keep what is decompressed from `source`. From now on it has the name `beside`.
pub(crate) fn unpacked(source: &Path, beside: &Path) -> PathBuf {
    let files = Files::current();
    let path = match files.list_for(source) {
        Some(pinned) => pinned.unpacked_path(source, beside),
        // No file can be made at an empty path.
        None if files.admit(beside).is_err() => PathBuf::new(),
        None => Store::unpacked_in_view(source, beside).unwrap_or_else(|| beside.to_path_buf()),
    };
    locked(&files.shared.unpacked).insert(beside.to_path_buf(), path.clone());
    path
}
