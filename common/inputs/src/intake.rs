//! Writes objects into a store: verified, made durable in groups, and only then named.
//!
//! Partial files are never truncated or opened for appending. Should two processes share one in
//! spite of lock and lease, they write the same bytes to the same offsets.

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
use crate::{Claim, Content, Digest, InputError, Progress, Store};

/// Written before it is made durable: little enough not to hold up others on the same disk.
const GROUP_BYTES: u64 = 64 << 20;
/// The same in files, of which an interrupted transfer has to read so many again.
const GROUP_FILES: usize = 4_096;
/// Up to so many files are synced one by one. For more, syncing the whole file system is faster,
/// although it waits for what others wrote too.
const MAX_SINGLE_SYNCS: usize = 64;

/// The one transfer into a claim. Several threads may write to it.
#[derive(Debug)]
pub struct Intake<'a> {
    claim: &'a Claim,
    folder: PathBuf,
    _lease: Lease,
    /// With an exclusive lock.
    _lock: File,
    group: Mutex<Group>,
}

#[derive(Debug, Default)]
struct Group {
    objects: Vec<(PathBuf, Content)>,
    bytes: u64,
    /// Those of `objects` that the claim does not cover yet.
    unclaimed: Vec<Content>,
    /// Publishes the group before, while this one is written.
    publishing: Option<JoinHandle<Result<(), FileError>>>,
}

/// An object that is being written.
#[derive(Debug)]
pub struct Partial {
    path: PathBuf,
    file: File,
    hasher: Box<blake3::Hasher>,
}

impl Partial {
    /// How much of it is there.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.hasher.count()
    }

    /// As [`Write::write_all`], with an error that names the file.
    ///
    /// # Errors
    /// If the disk refuses.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), InputError> {
        let written = self.write_all(bytes);
        Ok(written.map_err(|source| FileError::new("write", &self.path, source))?)
    }

    fn content(&self) -> Content {
        Content {
            digest: Digest(*self.hasher.finalize().as_bytes()),
            bytes: self.written_bytes(),
        }
    }
}

impl Write for Partial {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let before = self.written_bytes();
        let written = self
            .file
            .write(&bytes[..bytes.len().min(crate::BATCH_BYTES)])?;
        self.hasher.update(&bytes[..written]);
        if before / GROUP_BYTES != self.written_bytes() / GROUP_BYTES {
            self.file.sync_data()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> Intake<'a> {
    /// Waits until no other transfer into this claim runs.
    ///
    /// # Errors
    /// If the store can't be written.
    pub fn new(claim: &'a Claim) -> Result<Self, InputError> {
        let folder = claim.incoming();
        ensure_folder(&folder)?;
        let lock = open_to_append(&folder.join(".lock"))?;
        let _ = lock.lock();
        Ok(Self {
            claim,
            _lease: Lease::acquire(folder.join(".lease"), &Progress::default())?,
            folder,
            _lock: lock,
            group: Mutex::default(),
        })
    }

    /// The store that it writes to.
    #[must_use]
    pub fn store(&self) -> &Store {
        self.claim.store()
    }

    /// Begins an object from its first byte. `key` is its digest, where that is known.
    ///
    /// # Errors
    /// If the file can't be made.
    pub fn create(&self, key: &Digest) -> Result<Partial, InputError> {
        let path = self.folder.join(key.to_string());
        remove_if_present(&path)?;
        let file =
            File::create_new(&path).map_err(|source| FileError::new("create", &path, source))?;
        let hasher = Box::default();
        Ok(Partial { path, file, hasher })
    }

    /// Continues an object after what an interrupted transfer left of it, if anything.
    ///
    /// # Errors
    /// If that can't be read.
    pub fn resume(&self, key: &Digest, progress: &Progress) -> Result<Partial, InputError> {
        self.reopen(key, |bytes| bytes, progress)
    }

    /// As [`Intake::resume`] for an object that no digest will verify: of what is there, it keeps
    /// only what is known to have reached the disk.
    ///
    /// # Errors
    /// As there.
    pub fn resume_synced(&self, key: &Digest, progress: &Progress) -> Result<Partial, InputError> {
        // Whatever lies well past a multiple was written after the sync there.
        let synced = |bytes: u64| bytes.saturating_sub(GROUP_BYTES / 4) / GROUP_BYTES * GROUP_BYTES;
        self.reopen(key, synced, progress)
    }

    /// Continues at the offset that `kept` derives from the file's length.
    fn reopen(
        &self,
        key: &Digest,
        kept: fn(u64) -> u64,
        progress: &Progress,
    ) -> Result<Partial, InputError> {
        let path = self.folder.join(key.to_string());
        let failed = |source| FileError::new("open", &path, source);
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let file = options.open(&path).map_err(failed)?;
        let bytes = kept(file.metadata().map_err(failed)?.len());
        let mut hasher = Box::<blake3::Hasher>::default();
        let (mut prefix, mut hashing) = ((&file).take(bytes), Moving(&mut hasher, progress));
        copy(&mut prefix, bytes, &mut hashing, &Progress::default()).map_err(failed)?;
        Ok(Partial { path, file, hasher })
    }

    /// Takes an object that was reserved. If it is not `expected` it is deleted, and false returned.
    ///
    /// # Errors
    /// If earlier objects could not be made durable.
    pub fn accept(&self, object: Partial, expected: Content) -> Result<bool, InputError> {
        if object.content() != expected {
            let _ = fs::remove_file(&object.path);
            return Ok(false);
        }
        self.add(&mut self.group(), object.path, expected)?;
        Ok(true)
    }

    /// Takes an object whose digest nobody knew, and adds it to the claim.
    ///
    /// # Errors
    /// As [`Intake::accept`], and if the store is full.
    pub fn accept_new(&self, object: Partial) -> Result<Content, InputError> {
        let content = object.content();
        let mut group = self.group();
        group.unclaimed.push(content);
        self.add(&mut group, object.path, content)?;
        Ok(content)
    }

    /// Returns when all accepted objects are on disk under their names. Also for a transfer that
    /// broke off: the next one need not send them again.
    ///
    /// # Errors
    /// If they could not be made durable.
    pub fn finish(self) -> Result<(), InputError> {
        let mut group = self.group();
        self.publish(&mut group)?;
        group.wait()
    }

    fn add(&self, group: &mut Group, path: PathBuf, content: Content) -> Result<(), InputError> {
        group.objects.push((path, content));
        group.bytes += content.bytes;
        match group.bytes >= GROUP_BYTES || group.objects.len() >= GROUP_FILES {
            true => self.publish(group),
            false => Ok(()),
        }
    }

    fn publish(&self, group: &mut Group) -> Result<(), InputError> {
        group.wait()?;
        if !group.unclaimed.is_empty() {
            self.claim.extend(&group.unclaimed, 0)?;
            group.unclaimed.clear();
        }
        group.bytes = 0;
        let objects = std::mem::take(&mut group.objects);
        let (store, folder) = (self.store().clone(), self.folder.clone());
        let thread = thread::Builder::new().spawn(move || publish(&store, &folder, &objects));
        group.publishing =
            Some(thread.map_err(|error| FileError::new("sync", &self.folder, error))?);
        Ok(())
    }

    fn group(&self) -> MutexGuard<'_, Group> {
        self.group.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Intake<'_> {
    fn drop(&mut self) {
        // The next transfer must not meet files that are being renamed.
        if let Some(publishing) = self.group().publishing.take() {
            let _ = publishing.join();
        }
    }
}

impl Group {
    fn wait(&mut self) -> Result<(), InputError> {
        let Some(publishing) = self.publishing.take() else {
            return Ok(());
        };
        Ok(publishing
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))?)
    }
}

/// Counts what is written as moves without bytes.
struct Moving<'a>(&'a mut blake3::Hasher, &'a Progress);

impl Write for Moving<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.advance(0).map_err(io::Error::other)?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Syncs the contents, gives the objects their names, and syncs those.
fn publish(store: &Store, folder: &Path, objects: &[(PathBuf, Content)]) -> Result<(), FileError> {
    sync(
        folder,
        objects.iter().map(|(path, _)| path.clone()).collect(),
    )?;
    let mut folders = std::collections::BTreeSet::new();
    for (shared, content) in objects {
        // Under this name no other process replaces the file after the check.
        let path = &shared.with_extension(std::process::id().to_string());
        fs::rename(shared, path).map_err(|source| FileError::new("rename", shared, source))?;
        if path
            .metadata()
            .is_ok_and(|file| file.len() != content.bytes)
        {
            remove_if_present(path)?;
            let reason = io::Error::other("another process wrote to it; try again");
            return Err(FileError::new("store", path, reason));
        }
        let name = store.object(&content.digest);
        let parent = name.parent().unwrap_or(folder).to_path_buf();
        if !folders.contains(&parent) {
            fs::create_dir_all(&parent)
                .map_err(|error| FileError::new("create", &parent, error))?;
            folders.insert(parent);
        }
        rename_new(path, &name).map_err(|source| FileError::new("rename", path, source))?;
    }
    let above = folders
        .first()
        .and_then(|first| first.parent())
        .map(Path::to_path_buf);
    sync(folder, folders.into_iter().chain(above).collect())
}

fn sync(folder: &Path, paths: Vec<PathBuf>) -> Result<(), FileError> {
    if paths.len() > MAX_SINGLE_SYNCS {
        let synced = File::open(folder).and_then(|any| Ok(rustix::fs::syncfs(any)?));
        return synced.map_err(|source| FileError::new("sync", folder, source));
    }
    for path in paths {
        match File::open(&path).and_then(|file| file.sync_all()) {
            // Some network file systems refuse it for folders.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && path.is_dir() => {}
            synced => synced.map_err(|source| FileError::new("sync", &path, source))?,
        }
    }
    Ok(())
}

/// An object that is there stays: readers notice when an archive is replaced.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Ok(()) => Ok(()),
        Err(Errno::EXIST) => fs::remove_file(from),
        Err(Errno::INVAL | Errno::NOSYS) if to.exists() => fs::remove_file(from),
        Err(Errno::INVAL | Errno::NOSYS) => fs::rename(from, to),
        Err(errno) => Err(errno.into()),
    }
}
