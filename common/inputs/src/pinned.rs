//! The files of a list as one machine finds them: in its store, or where they lie.

use std::borrow::Cow;
use std::env;
use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use convoy_files::FileError;

use crate::{Content, Entry, EntryKind, FileList, InputError, Progress, Stamps, Store, digest_of};

/// Files that a message names.
const MAX_NAMED: usize = 3;
/// The list, the store, and where relative paths start.
const VARIABLES: [&str; 3] = ["CONVOY_DATA_LIST", "CONVOY_DATA_STORE", "CONVOY_DATA_BASE"];

/// Finds and verifies the files of an input.
#[derive(Debug)]
pub struct PinnedFiles {
    list: FileList,
    store: Store,
    /// Where relative paths start on this machine.
    base: PathBuf,
    outside: Outside,
}

/// Where stored entries lie that are not in the store.
#[derive(Debug, PartialEq, Eq)]
enum Outside {
    Nowhere,
    /// Under their names, as where the list was made.
    ByName,
    /// The only entry is this file.
    At(PathBuf),
}

/// Files that are not as a list has them. Displayed as a count and the first few names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    count: usize,
    named: Vec<String>,
}

impl PinnedFiles {
    /// On a node whose relative paths start from `base`.
    #[must_use]
    pub fn new(list: FileList, store: Store, base: PathBuf) -> Self {
        Self {
            list,
            store,
            base,
            outside: Outside::Nowhere,
        }
    }

    /// On the machine that made the list, to upload its files from where they lie.
    #[must_use]
    pub fn at_origin(list: FileList, store: Store) -> Self {
        let base = list.origin().base.clone();
        Self {
            outside: Outside::ByName,
            ..Self::new(list, store, base)
        }
    }

    /// As [`PinnedFiles::at_origin`], for a [`FileList::single`] whose file lies at `path`.
    #[must_use]
    pub fn from_file(list: FileList, path: &Path) -> Self {
        Self {
            outside: Outside::At(path.to_path_buf()),
            ..Self::new(list, Store::for_user(), PathBuf::new())
        }
    }

    /// Those that an agent named by [`PinnedFiles::environment`], if it did.
    ///
    /// # Errors
    /// If their list is not in the store, or can't be read.
    pub fn from_environment() -> Result<Option<Self>, InputError> {
        let [Some(id), Some(store), Some(base)] = VARIABLES.map(env::var_os) else {
            return Ok(None);
        };
        let id = id.to_str().and_then(|id| id.parse().ok());
        let id = id.ok_or(InputError::Malformed("CONVOY_DATA_LIST is no digest"))?;
        let store = Store::new(store.into(), None);
        let gone = || FileError::new("read", &store.object(&id), io::ErrorKind::NotFound);
        let list = store.list(&id)?.ok_or_else(gone)?;
        Ok(Some(Self::new(list, store, base.into())))
    }

    /// Variables for a worker; not flags, which a worker of an older build would refuse.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        let values = [
            self.list.id().to_string().into(),
            self.store.folder().into(),
            self.base.clone().into(),
        ];
        VARIABLES.into_iter().zip(values).collect()
    }

    /// What it finds.
    #[must_use]
    pub fn list(&self) -> &FileList {
        &self.list
    }

    /// Where a file is to be opened. Its content was verified when the input was staged.
    ///
    /// # Errors
    /// If the list has no such file.
    pub fn locate(&self, name: &Path) -> io::Result<PathBuf> {
        let (entry, content) = self.file(name)?;
        Ok(self.path_of(entry, content))
    }

    /// Where a reader may keep what it decompresses from the file `name`: in the store for an
    /// object, else at what `beside` means here.
    #[must_use]
    pub fn unpacked(&self, name: &Path, beside: &Path) -> PathBuf {
        match self.file(name) {
            Ok((_, content)) if self.store.has(&content.digest) => {
                self.store.unpacked(&content.digest)
            }
            Ok(_) | Err(_) => self.list.origin().location(beside, &self.base),
        }
    }

    /// All of a file, verified; of one with more than `max_bytes`, only so many, unverified.
    ///
    /// # Errors
    /// If the list has no such file, or it is no longer as it was pinned.
    pub fn read(&self, name: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
        let (entry, content) = self.file(name)?;
        let path = self.path_of(entry, content);
        let mut bytes = Vec::with_capacity(content.bytes.min(max_bytes) as usize + 1);
        let file = File::open(&path)?;
        file.take(max_bytes.min(content.bytes + 1))
            .read_to_end(&mut bytes)?;
        if content.bytes > max_bytes || digest_of(&bytes) == content.digest {
            return Ok(bytes);
        }
        if path == self.store.object(&content.digest) {
            self.store.discard(&content.digest);
            return Err(io::Error::other("its copy in the input store was damaged"));
        }
        Err(io::Error::other(
            "it has changed since the job pinned it; put the old file back, or submit a new job",
        ))
    }

    /// The indexes of the entries that must come from the store here: stored ones, and those
    /// that are missing or changed in place.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub fn needed(&self, stamps: &Stamps, progress: &Progress) -> Result<Vec<u32>, InputError> {
        let (mut needed, mut in_place) = (Vec::new(), Vec::new());
        for (index, entry) in self.list.entries() {
            progress.advance(0)?;
            match entry.kind {
                EntryKind::InPlace(content) if !self.store.has(&content.digest) => {
                    in_place.push((index, entry.name, content));
                }
                EntryKind::InPlace(_) | EntryKind::Stored(_) => needed.push(index),
                EntryKind::Folder | EntryKind::Unread => {}
            }
        }
        let path = |at: usize| Cow::Owned(self.list.origin().location(in_place[at].1, &self.base));
        let found = stamps.contents(in_place.len(), path, "checking the data", progress)?;
        for ((index, _, pinned), found) in in_place.iter().zip(found) {
            needed.extend((found.ok() != Some(*pinned)).then_some(*index));
        }
        Ok(needed)
    }

    /// Says of the entries with these indexes what is wrong with them here.
    pub fn difference(&self, indexes: impl IntoIterator<Item = u32>) -> Difference {
        let mut difference = Difference::default();
        for entry in indexes.into_iter().filter_map(|index| self.list.get(index)) {
            match self.outside_path(entry) {
                Some(path) if path.exists() => difference.add(&path, "has changed"),
                Some(path) => difference.add(&path, "is missing"),
                None => difference.add(entry.name, "is not in the store"),
            }
        }
        difference
    }

    pub(crate) fn path_of(&self, entry: Entry<'_>, content: Content) -> PathBuf {
        let object = self.store.object(&content.digest);
        let outside = self.outside_path(entry);
        outside.filter(|_| !object.exists()).unwrap_or(object)
    }

    fn outside_path(&self, entry: Entry<'_>) -> Option<PathBuf> {
        match &self.outside {
            Outside::At(path) => Some(path.clone()),
            Outside::Nowhere if !matches!(entry.kind, EntryKind::InPlace(_)) => None,
            Outside::Nowhere | Outside::ByName => {
                Some(self.list.origin().location(entry.name, &self.base))
            }
        }
    }

    fn file<'a>(&self, name: &'a Path) -> io::Result<(Entry<'a>, Content)> {
        let kind = self.list.find(name).ok_or(io::ErrorKind::NotFound)?;
        let content = kind.content().ok_or(io::ErrorKind::NotFound)?;
        Ok((Entry { name, kind }, content))
    }
}

impl Difference {
    /// Counts a file; `how` is a predicate such as "has changed".
    pub fn add(&mut self, path: &Path, how: &str) {
        self.count += 1;
        if self.named.len() < MAX_NAMED {
            self.named.push(format!("{path:?} {how}"));
        }
    }

    /// Whether no file differs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.named.join(", "))?;
        match self.count - self.named.len() {
            0 => Ok(()),
            more => write!(f, ", and {more} more"),
        }
    }
}
