//! A compact list of a split's images and labels. Each image costs a few dozen bytes plus its name.
//!
//! A *share* is a fraction of the images that is held out as a test or validation split. An image's
//! name is hashed to a number from 0 to 1, and a share is a range of those numbers.

use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::decode;
use super::shares::{is_in_shares, shards_in_shares};
use crate::files::Files;
use crate::files::archive::{FileVersion, open_unchanged, version};
use crate::stream::Stream;
use crate::stream::block::Address;

/// Images below one folder, or in archives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    folder: PathBuf,
    /// All image names, concatenated. They are relative to `folder` or to their archive.
    names: Vec<u8>,
    /// End offset of each name in `names`.
    name_ends: Vec<usize>,
    labels: Vec<u32>,
    archives: Arc<[Archive]>,
    /// Empty unless the images are stored in archives.
    locations: Vec<ArchiveLocation>,
    /// Set if some labels here are placeholders, because the real ones are read only with their
    /// images (`data.lazy_index`). Maps each numeric label to its class index.
    pub(crate) deferred_classes: Option<Arc<[u32]>>,
    /// Whether shares consist of whole archives instead of single images.
    pub(crate) holds_out_archives: bool,
}

/// An archive of images, with its version at the time of listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Archive {
    path: PathBuf,
    local_path: PathBuf,
    version: FileVersion,
    /// Hashed together with each image's name to decide its share. Usually empty.
    salt: PathBuf,
}

/// The byte range of an image in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArchiveLocation {
    pub(crate) archive: u32,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl Listing {
    pub(crate) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_path_buf(),
            ..Self::default()
        }
    }

    /// Creates an empty listing. Add images with [`Listing::push_packed`].
    pub(crate) fn from_archives(files: &Files, archives: &[PathBuf]) -> io::Result<Self> {
        let archive = |path: &PathBuf| {
            if files.is_streamed() {
                return Ok(Archive {
                    path: path.clone(),
                    ..Archive::default()
                });
            }
            let local_path = files.locate(path)?;
            Ok(Archive {
                path: path.clone(),
                version: version(&local_path.metadata()?),
                local_path,
                salt: PathBuf::new(),
            })
        };
        let archives: io::Result<Vec<Archive>> = archives.iter().map(archive).collect();
        Ok(Self {
            archives: archives?.into(),
            ..Self::default()
        })
    }

    pub(crate) fn push(&mut self, name: &Path, label: u32) {
        self.names.extend(name.as_os_str().as_bytes());
        self.name_ends.push(self.names.len());
        self.labels.push(label);
    }

    pub(crate) fn push_packed(&mut self, name: &Path, label: u32, location: ArchiveLocation) {
        self.push(name, label);
        self.locations.push(location);
    }

    pub(crate) fn with_labels(self, labels: impl Iterator<Item = u32>) -> Self {
        Self {
            labels: labels.take(self.len()).collect(),
            ..self
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn archives(&self) -> impl Iterator<Item = &Path> {
        self.archives.iter().map(|archive| &*archive.path)
    }

    pub fn len(&self) -> usize {
        self.labels.len()
    }

    pub fn is_empty(&self) -> bool {
        self.labels.is_empty()
    }

    pub fn label(&self, index: usize) -> u32 {
        self.labels[index]
    }

    /// The image's path. An archive appears in the path as if it were a folder.
    pub fn path(&self, index: usize) -> PathBuf {
        let folder = match self.locations.get(index) {
            Some(location) => &self.archives[location.archive as usize].path,
            None => &self.folder,
        };
        folder.join(self.name(index))
    }

    /// Reads an image, up to one byte more than the size limit.
    pub fn read(&self, files: &Files, index: usize) -> io::Result<Vec<u8>> {
        let Some(location) = self.locations.get(index) else {
            return decode::read(files, &self.path(index));
        };
        if let Some(stream) = &files.streamed {
            return stream
                .client
                .read(self.address(stream, index).ok_or(io::ErrorKind::NotFound)?);
        }
        let archive = &self.archives[location.archive as usize];
        let file = open_unchanged(&archive.local_path, archive.version)?;
        let bytes = location.bytes.min(decode::MAX_FILE_BYTES + 1);
        let mut image = vec![0; usize::try_from(bytes).unwrap_or_default()];
        file.read_exact_at(&mut image, location.offset)?;
        Ok(image)
    }

    pub(crate) fn address(&self, stream: &Stream, index: usize) -> Option<Address> {
        let in_shard = self.locations.get(index).and_then(|location| {
            let bytes = location.offset..location.offset.saturating_add(location.bytes);
            stream.locate_in_shard(&self.archives[location.archive as usize].path, bytes)
        });
        in_shard.or_else(|| stream.locate(&self.path(index)))
    }

    /// Visits the images that are not stored in an archive.
    pub(crate) fn for_each_file(&self, visit: &mut dyn FnMut(&Path)) {
        // `locations` is either empty or complete, so this range has all images or none.
        (self.locations.len()..self.len()).for_each(|index| visit(&self.path(index)));
    }

    pub fn name(&self, index: usize) -> &Path {
        let start = index
            .checked_sub(1)
            .map_or(0, |previous| self.name_ends[previous]);
        Path::new(OsStr::from_bytes(&self.names[start..self.name_ends[index]]))
    }

    /// Returns `(rest, selected)`, selecting images by name with [`Self::in_shares`].
    pub(crate) fn split(&self, shares: Range<f64>) -> (Self, Self) {
        let is_selected = self.in_shares(shares);
        self.partition(|index| is_selected[index])
    }

    /// Includes each archive's path below `base` in the hash that decides an image's share.
    /// Otherwise, many small archives that use the same image names would all have the same few
    /// images held out, or none at all.
    pub(crate) fn split_by_paths_below(&mut self, base: &Path) {
        for archive in Arc::make_mut(&mut self.archives) {
            let below = archive.path.strip_prefix(base);
            archive.salt = below.unwrap_or(&archive.path).to_path_buf();
        }
    }

    /// For each image, whether the hash of its name, scaled to 0..1, falls within `shares`.
    pub(crate) fn in_shares(&self, shares: Range<f64>) -> Vec<bool> {
        if self.holds_out_archives {
            let is_selected = shards_in_shares(self.archives(), shares);
            let archives = self.locations.iter().map(|image| image.archive as usize);
            return archives.map(|archive| is_selected[archive]).collect();
        }
        let is_inside = |index: usize| {
            let mut hasher = blake3::Hasher::new();
            if let Some(location) = self.locations.get(index) {
                let salt = &self.archives[location.archive as usize].salt;
                hasher.update(salt.as_os_str().as_bytes());
            }
            hasher.update(self.name(index).as_os_str().as_bytes());
            is_in_shares(hasher.finalize(), &shares)
        };
        (0..self.len()).map(is_inside).collect()
    }

    /// Returns `(rest, selected)`.
    pub(crate) fn partition(&self, is_selected: impl Fn(usize) -> bool) -> (Self, Self) {
        let empty = || Self {
            folder: self.folder.clone(),
            archives: Arc::clone(&self.archives),
            deferred_classes: self.deferred_classes.clone(),
            holds_out_archives: self.holds_out_archives,
            ..Self::default()
        };
        let (mut rest, mut selected) = (empty(), empty());
        for index in 0..self.len() {
            let split = if is_selected(index) {
                &mut selected
            } else {
                &mut rest
            };
            split.push(self.name(index), self.label(index));
            split.locations.extend(self.locations.get(index));
        }
        (rest, selected)
    }

    /// Adds the names, labels and locations of all images to `hasher`.
    pub(crate) fn hash(&self, hasher: &mut blake3::Hasher) {
        let mut hasher = ImageHasher::new(hasher);
        for index in 0..self.len() {
            hasher.add_image(self.name(index).as_os_str().as_bytes(), self.label(index));
            if let Some(location) = self.locations.get(index) {
                hasher.add_location(location.offset, location.bytes);
            }
        }
        hasher.flush();
    }
}

/// Feeds images into the hash that identifies a split. Existing jobs have stored that hash, so the
/// hashed bytes must not change.
pub(crate) struct ImageHasher<'a> {
    hasher: &'a mut blake3::Hasher,
    buffer: Vec<u8>,
}

impl<'a> ImageHasher<'a> {
    /// BLAKE3 is several times faster for long inputs whose lengths are powers of two.
    const BUFFER_BYTES: usize = 1 << 16;

    pub(crate) fn new(hasher: &'a mut blake3::Hasher) -> Self {
        let buffer = Vec::new();
        Self { hasher, buffer }
    }

    #[inline]
    pub(crate) fn add_image(&mut self, name: &[u8], label: u32) {
        if self.buffer.len() >= Self::BUFFER_BYTES {
            // Hash only up to a multiple of `BUFFER_BYTES` in total, and keep the rest buffered.
            let to_boundary =
                Self::BUFFER_BYTES - self.hasher.count() as usize % Self::BUFFER_BYTES;
            self.hasher.update(&self.buffer[..to_boundary]);
            self.buffer.drain(..to_boundary);
        }
        self.buffer
            .extend_from_slice(&(name.len() as u64).to_le_bytes());
        self.buffer.extend_from_slice(name);
        self.buffer.extend_from_slice(&label.to_le_bytes());
    }

    /// Adds the location of the most recently added image in its archive, so that repacking the
    /// images changes the hash.
    #[inline]
    pub(crate) fn add_location(&mut self, offset: u64, bytes: u64) {
        self.buffer.extend_from_slice(&offset.to_le_bytes());
        self.buffer.extend_from_slice(&bytes.to_le_bytes());
    }

    pub(crate) fn flush(self) {
        self.hasher.update(&self.buffer);
    }
}
