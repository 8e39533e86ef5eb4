//! A split of images with one class each.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::OnBroken;

use super::cache::ImageCache;
use super::error::{Defect, ImagesError};
use super::jpeg;
use super::listing::Listing;
use super::view::{Purpose, View};
use crate::dataset::{Dataset, Flaws, ImageShape, Pixels, Sample};
use crate::draws::Draws;
use crate::error::DataError;
use crate::files::Files;

pub(super) struct ImagesDataset {
    pub(super) files: Listing,
    pub(super) source: Files,
    /// Of all classes that training images have.
    pub(super) names: Arc<[String]>,
    pub(super) classes: u32,
    pub(super) view: View,
    pub(super) cache: ImageCache,
    pub(super) on_broken: OnBroken,
}

/// Decodes what was read from `path`, and tells a failed read from a defect of the content.
pub(super) fn decoded<T, E: Into<Defect>>(
    path: &Path,
    bytes: std::io::Result<Vec<u8>>,
    decode: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Result<T, ImagesError> {
    let bytes = bytes.map_err(|source| ImagesError::Io {
        path: path.to_path_buf(),
        source,
    })?;
    decode(&bytes).map_err(|defect| defect.into().at(path))
}

impl ImagesDataset {
    fn pixels(&self, index: usize, draws: Option<Draws>) -> Result<Pixels<'static>, ImagesError> {
        let purpose = Purpose::new(draws.as_ref());
        let image = self.cache.get(index, purpose, |may_keep| {
            let bytes = self.source.scope(|| self.files.read(index));
            decoded(&self.files.path(index), bytes, |bytes| match may_keep {
                true => self.view.decode(bytes, purpose),
                false => self.view.decode_seen(bytes, draws.as_ref()),
            })
        })?;
        let pixels = self.view.of_decoded(&image, draws);
        pixels.map_err(|reason| Defect::Image(reason).at(&self.files.path(index)))
    }
}

impl Dataset for ImagesDataset {
    fn len(&self) -> usize {
        self.files.len()
    }

    fn shape(&self) -> ImageShape {
        self.view.shape()
    }

    fn has_floats(&self) -> bool {
        self.view.has_floats()
    }

    fn is_truncated(&self, index: usize) -> bool {
        let bytes = self.source.scope(|| self.files.read(index));
        bytes.is_ok_and(|bytes| jpeg::lacks_blocks(&bytes))
    }

    fn classes(&self) -> u32 {
        self.classes
    }

    fn class_names(&self) -> &[String] {
        &self.names
    }

    fn get(&self, index: usize, draws: Option<Draws>) -> Result<Sample<'_>, DataError> {
        if index >= self.files.len() {
            let samples = self.files.len();
            return Err(DataError::NoSuchSample { index, samples });
        }
        let (pixels, label) = match (self.pixels(index, draws), self.on_broken) {
            (Ok(pixels), _) => (pixels, Some(self.files.label(index))),
            (Err(error @ ImagesError::Broken { .. }), OnBroken::Skip) => {
                tracing::warn!(%error, "left out");
                (vec![0; self.shape().values()].into(), None)
            }
            // Another machine may read what this one can't: all workers see the same images, or none.
            (Err(error), OnBroken::Skip | OnBroken::Fail) => return Err(error.into()),
        };
        Ok(Sample {
            pixels,
            label,
            fields: Vec::new(),
            flaws: Flaws {
                is_skipped: label.is_none(),
                ..Flaws::default()
            },
        })
    }

    fn label(&self, index: usize) -> Result<Option<u32>, DataError> {
        Ok((index < self.files.len()).then(|| self.files.label(index)))
    }

    fn path(&self, index: usize) -> Option<PathBuf> {
        (index < self.files.len()).then(|| self.files.path(index))
    }

    fn each_file(&self, visit: &mut dyn FnMut(&Path)) {
        self.files
            .each_file(&mut self.source.outside_archives(visit));
    }

    /// Over names and labels: the files themselves are not read for it.
    fn index_hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("convoy 2026 image files v1");
        for name in self.names.iter() {
            hasher.update(&(name.len() as u64).to_le_bytes());
            hasher.update(name.as_bytes());
        }
        self.files.hash(&mut hasher);
        *hasher.finalize().as_bytes()
    }
}
