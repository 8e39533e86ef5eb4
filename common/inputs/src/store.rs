//! A folder of objects named by their digests, shared safely by threads and processes.
//!
//! | below the folder | holds |
//! |---|---|
//! | `objects/ab/abcd...` | files and file lists |
//! | `claims/ID` | the objects of one input; locked while it is in use, dated by its last use |
//! | `complete/ID` | nothing: says that all of the input has arrived |
//! | `incoming/ID/` | objects that are partly there, or not yet on disk |
//! | `unpacked/DIGEST` | what readers decompress from an object |
//! | `views/ID/` | links to an input's objects under their names |
//! | `stamps/KEY` | digests of files outside the store ([`Stamps`]) |

mod claim;
mod eviction;

use std::collections::BTreeSet;
use std::env;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use convoy_files::{FileError, ensure_folder};

use crate::{Digest, FileList, InputError, Lease, Progress, Stamps};

pub use claim::Claim;
pub(crate) use eviction::on_disk;

/// A data set of some million images.
const DEFAULT_LIMIT_MB: u64 = 200_000;

const CLAIMS: &str = "claims";
const COMPLETE: &str = "complete";
const INCOMING: &str = "incoming";
const UNPACKED: &str = "unpacked";
const VIEWS: &str = "views";

/// A store; clones are the same one. Nothing is created until something is put in.
#[derive(Clone, Debug)]
pub struct Store {
    folder: PathBuf,
    limit_bytes: u64,
    /// Inputs that are never evicted. None while that is not known: then none is.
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
        variable("CONVOY_CACHE")
    }

    /// The store of whoever runs a command: `CONVOY_CACHE`, or `~/.cache/convoy`.
    #[must_use]
    pub fn for_user() -> Self {
        let usual = || {
            let home = || env::home_dir().unwrap_or_else(env::temp_dir).join(".cache");
            variable("XDG_CACHE_HOME")
                .unwrap_or_else(home)
                .join("convoy")
        };
        let store = Self::new(Self::folder_from_env().unwrap_or_else(usual), None);
        store.set_pinned(BTreeSet::new());
        store
    }

    /// Where it lies.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// From now on these inputs are kept, beside those that somebody has a [`Claim`] on.
    pub fn set_pinned(&self, inputs: BTreeSet<Digest>) {
        *self.pinned.lock().unwrap_or_else(PoisonError::into_inner) = Some(inputs);
    }

    /// Where the object with this digest lies, if it is there.
    #[must_use]
    pub fn object(&self, digest: &Digest) -> PathBuf {
        let name = digest.to_string();
        self.folder.join(format!("objects/{}/{name}", &name[..2]))
    }

    /// Whether the object is there.
    #[must_use]
    pub fn has(&self, digest: &Digest) -> bool {
        self.object(digest).is_file()
    }

    /// The file list with this digest, if it is there. A damaged one is deleted.
    ///
    /// # Errors
    /// If it can't be read, or the object is no list.
    pub fn list(&self, id: &Digest) -> Result<Option<FileList>, InputError> {
        let path = self.object(id);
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

    /// Deletes an object that was found damaged, so that it is fetched again.
    pub fn discard(&self, digest: &Digest) {
        let path = self.object(digest);
        tracing::warn!(path = %path.display(), "a damaged object is deleted");
        let _ = fs::remove_file(path);
    }

    /// Whether all of an input has arrived.
    #[must_use]
    pub fn is_complete(&self, id: &Digest) -> bool {
        self.path(COMPLETE, id).exists() && self.has(id)
    }

    /// The complete inputs, the most recently used first.
    #[must_use]
    pub fn inputs(&self) -> Vec<Digest> {
        let claimed = self.claimed().into_iter().rev();
        claimed.filter(|id| self.is_complete(id)).collect()
    }

    /// The cached digests of the files that [`Origin::key`](crate::Origin::key) names.
    #[must_use]
    pub fn stamps(&self, key: &Digest) -> Stamps {
        Stamps::open(self.stamps_file(key))
    }

    /// Where these lie, for [`Stamps::extend`] elsewhere.
    #[must_use]
    pub fn stamps_file(&self, key: &Digest) -> PathBuf {
        self.path("stamps", key)
    }

    /// Where a reader may keep what it decompresses from an object; evicted with that.
    pub(crate) fn unpacked(&self, digest: &Digest) -> PathBuf {
        // Whoever writes there reports what is wrong.
        let _ = ensure_folder(&self.folder.join(UNPACKED));
        self.path(UNPACKED, digest)
    }

    /// Where a reader keeps what it decompresses from `source`, if that is a link in a
    /// [`Claim::view`]: in the same file as a job's workers. `beside` becomes a link to it.
    #[must_use]
    pub fn unpacked_in_view(source: &Path, beside: &Path) -> Option<PathBuf> {
        let object = fs::read_link(source).ok()?;
        let digest = object.file_name()?.to_str()?.parse().ok()?;
        let store = Self::new(object.ancestors().nth(3)?.to_path_buf(), None);
        if !beside.starts_with(store.folder.join(VIEWS)) {
            return None;
        }
        let unpacked = store.unpacked(&digest);
        if !fs::read_link(beside).is_ok_and(|target| target == unpacked) {
            // Older builds left a copy there. Another process may be making the same link.
            let _ = fs::remove_file(beside);
            let _ = std::os::unix::fs::symlink(&unpacked, beside);
        }
        Some(unpacked)
    }

    /// All inputs, also partial ones, the least recently used first.
    #[must_use]
    pub fn claimed(&self) -> Vec<Digest> {
        let dated = |entry: fs::DirEntry| {
            let id: Digest = entry.file_name().to_str()?.parse().ok()?;
            Some((entry.metadata().ok()?.modified().ok()?, id))
        };
        let entries = fs::read_dir(self.folder.join(CLAIMS)).into_iter().flatten();
        let mut claimed: Vec<(SystemTime, Digest)> = entries.flatten().filter_map(dated).collect();
        claimed.sort_unstable();
        claimed.into_iter().map(|(_, id)| id).collect()
    }

    /// Waits until no process on any node downloads the origin with this key.
    ///
    /// # Errors
    /// If the store can't be written, or `progress` is cancelled.
    pub fn lease(&self, key: &Digest, progress: &Progress) -> Result<Lease, InputError> {
        ensure_folder(&self.folder.join(INCOMING))?;
        Lease::acquire(self.path(INCOMING, key).with_extension("lease"), progress)
    }

    /// Held while claims are made, extended or evicted.
    fn lock(&self) -> Result<File, FileError> {
        ensure_folder(&self.folder.join(CLAIMS))?;
        let file = open_to_append(&self.folder.join(".lock"))?;
        // Some cluster file systems have no locks; pinned inputs are safe there too.
        let _ = file.lock();
        Ok(file)
    }

    fn path(&self, below: &str, name: &Digest) -> PathBuf {
        self.folder.join(format!("{below}/{name}"))
    }
}

fn variable(name: &str) -> Option<PathBuf> {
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
