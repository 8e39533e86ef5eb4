//! The on-disk store of job inputs: a folder of objects named by their digests, shared safely by
//! threads and processes.
//!
//! An *input* is a job's code, model, starting weights or data: a list of files, identified by the
//! list's digest (`ID` below). An *object* is one file's content. A *claim* is the reservation of
//! the objects of one input.
//!
//! | path | content |
//! |---|---|
//! | `objects/ab/abcd...` | files and file lists |
//! | `claims/ID` | the objects of one input; locked while in use; mtime is the last use |
//! | `complete/ID` | an empty marker: the whole input has arrived |
//! | `incoming/ID/` | partial or unsynced objects |
//! | `unpacked/DIGEST` | the decompressed form of an object |
//! | `views/ALIAS.links/` | symlinks to an input's objects, under their file names |
//! | `views/ALIAS/code/` | a copy of a script's folder, from which workers import |
//! | `views/ID/built/` | what a program has built, such as a Python environment, or its cache |
//! | `views/ID/uses/` | a marker for each use of a cache that has not ended |
//! | `deleted/ID/` | such a folder while it is deleted |
//! | `blocks/HOST_ID/` | the cache of a streamed dataset, which has a limit of its own |
//! | `stamps/KEY` | cached digests of files outside the store ([`Stamps`]) |
//!
//! `ALIAS` is a hash of `ID`. These paths appear in logs that all users can read, whereas `ID`
//! gives access to the input. Earlier releases used `views/ID/` and `views/ID.links/`, which stay
//! until the input is evicted.
//!
//! **Invariant:** a list may come from any user and name any object. So an object counts as damaged
//! only if the hash of all its bytes is wrong, and no name in a list can be one of the store's.

mod built_folder;
mod cache_folder;
mod claim;
mod code_copy;
mod eviction;
mod migrations;

use std::collections::BTreeSet;
use std::env;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use convoy_files::{FileError, ensure_folder};

use crate::{Digest, FileList, InputError, Lease, Progress, Stamps, digest_of};

pub use built_folder::FolderBuild;
pub use cache_folder::CacheFolder;
pub use claim::Claim;
pub(crate) use eviction::size_on_disk;

/// Enough for a dataset of a few million images.
const DEFAULT_LIMIT_MB: u64 = 200_000;

const CLAIMS: &str = "claims";
const COMPLETE: &str = "complete";
const INCOMING: &str = "incoming";
const OBJECTS: &str = "objects";
const UNPACKED: &str = "unpacked";
const VIEWS: &str = "views";

/// The extension of a damage report: an empty file in `unpacked/`, named after a damaged object.
const DAMAGED: &str = "damaged";
/// The most damage reports checked in one call, because each check reads the whole object.
const MAX_DAMAGE_REPORTS: usize = 100;

const WRONG_LENGTH: &str = "the file list states a wrong length for a file; submit the job again";

/// A cloneable handle to a store. Nothing is created on disk until the first write.
#[derive(Clone, Debug)]
pub struct Store {
    folder: PathBuf,
    limit_bytes: u64,
    /// Inputs that are never evicted. `None` until they are known, which disables eviction.
    pinned: Arc<Mutex<Option<BTreeSet<Digest>>>>,
}

impl Store {
    /// The store in `folder`. Its limit defaults to `CONVOY_CACHE_MB`. It evicts nothing before
    /// [`Store::set_pinned`].
    #[must_use]
    pub fn new(folder: PathBuf, limit_mb: Option<u64>) -> Self {
        let from_env = || env::var("CONVOY_CACHE_MB").ok()?.parse().ok();
        let limit_mb = limit_mb.or_else(from_env).unwrap_or(DEFAULT_LIMIT_MB);
        Self {
            folder,
            limit_bytes: limit_mb.saturating_mul(1_000_000),
            pinned: Arc::default(),
        }
    }

    /// The folder that `CONVOY_CACHE` names.
    #[must_use]
    pub fn folder_from_env() -> Option<PathBuf> {
        env_path("CONVOY_CACHE")
    }

    /// The current user's store: `CONVOY_CACHE`, or `~/.cache/convoy`.
    #[must_use]
    pub fn for_user() -> Self {
        let default_folder = || {
            let home = || env::home_dir().unwrap_or_else(env::temp_dir).join(".cache");
            env_path("XDG_CACHE_HOME")
                .unwrap_or_else(home)
                .join("convoy")
        };
        let store = Self::new(Self::folder_from_env().unwrap_or_else(default_folder), None);
        // An empty set enables eviction: only live claims protect inputs in this store.
        store.set_pinned(BTreeSet::new());
        store
    }

    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Protects these inputs from eviction, in addition to those with a live [`Claim`].
    pub fn set_pinned(&self, inputs: BTreeSet<Digest>) {
        *self.pinned.lock().unwrap_or_else(PoisonError::into_inner) = Some(inputs);
    }

    /// Where the object with this digest is stored. The file may not exist.
    #[must_use]
    pub fn object_path(&self, digest: &Digest) -> PathBuf {
        let name = digest.to_string();
        self.folder.join(format!("{OBJECTS}/{}/{name}", &name[..2]))
    }

    #[must_use]
    pub fn objects_folder(&self) -> PathBuf {
        self.folder.join(OBJECTS)
    }

    /// The folder for decompressed objects. It is the only folder that workers need to write to.
    #[must_use]
    pub fn unpacked_folder(&self) -> PathBuf {
        self.folder.join(UNPACKED)
    }

    #[must_use]
    pub fn has(&self, digest: &Digest) -> bool {
        self.object_path(digest).is_file()
    }

    /// Loads the file list with this digest, if present. A corrupt list is deleted.
    ///
    /// # Errors
    /// If the object can't be read or is not a list.
    pub fn list(&self, id: &Digest) -> Result<Option<FileList>, InputError> {
        let path = self.object_path(id);
        let bytes = match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Ok(file) if file.len() > crate::MAX_LIST_BYTES => return Err(InputError::TooManyFiles),
            Ok(_) | Err(_) => fs::read(&path),
        };
        let bytes = bytes.map_err(|source| FileError::new("read", &path, source))?;
        if crate::digest_of(&bytes) != *id {
            self.discard(id);
            return Ok(None);
        }
        FileList::parse(bytes).map(Some)
    }

    /// Deletes an object that was found damaged, so that it is fetched again. If this process can't
    /// delete it, for example in a sandbox, it leaves a report for [`Store::discard_reported`].
    pub(crate) fn discard(&self, digest: &Digest) {
        let path = self.object_path(digest);
        tracing::warn!(path = %path.display(), "deleting a damaged file from the input cache");
        if fs::remove_file(path).is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            let _ = File::create(self.unpacked_path(digest).with_extension(DAMAGED));
        }
    }

    /// Deletes the objects that were reported in `folder`, a sandbox's [`Store::unpacked_folder`],
    /// if they really are damaged.
    pub fn discard_reported(&self, folder: &Path) {
        let paths = fs::read_dir(folder).into_iter().flatten().flatten();
        let reports = paths
            .map(|entry| entry.path())
            .filter(|path| path.extension() == Some(DAMAGED.as_ref()));
        for report in reports.take(MAX_DAMAGE_REPORTS) {
            if let Some(digest) = report
                .file_stem()
                .and_then(|name| name.to_str()?.parse().ok())
            {
                self.discard_if_damaged(&digest, &Progress::default());
            }
            let _ = fs::remove_file(report);
        }
    }

    /// Reads an object, and deletes it if its content does not match its digest.
    pub fn discard_if_damaged(&self, digest: &Digest, progress: &Progress) {
        let path = self.object_path(digest);
        let actual = Stamps::default().hash_file(&path, "checking its inputs", progress);
        if actual.is_ok_and(|actual| actual.digest != *digest) {
            self.discard(digest);
        }
    }

    /// The error for an object that does not match its entry in a list. Deletes the object if it is
    /// the one at fault.
    pub(crate) fn mismatch_error(&self, digest: &Digest) -> io::Error {
        let path = self.object_path(digest);
        let actual = Stamps::default().hash_file(&path, "", &Progress::default());
        match actual {
            Ok(actual) if actual.digest == *digest => io::Error::other(WRONG_LENGTH),
            Ok(_) => {
                self.discard(digest);
                io::Error::other("the cached copy of the file was damaged")
            }
            Err(error) => io::Error::other(error),
        }
    }

    /// Whether all of an input has arrived.
    #[must_use]
    pub fn is_complete(&self, id: &Digest) -> bool {
        self.path(COMPLETE, id).exists() && self.has(id)
    }

    /// The complete inputs, the most recently used first.
    #[must_use]
    pub fn complete_inputs(&self) -> Vec<Digest> {
        let claimed = self.claimed_inputs().into_iter().rev();
        claimed.filter(|id| self.is_complete(id)).collect()
    }

    /// Opens the digest cache for a [`ListOrigin::key`](crate::ListOrigin::key).
    #[must_use]
    pub fn stamps(&self, key: &Digest) -> Stamps {
        Stamps::open(self.stamps_file(key))
    }

    /// The digest cache's file, whose content another node can pass to [`Stamps::extend`].
    #[must_use]
    pub fn stamps_file(&self, key: &Digest) -> PathBuf {
        self.path("stamps", key)
    }

    /// Where readers may cache an object's decompressed form. It is evicted with the object.
    pub(crate) fn unpacked_path(&self, digest: &Digest) -> PathBuf {
        // A failure is reported by the subsequent write.
        let _ = ensure_folder(&self.unpacked_folder());
        self.path(UNPACKED, digest)
    }

    /// Lets a program that reads through a [`Claim::view`] share decompressed files with workers.
    ///
    /// Returns the store's path for the decompressed form of `source`, and makes `link` a symlink
    /// to it. `None` unless `source` is a symlink to an object and `link` is in a view.
    #[must_use]
    pub fn unpacked_in_view(source: &Path, link: &Path) -> Option<PathBuf> {
        let object = fs::read_link(source).ok()?;
        let digest = object.file_name()?.to_str()?.parse().ok()?;
        // The object's path is `STORE/objects/ab/DIGEST`.
        let store = Self::new(object.ancestors().nth(3)?.to_path_buf(), None);
        if !link.starts_with(store.folder.join(VIEWS)) {
            return None;
        }
        let unpacked = store.unpacked_path(&digest);
        if !fs::read_link(link).is_ok_and(|target| target == unpacked) {
            // Older releases left a full copy at `link`. Errors are ignored, because another
            // process may be making the same link.
            let _ = fs::remove_file(link);
            let _ = std::os::unix::fs::symlink(&unpacked, link);
        }
        Some(unpacked)
    }

    /// All inputs, including partial ones, least recently used first.
    #[must_use]
    pub fn claimed_inputs(&self) -> Vec<Digest> {
        let with_mtime = |entry: fs::DirEntry| {
            let id: Digest = entry.file_name().to_str()?.parse().ok()?;
            Some((entry.metadata().ok()?.modified().ok()?, id))
        };
        let entries = fs::read_dir(self.folder.join(CLAIMS)).into_iter().flatten();
        let mut claimed: Vec<(SystemTime, Digest)> =
            entries.flatten().filter_map(with_mtime).collect();
        claimed.sort_unstable();
        claimed.into_iter().map(|(_, id)| id).collect()
    }

    /// Acquires the lease (a lock that works across nodes) for the download or build identified by
    /// `key`. Waits while another process holds it.
    ///
    /// # Errors
    /// If the store can't be written, or `progress` is cancelled.
    pub fn lease(&self, key: &Digest, progress: &Progress) -> Result<Lease, InputError> {
        ensure_folder(&self.folder.join(INCOMING))?;
        Lease::acquire(self.path(INCOMING, key).with_extension("lease"), progress)
    }

    /// The store-wide lock, held while claims are created, extended or evicted.
    fn lock(&self) -> Result<File, FileError> {
        ensure_folder(&self.folder.join(CLAIMS))?;
        let file = open_to_append(&self.folder.join(".lock"))?;
        // Some cluster file systems have no locks. Pinned inputs are safe regardless.
        let _ = file.lock();
        Ok(file)
    }

    /// Where [`Claim::view`] puts its symlinks.
    fn links_folder(&self, id: &Digest) -> PathBuf {
        self.view_folder(id).with_extension("links")
    }

    /// A folder for the input's files whose name doesn't reveal `id`.
    pub(crate) fn view_folder(&self, id: &Digest) -> PathBuf {
        self.path(VIEWS, &digest_of(format!("convoy view of {id}").as_bytes()))
    }

    fn path(&self, subfolder: &str, name: &Digest) -> PathBuf {
        self.folder.join(format!("{subfolder}/{name}"))
    }
}

fn env_path(name: &str) -> Option<PathBuf> {
    let value = env::var_os(name).filter(|value| !value.is_empty())?;
    std::path::absolute(value).ok()
}

pub(crate) fn open_to_append(path: &Path) -> Result<File, FileError> {
    let file = File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(path);
    file.map_err(|source| FileError::new("open", path, source))
}
