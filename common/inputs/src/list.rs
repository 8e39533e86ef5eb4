//! The list of an input's files, kept in memory as the bytes that are stored and sent.
//!
//! Format, little-endian; a name is a `u16` length and so many bytes:
//!
//! | part | fields |
//! |---|---|
//! | header | `convoy file list 1\n`, the base's name, a `u8` count of roots |
//! | each root | `u8` 1 if relative, its name |
//! | each entry, sorted by name | name, `u8` kind; with content also a `u64` length and the digest |
//!
//! **Invariant:** no file is ever created under a name of a list, so a name can't lead anywhere.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use crate::{Digest, InputError, digest_of};

/// Entries of one list: a request for any choice of them fits into one message.
pub const MAX_FILES: usize = 16_000_000;
/// Every worker holds the list of its data in memory.
pub const MAX_LIST_BYTES: u64 = 2_000_000_000;
/// No file system has longer files, and sums over a list can't overflow.
const MAX_FILE_BYTES: u64 = 1 << 40;

const MAGIC: &[u8] = b"convoy file list 1\n";

/// The files of an input, under the names that they had where it was pinned.
#[derive(Debug, PartialEq, Eq)]
pub struct FileList {
    id: Digest,
    origin: Origin,
    bytes: Vec<u8>,
    /// Where each entry begins.
    offsets: Vec<u32>,
}

/// The paths of a spec, as they were meant where an input was pinned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// Where relative paths started; empty if there are none.
    pub base: PathBuf,
    /// In the order of the spec.
    pub roots: Vec<Root>,
}

/// One path of a spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root {
    /// Absolute, or an address.
    pub path: PathBuf,
    /// Whether it was written as relative, and so means another place on each node.
    pub is_relative: bool,
}

/// One name in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// See [`entry_name`].
    pub name: &'a Path,
    /// What has that name.
    pub kind: EntryKind,
}

/// What a name stands for. Folders that hold entries need none of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A folder.
    Folder,
    /// A file that is never read, but whose presence tells how the data are laid out.
    Unread,
    /// A file that nodes read where it is, as long as it has this content.
    InPlace(Content),
    /// A file that nodes read from their stores.
    Stored(Content),
}

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    /// Of all its bytes.
    pub digest: Digest,
    /// Its length.
    pub bytes: u64,
}

impl EntryKind {
    /// Of a file that is read.
    #[must_use]
    pub fn content(self) -> Option<Content> {
        match self {
            Self::InPlace(content) | Self::Stored(content) => Some(content),
            Self::Folder | Self::Unread => None,
        }
    }
}

/// The name of `path` in a list: without `.` and repeated slashes. `..` stays, because links
/// decide what it means.
#[must_use]
pub fn entry_name(path: &Path) -> Vec<u8> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts.collect::<PathBuf>().into_os_string().into_vec()
}

impl Origin {
    /// Names the same paths whatever they hold, and on every node.
    #[must_use]
    pub fn key(&self) -> Digest {
        let paths = self
            .roots
            .iter()
            .map(|root| root.path.as_os_str().as_bytes());
        digest_of(&paths.collect::<Vec<_>>().join(&0))
    }

    /// Where the file of this name lies on a node whose relative paths start from `base`.
    #[must_use]
    pub fn location(&self, name: &Path, base: &Path) -> PathBuf {
        let shared = |root: &&Root| {
            root.path
                .iter()
                .zip(name)
                .take_while(|(a, b)| a == b)
                .count()
        };
        let nearest = self.roots.iter().max_by_key(shared);
        if base == self.base || !nearest.is_some_and(|root| root.is_relative) {
            return name.to_path_buf();
        }
        // A path that began with `..` lies beside the base, not below it.
        let mut levels = self.base.ancestors().zip(base.ancestors());
        let moved = levels.find_map(|(from, to)| Some(to.join(name.strip_prefix(from).ok()?)));
        moved.unwrap_or_else(|| name.to_path_buf())
    }
}

impl FileList {
    /// A list of `entries`, which are keyed by [`entry_name`].
    ///
    /// # Errors
    /// If they are too many, or a name is longer than any path.
    pub fn new(
        origin: &Origin,
        entries: &BTreeMap<Vec<u8>, EntryKind>,
    ) -> Result<Self, InputError> {
        let mut bytes = MAGIC.to_vec();
        put_name(&mut bytes, origin.base.as_os_str().as_bytes())?;
        let roots = u8::try_from(origin.roots.len());
        bytes.push(roots.map_err(|_| InputError::Malformed("too many roots"))?);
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

    /// A list of one stored file, as networks and weights have it.
    ///
    /// # Errors
    /// As [`FileList::new`].
    pub fn single(name: &Path, content: Content) -> Result<Self, InputError> {
        let entries = BTreeMap::from([(entry_name(name), EntryKind::Stored(content))]);
        Self::new(&Origin::default(), &entries)
    }

    /// Checks all of `bytes`.
    ///
    /// # Errors
    /// If they are no list, or one past the limits.
    pub fn parse(bytes: Vec<u8>) -> Result<Self, InputError> {
        if bytes.len() as u64 > MAX_LIST_BYTES {
            return Err(InputError::TooManyFiles);
        }
        let malformed = || InputError::Malformed("not a file list of version 1");
        let mut rest = Cursor(bytes.strip_prefix(MAGIC).ok_or_else(malformed)?);
        let origin = rest.origin().ok_or_else(malformed)?;
        let (mut offsets, mut previous) = (Vec::new(), None);
        while !rest.0.is_empty() {
            let offset = u32::try_from(bytes.len() - rest.0.len()).ok();
            let offset = offset.filter(|_| offsets.len() < MAX_FILES);
            offsets.push(offset.ok_or(InputError::TooManyFiles)?);
            let name = Some(rest.entry().ok_or_else(malformed)?.name.as_os_str());
            if name <= previous {
                return Err(InputError::Malformed("a file list is not sorted"));
            }
            previous = name;
        }
        Ok(Self {
            id: digest_of(&bytes),
            origin,
            bytes,
            offsets,
        })
    }

    /// The digest of its bytes, which names the input.
    #[must_use]
    pub fn id(&self) -> Digest {
        self.id
    }

    /// Where it was made.
    #[must_use]
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// As it is stored and sent.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The entry with this index.
    #[must_use]
    pub fn get(&self, index: u32) -> Option<Entry<'_>> {
        self.at(*self.offsets.get(index as usize)?)
    }

    /// All entries with their indexes.
    pub fn entries(&self) -> impl Iterator<Item = (u32, Entry<'_>)> {
        (0..).map_while(|index| Some((index, self.get(index)?)))
    }

    /// The indexes of the files that belong into a store.
    #[must_use]
    pub fn stored(&self) -> Vec<u32> {
        let is_stored = |(_, entry): &(u32, Entry<'_>)| matches!(entry.kind, EntryKind::Stored(_));
        self.entries()
            .filter(is_stored)
            .map(|(index, _)| index)
            .collect()
    }

    /// Whether any file is read where it lies.
    #[must_use]
    pub fn has_files_in_place(&self) -> bool {
        self.entries()
            .any(|(_, entry)| matches!(entry.kind, EntryKind::InPlace(_)))
    }

    /// How many files are read, and their bytes.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        let contents = self.entries().filter_map(|(_, entry)| entry.kind.content());
        contents.fold((0, 0), |(files, bytes), content| {
            (files + 1, bytes + content.bytes)
        })
    }

    /// What `path` is, if the list knows it.
    #[must_use]
    pub fn find(&self, path: &Path) -> Option<EntryKind> {
        let name = entry_name(path);
        match self.first_from(&name) {
            Some(entry) if entry.name.as_os_str().as_bytes() == name => Some(entry.kind),
            Some(_) | None => {
                let prefix = folder_prefix(path);
                let below = self.first_from(&prefix)?.name.as_os_str().as_bytes();
                below.starts_with(&prefix).then_some(EntryKind::Folder)
            }
        }
    }

    /// The names in `folder`, each with whether it is a folder.
    #[must_use]
    pub fn children(&self, folder: &Path) -> BTreeMap<PathBuf, bool> {
        let prefix = folder_prefix(folder);
        let (mut from, mut children) = (prefix.clone(), BTreeMap::new());
        while let Some(entry) = self.first_from(&from) {
            let Some(rest) = entry.name.as_os_str().as_bytes().strip_prefix(&*prefix) else {
                break;
            };
            let child = rest.split(|byte| *byte == b'/').next().unwrap_or(rest);
            let is_deeper = child.len() < rest.len();
            if !matches!(child, b"" | b"..") {
                let is_folder = is_deeper || entry.kind == EntryKind::Folder;
                children.insert(OsStr::from_bytes(child).into(), is_folder);
            }
            // Past this name, or past everything below it: '0' follows on '/'.
            from = [&*prefix, child, if is_deeper { b"0" } else { b"\0" }].concat();
        }
        children
    }

    fn first_from(&self, name: &[u8]) -> Option<Entry<'_>> {
        let is_before = |offset: &u32| Cursor(&self.bytes[*offset as usize..]).name() < Some(name);
        self.at(*self.offsets.get(self.offsets.partition_point(is_before))?)
    }

    fn at(&self, offset: u32) -> Option<Entry<'_>> {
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
    let length = length.map_err(|_| InputError::Malformed("a name has over 65,535 bytes"))?;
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

    fn origin(&mut self) -> Option<Origin> {
        let (base, [count]) = (self.path()?.into(), self.take()?);
        let root = |_| {
            let is_relative = self.take()? == [1];
            let path = self.path()?.into();
            Some(Root { path, is_relative })
        };
        let roots = (0..count).map(root).collect::<Option<_>>()?;
        Some(Origin { base, roots })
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

    fn content(&mut self) -> Option<Content> {
        let (bytes, digest) = (u64::from_le_bytes(self.take()?), Digest(self.take()?));
        (bytes <= MAX_FILE_BYTES).then_some(Content { digest, bytes })
    }
}
