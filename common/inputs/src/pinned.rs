//! Locates and verifies the files of a job's input on this machine, either in the input store or at
//! their original paths.
//!
//! An *input* is a job's code, model, starting weights or data. The job *pins* it as a list of
//! files with their hashes. `Stored` entries of that list are copied into each node's store, and
//! `InPlace` entries are read from their original paths if they are unchanged there.

use std::borrow::Cow;
use std::env;
use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use convoy_files::FileError;
use rustix::fs::{Access, access};

use crate::{
    ContentId, Entry, EntryKind, FileList, InputError, Progress, Stamps, Store, digest_of,
};

/// The number of files listed in an error message.
const MAX_EXAMPLES: usize = 3;
/// The environment variable with the folder of the store in which a worker finds its data.
pub const STORE_VARIABLE: &str = "CONVOY_DATA_STORE";
/// Environment variables for the list's id, the store's folder and the base folder.
const VARIABLES: [&str; 3] = ["CONVOY_DATA_LIST", STORE_VARIABLE, "CONVOY_DATA_BASE"];

/// Finds and verifies the files of an input.
#[derive(Debug)]
pub struct PinnedFiles {
    list: FileList,
    store: Store,
    /// The folder against which relative paths are resolved on this machine.
    base: PathBuf,
    fallback: Fallback,
}

/// Where to find `Stored` entries that are missing from the store.
#[derive(Debug, PartialEq, Eq)]
enum Fallback {
    None,
    /// At their listed paths; for the machine that created the list.
    OriginalPath,
    /// The only entry is this file.
    SingleFile(PathBuf),
}

/// Files that don't match their list. Displayed as the first few names and a count of the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileMismatches {
    count: usize,
    examples: Vec<String>,
}

impl PinnedFiles {
    /// For a node that resolves relative paths against `base`.
    #[must_use]
    pub fn new(list: FileList, store: Store, base: PathBuf) -> Self {
        Self {
            list,
            store,
            base,
            fallback: Fallback::None,
        }
    }

    /// For the machine that created the list, which uploads the files from their original paths.
    #[must_use]
    pub fn at_origin(list: FileList, store: Store) -> Self {
        let base = list.origin().base.clone();
        Self {
            fallback: Fallback::OriginalPath,
            ..Self::new(list, store, base)
        }
    }

    /// Like [`PinnedFiles::at_origin`], for a [`FileList::single`] whose file is at `path`.
    #[must_use]
    pub fn from_file(list: FileList, path: &Path) -> Self {
        Self {
            fallback: Fallback::SingleFile(path.to_path_buf()),
            ..Self::new(list, Store::for_user(), PathBuf::new())
        }
    }

    /// Loads the files that the agent passed through [`PinnedFiles::environment`], if any.
    ///
    /// # Errors
    /// If their list is not in the store, or can't be read.
    pub fn from_environment() -> Result<Option<Self>, InputError> {
        let [Some(id), Some(store), Some(base)] = VARIABLES.map(env::var_os) else {
            return Ok(None);
        };
        let id = id.to_str().and_then(|id| id.parse().ok());
        let id = id.ok_or(InputError::Malformed(
            "CONVOY_DATA_LIST is not a valid digest",
        ))?;
        let store = Store::new(store.into(), None);
        let not_found = || FileError::new("read", &store.object_path(&id), io::ErrorKind::NotFound);
        let list = store.list(&id)?.ok_or_else(not_found)?;
        Ok(Some(Self::new(list, store, base.into())))
    }

    /// Environment variables that pass these files to a worker.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        let values = [
            self.list.id().to_string().into(),
            self.store.folder().into(),
            self.base.clone().into(),
        ];
        VARIABLES.into_iter().zip(values).collect()
    }

    #[must_use]
    pub fn list(&self) -> &FileList {
        &self.list
    }

    /// The path at which to open a file. Its content was verified when the input was staged.
    ///
    /// # Errors
    /// If the list has no such file.
    pub fn locate(&self, name: &Path) -> io::Result<PathBuf> {
        let (entry, content) = self.file(name)?;
        Ok(self.path_of(entry, content))
    }

    /// Where to cache the decompressed form of file `name`. Normally that is `sibling_path`, a path
    /// next to the file, translated to this node. If the file is in the store, or its folder is
    /// read-only, it is a path in the store.
    #[must_use]
    pub fn unpacked_path(&self, name: &Path, sibling_path: &Path) -> PathBuf {
        let sibling = self.list.origin().location(sibling_path, &self.base);
        let folder = sibling.with_file_name(".");
        let is_usable = sibling.exists() || access(folder, Access::WRITE_OK).is_ok();
        match self.file(name) {
            Ok((_, content)) if self.store.has(&content.digest) || !is_usable => {
                self.store.unpacked_path(&content.digest)
            }
            Ok(_) | Err(_) => sibling,
        }
    }

    /// Reads and verifies a file. A file larger than `max_bytes` is truncated and not verified.
    ///
    /// # Errors
    /// If the file is not in the list, or has changed since it was pinned.
    pub fn read(&self, name: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
        let (entry, content) = self.file(name)?;
        let path = self.path_of(entry, content);
        // The capacity includes the extra byte that is read below.
        let mut bytes = Vec::with_capacity(content.bytes.min(max_bytes) as usize + 1);
        let file = File::open(&path)?;
        // Read one extra byte, so that a file that has grown fails verification.
        file.take(max_bytes.min(content.bytes + 1))
            .read_to_end(&mut bytes)?;
        if content.bytes > max_bytes || digest_of(&bytes) == content.digest {
            return Ok(bytes);
        }
        if path == self.store.object_path(&content.digest) {
            return Err(self.store.mismatch_error(&content.digest));
        }
        Err(io::Error::other(
            "the file has changed since the job was submitted; restore the original file, or \
             submit a new job",
        ))
    }

    /// The indexes of the entries that this node must read from its store: `Stored` entries, and
    /// `InPlace` entries that are missing, changed or already stored.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub fn needed_from_store(
        &self,
        stamps: &Stamps,
        progress: &Progress,
    ) -> Result<Vec<u32>, InputError> {
        // `in_place` holds the list index, name and pinned content of each file to verify.
        let (mut needed, mut in_place) = (Vec::new(), Vec::new());
        for (index, entry) in self.list.entries() {
            // Advancing by 0 signals activity and checks for cancellation.
            progress.advance(0)?;
            match entry.kind {
                EntryKind::InPlace(content) if !self.store.has(&content.digest) => {
                    in_place.push((index, entry.name, content));
                }
                EntryKind::InPlace(_) | EntryKind::Stored(_) => needed.push(index),
                EntryKind::Folder | EntryKind::Unread => {}
            }
        }
        // Hash the files that are read in place. Those that don't match must come from the store.
        let path = |position: usize| {
            Cow::Owned(
                self.list
                    .origin()
                    .location(in_place[position].1, &self.base),
            )
        };
        let actual = stamps.hash_files(in_place.len(), path, "checking the data", progress)?;
        for ((index, _, pinned), actual) in in_place.iter().zip(actual) {
            if actual.ok() != Some(*pinned) {
                needed.push(*index);
            }
        }
        Ok(needed)
    }

    /// Describes why each of these entries is unusable on this machine.
    pub fn mismatches(&self, indexes: impl IntoIterator<Item = u32>) -> FileMismatches {
        let mut mismatches = FileMismatches::default();
        for entry in indexes.into_iter().filter_map(|index| self.list.get(index)) {
            match self.external_path(entry) {
                Some(path) if path.exists() => mismatches.add(&path, "has changed"),
                Some(path) => mismatches.add(&path, "is missing"),
                None => mismatches.add(entry.name, "is not in the cache"),
            }
        }
        mismatches
    }

    /// Prefers the object in the store. If that is missing, uses the external path, if any.
    pub(crate) fn path_of(&self, entry: Entry<'_>, content: ContentId) -> PathBuf {
        let object = self.store.object_path(&content.digest);
        match self.external_path(entry) {
            Some(external) if !object.exists() => external,
            Some(_) | None => object,
        }
    }

    /// Where the file may be found outside the store.
    fn external_path(&self, entry: Entry<'_>) -> Option<PathBuf> {
        match &self.fallback {
            Fallback::SingleFile(path) => Some(path.clone()),
            // Without a fallback, only `InPlace` entries may be read from outside the store.
            Fallback::None if !matches!(entry.kind, EntryKind::InPlace(_)) => None,
            Fallback::None | Fallback::OriginalPath => {
                Some(self.list.origin().location(entry.name, &self.base))
            }
        }
    }

    fn file<'a>(&self, name: &'a Path) -> io::Result<(Entry<'a>, ContentId)> {
        let kind = self.list.find(name).ok_or(io::ErrorKind::NotFound)?;
        let content = kind.content().ok_or(io::ErrorKind::NotFound)?;
        Ok((Entry { name, kind }, content))
    }
}

impl FileMismatches {
    /// Records a file; `problem` is a phrase such as "has changed".
    pub fn add(&mut self, path: &Path, problem: &str) {
        self.count += 1;
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(format!("{path:?} {problem}"));
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl fmt::Display for FileMismatches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.examples.join(", "))?;
        match self.count - self.examples.len() {
            0 => Ok(()),
            more => write!(f, ", and {more} more"),
        }
    }
}
