//! The images of a split with their labels: some dozen bytes for each beside its name.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::order::mix;

use super::decode;
use crate::files;
use crate::files::archive::{Version, version};

/// Images below one folder, or in archives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    folder: PathBuf,
    /// One after the other, relative to the folder or to their archive.
    names: Vec<u8>,
    /// Where each name ends.
    ends: Vec<usize>,
    labels: Vec<u32>,
    archives: Arc<[Archive]>,
    /// Of images that are no files of their own.
    places: Vec<Place>,
}

/// A file with many images, as it was when it was listed.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Archive {
    path: PathBuf,
    /// Where it is opened.
    located: PathBuf,
    version: Version,
}

/// Where an image lies in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) archive: u32,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl Place {
    /// All bytes of the image, and one more than allowed of a longer one.
    pub(crate) fn read(&self, archive: &File) -> io::Result<Vec<u8>> {
        let bytes = self.bytes.min(decode::MOST_BYTES + 1);
        let mut image = vec![0; usize::try_from(bytes).unwrap_or_default()];
        archive.read_exact_at(&mut image, self.offset)?;
        Ok(image)
    }
}

impl Listing {
    pub(crate) fn of(folder: &Path) -> Self {
        Self {
            folder: folder.to_path_buf(),
            ..Self::default()
        }
    }

    /// Images get in by [`Listing::push_packed`].
    pub(crate) fn of_archives(archives: &[PathBuf]) -> io::Result<Self> {
        let archive = |path: &PathBuf| {
            let located = files::locate(path)?;
            Ok(Archive {
                path: path.clone(),
                version: version(&located.metadata()?),
                located,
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
        self.ends.push(self.names.len());
        self.labels.push(label);
    }

    pub(crate) fn push_packed(&mut self, name: &Path, label: u32, place: Place) {
        self.push(name, label);
        self.places.push(place);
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

    pub(crate) fn len(&self) -> usize {
        self.labels.len()
    }

    pub(crate) fn label(&self, index: usize) -> u32 {
        self.labels[index]
    }

    /// The image's file; in an archive, as if that were a folder.
    pub(crate) fn path(&self, index: usize) -> PathBuf {
        let folder = match self.places.get(index) {
            Some(place) => &self.archives[place.archive as usize].path,
            None => &self.folder,
        };
        folder.join(self.name(index))
    }

    /// All bytes of an image, and one more than allowed of a longer one.
    pub(crate) fn read(&self, index: usize) -> io::Result<Vec<u8>> {
        let Some(place) = self.places.get(index) else {
            return decode::read(&self.path(index));
        };
        let archive = &self.archives[place.archive as usize];
        let file = File::open(&archive.located)?;
        if version(&file.metadata()?) != archive.version {
            let reason = "its archive was replaced after it was opened";
            return Err(io::Error::other(reason));
        }
        place.read(&file)
    }

    /// Visits the images that are files of their own.
    pub(crate) fn each_file(&self, visit: &mut dyn FnMut(&Path)) {
        (self.places.len()..self.len()).for_each(|index| visit(&self.path(index)));
    }

    pub(crate) fn name(&self, index: usize) -> &Path {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        Path::new(OsStr::from_bytes(&self.names[start..self.ends[index]]))
    }

    /// All other images, and those between these two shares. Which an image belongs to follows from its name alone.
    pub(crate) fn split(&self, shares: Range<f64>) -> (Self, Self) {
        let is_taken = self.in_shares(shares);
        self.partition(|index| is_taken[index])
    }

    /// For each image, whether it lies between these two shares.
    pub(crate) fn in_shares(&self, shares: Range<f64>) -> Vec<bool> {
        // Shares are at most 1.
        let bound = |share: f64| (share * (1_u64 << 32) as f64) as u64;
        let bounds = bound(shares.start)..bound(shares.end);
        let is_inside = |index| {
            let hash = blake3::hash(self.name(index).as_os_str().as_bytes());
            let hash = hash.as_bytes().first_chunk().copied().unwrap_or_default();
            bounds.contains(&(mix(u64::from_le_bytes(hash)) >> 32))
        };
        (0..self.len()).map(is_inside).collect()
    }

    /// All other images, and those that are taken.
    pub(crate) fn partition(&self, is_taken: impl Fn(usize) -> bool) -> (Self, Self) {
        let empty = || Self {
            folder: self.folder.clone(),
            archives: Arc::clone(&self.archives),
            ..Self::default()
        };
        let (mut others, mut taken) = (empty(), empty());
        for index in 0..self.len() {
            let split = if is_taken(index) {
                &mut taken
            } else {
                &mut others
            };
            split.push(self.name(index), self.label(index));
            split.places.extend(self.places.get(index));
        }
        (others, taken)
    }

    pub(crate) fn hash(&self, hasher: &mut blake3::Hasher) {
        for index in 0..self.len() {
            let name = self.name(index).as_os_str().as_bytes();
            hasher.update(&(name.len() as u64).to_le_bytes());
            hasher.update(name);
            hasher.update(&self.label(index).to_le_bytes());
            // Images that were packed otherwise are others.
            if let Some(place) = self.places.get(index) {
                hasher.update(&place.offset.to_le_bytes());
                hasher.update(&place.bytes.to_le_bytes());
            }
        }
    }
}
