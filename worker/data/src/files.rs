//! File access for dataset readers: either directly from disk, or through a job's *pinned list*,
//! the fixed set of files recorded for the job.
//!
//! Readers call this module's functions instead of `std::fs`. [`Files::scope`] selects the source
//! for the current thread, like a `tracing` subscriber. To pin a dataset, it is opened once with
//! every access recorded. Opening it from that list later gives the same samples, even if files
//! were added to its folders. Archives can be read as folders.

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
use crate::images::CacheBudget;
use crate::splits::{Splits, open_for};

pub use self::guard::PathPolicy;
pub(crate) use self::reading::{read, stream};

thread_local! {
    static CURRENT: RefCell<Files> = RefCell::default();
}

/// A source of files; by default the disk. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Files {
    shared: Arc<Shared>,
    archives: Option<Arc<Archives>>,
    audit: Option<Arc<Audit>>,
    guard: Option<Arc<Guard>>,
    /// See [`audit::reject_if_strict`].
    is_strict: bool,
    /// Memory for decoded images, shared by all datasets opened from this source. Zero by default.
    pub(crate) image_budget: CacheBudget,
}

/// The archives that are read as folders. Each is indexed on first access.
#[derive(Debug)]
struct Archives {
    /// Whether tar archives count. Zip archives and those unpacked by a reader always do.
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
    /// If set, serves all paths. While recording, serves only the downloaded files.
    pinned: Option<PinnedFiles>,
    /// The paths accessed on disk. `Some` only while recording.
    recorded: Option<Mutex<BTreeMap<Vec<u8>, PathUse>>>,
    /// Maps the logical path of each file that a reader unpacked to its real location.
    unpacked: Mutex<BTreeMap<PathBuf, PathBuf>>,
    progress: Arc<Progress>,
}

/// What a reader found at a path. In a recording, later variants override earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PathUse {
    Folder,
    UnreadFile,
    ReadFile,
}

impl Files {
    /// Reads from `pinned` if given, otherwise from disk. File activity advances `progress`.
    #[must_use]
    pub fn new(pinned: Option<PinnedFiles>, progress: Arc<Progress>) -> Self {
        Self::from(Shared {
            pinned,
            progress,
            ..Shared::default()
        })
    }

    /// Reads from disk and from the `downloaded` files, and records every disk access.
    pub(crate) fn recording(downloaded: PinnedFiles, progress: Arc<Progress>) -> Self {
        Self::from(Shared {
            pinned: Some(downloaded),
            recorded: Some(Mutex::default()),
            progress,
            ..Shared::default()
        })
    }

    /// Runs [`open_for`] on this source. A pinned list's root paths replace those in `spec`.
    ///
    /// # Errors
    /// See [`open_for`].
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

    /// Lets datasets opened from the result cache up to `bytes` of decoded images, across all
    /// splits.
    #[must_use]
    pub fn with_image_cache(&self, bytes: u64) -> Self {
        Self {
            image_budget: CacheBudget::new(bytes),
            ..self.clone()
        }
    }

    /// Treats archives as folders.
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

    /// Makes readers reject data that they would otherwise misread.
    pub(crate) fn strict(self, is_strict: bool) -> Self {
        Self {
            is_strict: self.is_strict || is_strict,
            ..self
        }
    }

    /// If `path` is an archive or inside one, returns the archive's path and the name within it.
    pub(crate) fn enclosing_archive(&self, path: &Path) -> Option<(PathBuf, PathBuf)> {
        let archives = self.archives.as_ref()?;
        let is_archive = |ancestor: &&Path| {
            let is_unpacked = || locked(&self.shared.unpacked).contains_key(*ancestor);
            Format::from_path(ancestor).is_some_and(|format| {
                is_unpacked()
                    || (format == Format::Zip || archives.includes_tar)
                        && (locked(&archives.indexes).contains_key(*ancestor)
                            || self.stat_outside_archives(ancestor) == Some(PathUse::UnreadFile))
            })
        };
        let archive = path.ancestors().filter(is_archive).last()?;
        let name = archive::normalised(path.strip_prefix(archive).ok()?)?;
        Some((archive.to_path_buf(), name))
    }

    /// Wraps `visit` to skip paths inside archives, since a pinned list has each archive as a
    /// single file.
    pub(crate) fn outside_archives<'a>(
        &'a self,
        visit: &'a mut dyn FnMut(&Path),
    ) -> impl FnMut(&Path) + 'a {
        move |path| {
            if self.enclosing_archive(path).is_none() {
                visit(path);
            }
        }
    }

    /// Like `enclosing_archive`, but returns the archive's index, building it on first use.
    fn archive_entry(&self, path: &Path) -> io::Result<Option<(Arc<Archive>, PathBuf)>> {
        let Some(((path, name), archives)) =
            self.enclosing_archive(path).zip(self.archives.as_ref())
        else {
            return Ok(None);
        };
        if let Some(existing) = locked(&archives.indexes).get(&path) {
            return Ok(Some((Arc::clone(existing), name)));
        }
        let format = Format::from_path(&path).unwrap_or(Format::Zip);
        let archive = Arc::new(Archive::open(locate(&path)?, format)?);
        locked(&archives.indexes).insert(path, Arc::clone(&archive));
        Ok(Some((archive, name)))
    }

    /// Whether `path` is a folder or a regular file, without treating archives as folders.
    fn stat_outside_archives(&self, path: &Path) -> Option<PathUse> {
        let to_usage = |is_folder| match is_folder {
            true => PathUse::Folder,
            false => PathUse::UnreadFile,
        };
        if let Some(pinned) = self.pinned_list_for(path) {
            return Some(to_usage(pinned.list().find(path)? == EntryKind::Folder));
        }
        let metadata = fs::metadata(path).ok();
        let metadata = metadata.filter(|metadata| metadata.is_dir() || metadata.is_file())?;
        self.record_use(path, to_usage(metadata.is_dir()));
        Some(to_usage(metadata.is_dir()))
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

    /// Whether there is no pinned list, so that URLs still have to be downloaded.
    pub(crate) fn is_disk(&self) -> bool {
        self.shared.pinned.is_none()
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.shared.progress
    }

    /// Records an access, if recording is on and `path` is on disk.
    pub(crate) fn record_use(&self, path: &Path, usage: PathUse) {
        if let Some(recorded) = self.shared.recorded.as_ref().filter(|_| path.is_absolute()) {
            let mut recorded = locked(recorded);
            let existing = recorded.entry(entry_name(path)).or_insert(usage);
            *existing = usage.max(*existing);
        }
    }

    pub(crate) fn take_record(&self) -> BTreeMap<Vec<u8>, PathUse> {
        let recorded = self.shared.recorded.as_ref();
        recorded.map_or_else(BTreeMap::new, |recorded| {
            std::mem::take(&mut *locked(recorded))
        })
    }

    /// The pinned list that serves `path`, if any. Downloaded files have relative paths.
    fn pinned_list_for(&self, path: &Path) -> Option<&PinnedFiles> {
        let _ = self.shared.progress.advance(0);
        let is_recorded = self.shared.recorded.is_some() && path.is_absolute();
        self.shared.pinned.as_ref().filter(|_| !is_recorded)
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Signals that a long-running loop is still making progress.
///
/// # Errors
/// If the work was cancelled.
pub(crate) fn report_progress() -> io::Result<()> {
    CURRENT.with_borrow(|files| files.progress().advance(0).map_err(io::Error::other))
}

pub(crate) fn is_dir(path: &Path) -> bool {
    stat(path) == Some(PathUse::Folder)
}

pub(crate) fn is_file(path: &Path) -> bool {
    stat(path) == Some(PathUse::UnreadFile)
}

pub(crate) fn exists(path: &Path) -> bool {
    stat(path).is_some() || (Files::current().is_disk() && path.exists())
}

/// Whether `path` is a folder or a regular file. `None` if it is neither.
fn stat(path: &Path) -> Option<PathUse> {
    let files = Files::current();
    match files.archive_entry(path).ok()? {
        Some((archive, name)) if archive.has_file(&name) => Some(PathUse::UnreadFile),
        Some((archive, name)) => archive.children(&name).map(|_| PathUse::Folder),
        None => files.stat_outside_archives(path),
    }
}

/// Indexes the archive at or containing `path`, if there is one.
///
/// # Errors
/// If the archive is corrupt. Functions such as `is_file` would just find nothing in it.
pub(crate) fn check_archive(path: &Path) -> io::Result<()> {
    Files::current().archive_entry(path).map(drop)
}

/// Lists the entries of `folder` that `keep` accepts, as `(name, is_folder)`.
pub(crate) fn entries(
    folder: &Path,
    keep: impl Fn(&Path, bool) -> bool,
) -> io::Result<Vec<(PathBuf, bool)>> {
    let files = Files::current();
    report_progress()?;
    if let Some((archive, name)) = files.archive_entry(folder)? {
        let children = archive.children(&name).ok_or(io::ErrorKind::NotFound)?;
        let kept = children
            .iter()
            .filter(|(name, is_subfolder)| keep(name, **is_subfolder));
        return Ok(kept
            .map(|(name, is_subfolder)| (name.clone(), *is_subfolder))
            .collect());
    }
    let folder = match folder.as_os_str().is_empty() {
        true => Path::new("."),
        false => folder,
    };
    if let Some(pinned) = files.pinned_list_for(folder) {
        if !is_dir(folder) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let children = pinned.list().children(folder).into_iter();
        return Ok(children
            .filter(|(name, is_folder)| keep(name, *is_folder))
            .collect());
    }
    files.check_access(folder)?;
    let mut kept = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let (name, kind) = (PathBuf::from(entry.file_name()), entry.file_type()?);
        let is_folder = kind.is_dir() || (kind.is_symlink() && entry.path().is_dir());
        if keep(&name, is_folder) {
            let usage = if is_folder {
                PathUse::Folder
            } else {
                PathUse::UnreadFile
            };
            files.record_use(&folder.join(&name), usage);
            kept.push((name, is_folder));
        }
        let _ = files.progress().advance(0);
    }
    files.record_use(folder, PathUse::Folder);
    Ok(kept)
}

/// Resolves `path` to a real file on disk, for memory mapping or partial reads.
pub(crate) fn locate(path: &Path) -> io::Result<PathBuf> {
    let files = Files::current();
    audit::mark_used(path);
    let enclosing = files.enclosing_archive(path);
    if enclosing.is_some_and(|(_, name)| name != Path::new("")) {
        let reason = "it lies in an archive itself; unpack that one, and name the folder";
        return Err(io::Error::other(reason));
    }
    if let Some(unpacked) = locked(&files.shared.unpacked).get(path) {
        return Ok(unpacked.clone());
    }
    if let Some(pinned) = files.pinned_list_for(path) {
        return pinned.locate(path);
    }
    if path.is_file() {
        files.check_access(path)?;
        files.record_use(path, PathUse::ReadFile);
    }
    Ok(path.to_path_buf())
}

/// Returns where to store the decompressed form of `source`, and makes `logical_path` resolve to
/// it.
pub(crate) fn register_unpacked(source: &Path, logical_path: &Path) -> PathBuf {
    let files = Files::current();
    let path = match files.pinned_list_for(source) {
        Some(pinned) => pinned.unpacked_path(source, logical_path),
        // An empty path makes creating the file fail.
        None if files.check_access(logical_path).is_err() => PathBuf::new(),
        None => Store::unpacked_in_view(source, logical_path)
            .unwrap_or_else(|| logical_path.to_path_buf()),
    };
    locked(&files.shared.unpacked).insert(logical_path.to_path_buf(), path.clone());
    path
}
