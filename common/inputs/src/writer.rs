//! Writes objects (file contents, named by their digests) into the input store. Each is verified,
//! fsynced as part of a group, and only then *published*: renamed to its final path.
//!
//! A file lock and a lease normally allow only one writer per input. In case both fail, partial
//! files are never truncated or opened for appending: two processes that share a partial file then
//! write the same bytes to the same offsets.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use convoy_files::{FileError, ensure_folder};
use rustix::fs::{CWD, RenameFlags};
use rustix::io::Errno;

use crate::lease::{Lease, remove_if_present};
use crate::stamps::copy;
use crate::store::open_to_append;
use crate::{Claim, ContentId, Digest, InputError, Progress, Store};

/// Bytes written between syncs; small enough not to stall other users of the disk.
const GROUP_BYTES: u64 = 64 << 20;
/// Files written between syncs. An interrupted transfer has to reread this many.
const GROUP_FILES: usize = 4_096;
/// Above this many files, one `syncfs` is faster than individual fsyncs, although it also waits for
/// other processes' writes.
const MAX_INDIVIDUAL_SYNCS: usize = 64;

/// Writes the objects of one input, reserved by a [`Claim`]. Only one writer exists per claim at a
/// time. May be shared between threads.
#[derive(Debug)]
pub struct ObjectWriter<'a> {
    claim: &'a Claim,
    folder: PathBuf,
    _lease: Lease,
    /// Holds an exclusive `flock`.
    _lock: File,
    group: Mutex<SyncGroup>,
}

/// Verified objects that will be synced and published together.
#[derive(Debug, Default)]
struct SyncGroup {
    objects: Vec<(PathBuf, ContentId)>,
    bytes: u64,
    /// The `objects` that are not yet recorded in the claim.
    unclaimed: Vec<ContentId>,
    /// The thread that publishes the previous group while this one is written.
    publishing: Option<JoinHandle<Result<(), FileError>>>,
}

/// An object that is being written.
#[derive(Debug)]
pub struct PartialObject {
    path: PathBuf,
    file: File,
    hasher: Box<blake3::Hasher>,
}

impl PartialObject {
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.hasher.count()
    }

    /// As [`Write::write_all`], with an error that names the file.
    ///
    /// # Errors
    /// If the write fails.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), InputError> {
        let written = self.write_all(bytes);
        Ok(written.map_err(|source| FileError::new("write", &self.path, source))?)
    }

    fn content(&self) -> ContentId {
        ContentId {
            digest: Digest(*self.hasher.finalize().as_bytes()),
            bytes: self.written_bytes(),
        }
    }
}

impl Write for PartialObject {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let before = self.written_bytes();
        let written = self
            .file
            .write(&bytes[..bytes.len().min(crate::BATCH_BYTES)])?;
        self.hasher.update(&bytes[..written]);
        // Sync whenever the length crosses a multiple of `GROUP_BYTES`.
        if before / GROUP_BYTES != self.written_bytes() / GROUP_BYTES {
            self.file.sync_data()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> ObjectWriter<'a> {
    /// Waits until no other transfer into this claim runs.
    ///
    /// # Errors
    /// If the store can't be written.
    pub fn new(claim: &'a Claim) -> Result<Self, InputError> {
        let folder = claim.incoming_folder();
        ensure_folder(&folder)?;
        let lock = open_to_append(&folder.join(".lock"))?;
        // The lock may fail on a file system without locks; the lease below also works there.
        let _ = lock.lock();
        Ok(Self {
            claim,
            _lease: Lease::acquire(folder.join(".lease"), &Progress::default())?,
            folder,
            _lock: lock,
            group: Mutex::default(),
        })
    }

    #[must_use]
    pub fn store(&self) -> &Store {
        self.claim.store()
    }

    /// Starts an object from scratch. `key` is its digest, if that is known.
    ///
    /// # Errors
    /// If the file can't be created.
    pub fn create(&self, key: &Digest) -> Result<PartialObject, InputError> {
        let path = self.folder.join(key.to_string());
        remove_if_present(&path)?;
        let file =
            File::create_new(&path).map_err(|source| FileError::new("create", &path, source))?;
        let hasher = Box::default();
        Ok(PartialObject { path, file, hasher })
    }

    /// Continues an object at the end of the partial file from an interrupted transfer, if any.
    ///
    /// # Errors
    /// If the partial file can't be read.
    pub fn resume(&self, key: &Digest, progress: &Progress) -> Result<PartialObject, InputError> {
        self.reopen(key, |bytes| bytes, progress)
    }

    /// Like [`ObjectWriter::resume`], for an object without an expected digest: trusts only the
    /// prefix that is known to have been synced.
    ///
    /// # Errors
    /// If the partial file can't be read.
    pub fn resume_synced(
        &self,
        key: &Digest,
        progress: &Progress,
    ) -> Result<PartialObject, InputError> {
        // Files are synced at each multiple of `GROUP_BYTES`, so round down to one. Subtract a
        // margin first: only a length well past a multiple proves that its sync completed.
        let synced = |bytes: u64| bytes.saturating_sub(GROUP_BYTES / 4) / GROUP_BYTES * GROUP_BYTES;
        self.reopen(key, synced, progress)
    }

    /// Rehashes the partial file up to `resume_offset(length)` and continues from there. Any bytes
    /// beyond that offset will be overwritten.
    fn reopen(
        &self,
        key: &Digest,
        resume_offset: fn(u64) -> u64,
        progress: &Progress,
    ) -> Result<PartialObject, InputError> {
        let path = self.folder.join(key.to_string());
        let to_error = |source| FileError::new("open", &path, source);
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let file = options.open(&path).map_err(to_error)?;
        let bytes = resume_offset(file.metadata().map_err(to_error)?.len());
        let mut hasher = Box::<blake3::Hasher>::default();
        let mut prefix = (&file).take(bytes);
        let mut hashing = ProgressHasher {
            hasher: &mut hasher,
            progress,
        };
        // This read also moves the file's cursor to the resume offset. `hashing` ticks the real
        // progress, so `copy` gets a dummy one.
        copy(&mut prefix, bytes, &mut hashing, &Progress::default()).map_err(to_error)?;
        Ok(PartialObject { path, file, hasher })
    }

    /// Queues a reserved object for publishing. Deletes it and returns false if it does not match
    /// `expected`.
    ///
    /// # Errors
    /// If earlier objects could not be made durable.
    pub fn accept(&self, object: PartialObject, expected: ContentId) -> Result<bool, InputError> {
        if object.content() != expected {
            let _ = fs::remove_file(&object.path);
            return Ok(false);
        }
        self.add(&mut self.group(), object.path, expected)?;
        Ok(true)
    }

    /// Queues an object whose digest was not known in advance, and adds it to the claim.
    ///
    /// # Errors
    /// As [`ObjectWriter::accept`], and if the store is full.
    pub fn accept_new(&self, object: PartialObject) -> Result<ContentId, InputError> {
        let content = object.content();
        let mut group = self.group();
        group.unclaimed.push(content);
        self.add(&mut group, object.path, content)?;
        Ok(content)
    }

    /// Waits until all accepted objects are durably published. Call it after an interrupted
    /// transfer too, so that they need not be sent again.
    ///
    /// # Errors
    /// If they could not be made durable.
    pub fn finish(self) -> Result<(), InputError> {
        let mut group = self.group();
        self.publish(&mut group)?;
        group.wait()
    }

    /// Adds an object to `group`, and publishes the group if it is full.
    fn add(
        &self,
        group: &mut SyncGroup,
        path: PathBuf,
        content: ContentId,
    ) -> Result<(), InputError> {
        group.objects.push((path, content));
        group.bytes += content.bytes;
        match group.bytes >= GROUP_BYTES || group.objects.len() >= GROUP_FILES {
            true => self.publish(group),
            false => Ok(()),
        }
    }

    /// Waits for the previous group, then publishes this one on a background thread.
    fn publish(&self, group: &mut SyncGroup) -> Result<(), InputError> {
        group.wait()?;
        // An object must be recorded in the claim before it appears under its final name.
        if !group.unclaimed.is_empty() {
            let pending_bytes = 0;
            self.claim.extend(&group.unclaimed, pending_bytes)?;
            group.unclaimed.clear();
        }
        group.bytes = 0;
        let objects = std::mem::take(&mut group.objects);
        let (store, folder) = (self.store().clone(), self.folder.clone());
        let thread =
            thread::Builder::new().spawn(move || publish_objects(&store, &folder, &objects));
        group.publishing =
            Some(thread.map_err(|error| FileError::new("sync", &self.folder, error))?);
        Ok(())
    }

    fn group(&self) -> MutexGuard<'_, SyncGroup> {
        self.group.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ObjectWriter<'_> {
    fn drop(&mut self) {
        // The next transfer must not start while files are still being renamed.
        if let Some(publishing) = self.group().publishing.take() {
            let _ = publishing.join();
        }
    }
}

impl SyncGroup {
    fn wait(&mut self) -> Result<(), InputError> {
        let Some(publishing) = self.publishing.take() else {
            return Ok(());
        };
        Ok(publishing
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))?)
    }
}

/// Hashes data while ticking the progress, without counting the bytes as transferred.
struct ProgressHasher<'a> {
    hasher: &'a mut blake3::Hasher,
    progress: &'a Progress,
}

impl Write for ProgressHasher<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.progress.advance(0).map_err(io::Error::other)?;
        self.hasher.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Syncs the objects, renames them to their final paths, and syncs the folders.
fn publish_objects(
    store: &Store,
    folder: &Path,
    objects: &[(PathBuf, ContentId)],
) -> Result<(), FileError> {
    sync(
        folder,
        objects.iter().map(|(path, _)| path.clone()).collect(),
    )?;
    let mut folders = std::collections::BTreeSet::new();
    for (incoming_path, content) in objects {
        // Move the file to a per-process name, so that no other process can replace it after the
        // length check below.
        let path = &incoming_path.with_extension(std::process::id().to_string());
        fs::rename(incoming_path, path)
            .map_err(|source| FileError::new("rename", incoming_path, source))?;
        // Another writer that shared the partial file may have changed its length.
        if path
            .metadata()
            .is_ok_and(|file| file.len() != content.bytes)
        {
            remove_if_present(path)?;
            let reason = io::Error::other("another process wrote to the file; try again");
            return Err(FileError::new("store", path, reason));
        }
        let target = store.object_path(&content.digest);
        let parent = target.parent().unwrap_or(folder).to_path_buf();
        if !folders.contains(&parent) {
            fs::create_dir_all(&parent)
                .map_err(|error| FileError::new("create", &parent, error))?;
            folders.insert(parent);
        }
        rename_no_replace(path, &target)
            .map_err(|source| FileError::new("rename", path, source))?;
    }
    // The `objects` folder may have gained subfolders, so sync it too.
    let objects_folder = folders
        .first()
        .and_then(|first| first.parent())
        .map(Path::to_path_buf);
    sync(folder, folders.into_iter().chain(objects_folder).collect())
}

/// Syncs `paths` one by one or, if there are many, the whole file system that holds `folder`.
fn sync(folder: &Path, paths: Vec<PathBuf>) -> Result<(), FileError> {
    if paths.len() > MAX_INDIVIDUAL_SYNCS {
        let synced = File::open(folder).and_then(|handle| Ok(rustix::fs::syncfs(handle)?));
        return synced.map_err(|source| FileError::new("sync", folder, source));
    }
    for path in paths {
        match File::open(&path).and_then(|file| file.sync_all()) {
            // Some network file systems don't support fsync on folders.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && path.is_dir() => {}
            synced => synced.map_err(|source| FileError::new("sync", &path, source))?,
        }
    }
    Ok(())
}

/// Renames `from`, or deletes it if `to` exists. The existing object has the same content, and
/// replacing it would look like a change to those who are reading it as an archive.
fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Ok(()) => Ok(()),
        Err(Errno::EXIST) => fs::remove_file(from),
        // The file system does not support `NOREPLACE`.
        Err(Errno::INVAL | Errno::NOSYS) if to.exists() => fs::remove_file(from),
        Err(Errno::INVAL | Errno::NOSYS) => fs::rename(from, to),
        Err(errno) => Err(errno.into()),
    }
}
