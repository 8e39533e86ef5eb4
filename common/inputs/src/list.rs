//! The list of the files in one of a job's inputs (its code, weights or data), with their lengths
//! and hashes. It is kept in memory in the same serialized form in which it is stored and sent.
//!
//! The format is little-endian, and names are prefixed with a `u16` length:
//!
//! | part | fields |
//! |---|---|
//! | header | `convoy file list 1\n`, the base's name, a `u8` count of roots |
//! | each root | `u8` 1 if relative, its name |
//! | each entry, sorted by name | name, `u8` kind; with content also a `u64` length and the digest |
//!
//! **Invariant:** content is stored under its digest, never under a name from a list, so names
//! can't cause path traversal.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use crate::{Digest, InputError, digest_of};

/// Small enough that a request for any subset of a list fits in one message.
pub const MAX_FILES: usize = 16_000_000;
/// Every worker holds the list of its data in memory.
pub const MAX_LIST_BYTES: u64 = 2_000_000_000;
/// Larger than any real file, yet small enough that sums over a list can't overflow.
const MAX_FILE_BYTES: u64 = 1 << 40;

const MAGIC: &[u8] = b"convoy file list 1\n";

/// The files of an input, named by their paths on the machine that pinned (listed and hashed) them.
#[derive(Debug, PartialEq, Eq)]
pub struct FileList {
    id: Digest,
    origin: ListOrigin,
    bytes: Vec<u8>,
    /// The offset of each entry in `bytes`.
    offsets: Vec<u32>,
}

/// A spec's paths, as resolved on the machine that pinned the input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListOrigin {
    /// The folder against which relative paths were resolved; empty if there were none.
    pub base: PathBuf,
    /// In the order of the spec.
    pub roots: Vec<Root>,
}

/// One path of a spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root {
    /// An absolute path or a URL.
    pub path: PathBuf,
    /// Whether the spec gave a relative path, which resolves differently on each node.
    pub is_relative: bool,
}

/// A file or folder in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// See [`entry_name`].
    pub name: &'a Path,
    pub kind: EntryKind,
}

/// Folders that contain entries are implicit and need no entry of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    Folder,
    /// A file that is never read, but whose presence indicates the dataset's layout.
    Unread,
    /// A file that nodes read from its own path, as long as it has this content.
    InPlace(ContentId),
    /// A file that nodes read from their stores.
    Stored(ContentId),
}

/// Identifies a file's content by digest and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentId {
    pub digest: Digest,
    pub bytes: u64,
}

impl EntryKind {
    /// `None` for folders and unread files.
    #[must_use]
    pub fn content(self) -> Option<ContentId> {
        match self {
            Self::InPlace(content) | Self::Stored(content) => Some(content),
            Self::Folder | Self::Unread => None,
        }
    }
}

/// Normalizes `path` for a list by dropping `.` and repeated slashes. `..` is kept, because its
/// meaning depends on symlinks.
#[must_use]
pub fn entry_name(path: &Path) -> Vec<u8> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts.collect::<PathBuf>().into_os_string().into_vec()
}

/// Whether `name` stays inside the folder that it is joined to. A list may contain any name.
#[must_use]
pub fn is_plain_name(name: &Path) -> bool {
    let mut parts = name.components();
    parts.all(|part| matches!(part, Component::Normal(_)))
}

impl ListOrigin {
    /// A hash of the root paths, independent of their content and of the node.
    #[must_use]
    pub fn key(&self) -> Digest {
        let paths = self
            .roots
            .iter()
            .map(|root| root.path.as_os_str().as_bytes());
        digest_of(&paths.collect::<Vec<_>>().join(&0))
    }

    /// The path of entry `name` on a node that resolves relative paths against `base`.
    ///
    /// A name belongs to the root with which it shares the longest prefix. If the spec gave that
    /// root as a relative path, the name moves to the new base: `/old/data/x`, pinned in
    /// `/old`, becomes `/new/data/x` for the base `/new`. Other names stay as they are.
    #[must_use]
    pub fn location(&self, name: &Path, base: &Path) -> PathBuf {
        let shared_components = |root: &&Root| {
            root.path
                .iter()
                .zip(name)
                .take_while(|(a, b)| a == b)
                .count()
        };
        let nearest = self.roots.iter().max_by_key(shared_components);
        if base == self.base || !nearest.is_some_and(|root| root.is_relative) {
            return name.to_path_buf();
        }
        // Replace the old base with the new one. A path that started with `..` may lie outside the
        // old base, so go up from both bases in step until the old one contains the name.
        let mut levels = self.base.ancestors().zip(base.ancestors());
        let rebased = levels.find_map(|(from, to)| Some(to.join(name.strip_prefix(from).ok()?)));
        rebased.unwrap_or_else(|| name.to_path_buf())
    }
}

impl FileList {
    /// A list of `entries`, which are keyed by [`entry_name`].
    ///
    /// # Errors
    /// If there are too many entries, or a name is too long.
    pub fn new(
        origin: &ListOrigin,
        entries: &BTreeMap<Vec<u8>, EntryKind>,
    ) -> Result<Self, InputError> {
        let mut bytes = MAGIC.to_vec();
        put_name(&mut bytes, origin.base.as_os_str().as_bytes())?;
        let roots = u8::try_from(origin.roots.len());
        bytes.push(roots.map_err(|_| InputError::Malformed("too many top-level paths"))?);
        for root in &origin.roots {
            bytes.push(root.is_relative.into());
            put_name(&mut bytes, root.path.as_os_str().as_bytes())?;
        }
        for (name, kind) in entries {
            put_name(&mut bytes, name)?;
            bytes.push(match kind {
                EntryKind::Folder => 0,
                EntryKind::Unread => 1,
                EntryKind::InPlace(_) => 2,
                EntryKind::Stored(_) => 3,
            });
            if let Some(content) = kind.content() {
                bytes.extend(content.bytes.to_le_bytes());
                bytes.extend(content.digest.0);
            }
        }
        Self::parse(bytes)
    }

    /// A list of one stored file, as used for networks and weights.
    ///
    /// # Errors
    /// As [`FileList::new`].
    pub fn single(name: &Path, content: ContentId) -> Result<Self, InputError> {
        let entries = BTreeMap::from([(entry_name(name), EntryKind::Stored(content))]);
        Self::new(&ListOrigin::default(), &entries)
    }

    /// Validates and indexes a serialized list.
    ///
    /// # Errors
    /// If the list is malformed or exceeds the limits.
    pub fn parse(bytes: Vec<u8>) -> Result<Self, InputError> {
        if bytes.len() as u64 > MAX_LIST_BYTES {
            return Err(InputError::TooManyFiles);
        }
        let malformed = || InputError::Malformed("unsupported file list format");
        let mut rest = Cursor(bytes.strip_prefix(MAGIC).ok_or_else(malformed)?);
        let origin = rest.origin().ok_or_else(malformed)?;
        let mut offsets = Vec::new();
        let mut previous: Option<&OsStr> = None;
        while !rest.0.is_empty() {
            if offsets.len() >= MAX_FILES {
                return Err(InputError::TooManyFiles);
            }
            let offset = u32::try_from(bytes.len() - rest.0.len());
            offsets.push(offset.map_err(|_| InputError::TooManyFiles)?);
            let name = rest.entry().ok_or_else(malformed)?.name.as_os_str();
            if previous.is_some_and(|previous| name <= previous) {
                return Err(InputError::Malformed("a file list is not sorted"));
            }
            previous = Some(name);
        }
        Ok(Self {
            id: digest_of(&bytes),
            origin,
            bytes,
            offsets,
        })
    }

    /// The digest of the serialized list, which identifies the input.
    #[must_use]
    pub fn id(&self) -> Digest {
        self.id
    }

    #[must_use]
    pub fn origin(&self) -> &ListOrigin {
        &self.origin
    }

    /// The serialized list.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[must_use]
    pub fn get(&self, index: u32) -> Option<Entry<'_>> {
        self.entry_at(*self.offsets.get(index as usize)?)
    }

    /// All entries with their indexes.
    pub fn entries(&self) -> impl Iterator<Item = (u32, Entry<'_>)> {
        (0..).map_while(|index| Some((index, self.get(index)?)))
    }

    /// The indexes of the [`EntryKind::Stored`] entries.
    #[must_use]
    pub fn stored_indexes(&self) -> Vec<u32> {
        let is_stored = |(_, entry): &(u32, Entry<'_>)| matches!(entry.kind, EntryKind::Stored(_));
        self.entries()
            .filter(is_stored)
            .map(|(index, _)| index)
            .collect()
    }

    /// Whether any entry is [`EntryKind::InPlace`].
    #[must_use]
    pub fn has_files_in_place(&self) -> bool {
        self.entries()
            .any(|(_, entry)| matches!(entry.kind, EntryKind::InPlace(_)))
    }

    /// The number and total size of the files that are read.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        let contents = self.entries().filter_map(|(_, entry)| entry.kind.content());
        contents.fold((0, 0), |(files, bytes), content| {
            (files + 1, bytes + content.bytes)
        })
    }

    /// Looks up `path`, including implicit folders.
    #[must_use]
    pub fn find(&self, path: &Path) -> Option<EntryKind> {
        let name = entry_name(path);
        match self.lower_bound(&name) {
            Some(entry) if entry.name.as_os_str().as_bytes() == name => Some(entry.kind),
            Some(_) | None => {
                // Without an entry of its own, `path` is a folder if any entry lies below it.
                let prefix = folder_prefix(path);
                let next_name = self.lower_bound(&prefix)?.name.as_os_str().as_bytes();
                next_name.starts_with(&prefix).then_some(EntryKind::Folder)
            }
        }
    }

    /// The names in `folder`, each with whether it is a folder.
    #[must_use]
    pub fn children(&self, folder: &Path) -> BTreeMap<PathBuf, bool> {
        let prefix = folder_prefix(folder);
        // Visit each child with one binary search. `from` is the smallest name still to visit.
        let (mut from, mut children) = (prefix.clone(), BTreeMap::new());
        while let Some(entry) = self.lower_bound(&from) {
            let Some(rest) = entry.name.as_os_str().as_bytes().strip_prefix(&*prefix) else {
                break;
            };
            // For the entry `folder/a/b`, `rest` is `a/b`, `child` is `a`, and `is_deeper` is true.
            let child = rest.split(|byte| *byte == b'/').next().unwrap_or(rest);
            let is_deeper = child.len() < rest.len();
            if !matches!(child, b"" | b"..") {
                let is_folder = is_deeper || entry.kind == EntryKind::Folder;
                children.insert(OsStr::from_bytes(child).into(), is_folder);
            }
            // Continue at the next name after this entry, which appending a NUL gives. For a deeper
            // entry, skip all of `child/...`: `child0` sorts right after those names, because '0'
            // is the byte after '/'.
            from = [&*prefix, child, if is_deeper { b"0" } else { b"\0" }].concat();
        }
        children
    }

    /// The first entry whose name is not less than `name`.
    fn lower_bound(&self, name: &[u8]) -> Option<Entry<'_>> {
        let is_before = |offset: &u32| Cursor(&self.bytes[*offset as usize..]).name() < Some(name);
        self.entry_at(*self.offsets.get(self.offsets.partition_point(is_before))?)
    }

    fn entry_at(&self, offset: u32) -> Option<Entry<'_>> {
        Cursor(&self.bytes[offset as usize..]).entry()
    }
}

fn folder_prefix(folder: &Path) -> Vec<u8> {
    let mut prefix = entry_name(folder);
    if !prefix.ends_with(b"/") {
        prefix.push(b'/');
    }
    prefix
}

fn put_name(bytes: &mut Vec<u8>, name: &[u8]) -> Result<(), InputError> {
    let length = u16::try_from(name.len());
    let length = length.map_err(|_| InputError::Malformed("a path is longer than 65,535 bytes"))?;
    bytes.extend(length.to_le_bytes());
    bytes.extend(name);
    Ok(())
}

/// The bytes that are not read yet.
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn name(&mut self) -> Option<&'a [u8]> {
        let length = usize::from(u16::from_le_bytes(self.take()?));
        self.0.split_off(..length)
    }

    fn path(&mut self) -> Option<&'a Path> {
        self.name().map(|name| Path::new(OsStr::from_bytes(name)))
    }

    fn origin(&mut self) -> Option<ListOrigin> {
        let (base, [count]) = (self.path()?.into(), self.take()?);
        let root = |_| {
            let is_relative = self.take()? == [1];
            let path = self.path()?.into();
            Some(Root { path, is_relative })
        };
        let roots = (0..count).map(root).collect::<Option<_>>()?;
        Some(ListOrigin { base, roots })
    }

    fn entry(&mut self) -> Option<Entry<'a>> {
        let name = self.path()?;
        let kind = match self.take()? {
            [0] => EntryKind::Folder,
            [1] => EntryKind::Unread,
            [2] => EntryKind::InPlace(self.content()?),
            [3] => EntryKind::Stored(self.content()?),
            [_] => return None,
        };
        Some(Entry { name, kind })
    }

    fn content(&mut self) -> Option<ContentId> {
        let (bytes, digest) = (u64::from_le_bytes(self.take()?), Digest(self.take()?));
        (bytes <= MAX_FILE_BYTES).then_some(ContentId { digest, bytes })
    }
}
