//! The [`Dataset`] for classification: one split of image files with one class each.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::OnBroken;

use super::cache::ImageCache;
use super::error::{Defect, ImagesError};
use super::jpeg;
use super::listing::Listing;
use super::view::{DecodePurpose, View};
use crate::dataset::{Dataset, ImageShape, Pixels, Sample, SampleIssues};
use crate::error::DataError;
use crate::files::Files;
use crate::sample_rng::SampleRng;

pub(super) struct ImagesDataset {
    pub(super) files: Listing,
    pub(super) source: Files,
    /// Names of all classes in the training split.
    pub(super) names: Arc<[String]>,
    pub(super) classes: u32,
    pub(super) view: View,
    pub(super) cache: ImageCache,
    pub(super) on_broken: OnBroken,
}

/// Decodes the bytes read from `path`, reporting I/O errors and corrupt content as different
/// errors.
pub(super) fn decode_file<T, E: Into<Defect>>(
    path: &Path,
    bytes: std::io::Result<Vec<u8>>,
    decode: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Result<T, ImagesError> {
    let bytes = bytes.map_err(|source| ImagesError::Io {
        path: path.to_path_buf(),
        source,
    })?;
    decode(&bytes).map_err(|defect| defect.into().into_error(path))
}

impl ImagesDataset {
    fn pixels(&self, index: usize, rng: Option<SampleRng>) -> Result<Pixels<'static>, ImagesError> {
        let purpose = DecodePurpose::new(rng.as_ref());
        let image = self.cache.get(index, purpose, |may_cache| {
            let bytes = self.files.read(&self.source, index);
            decode_file(&self.files.path(index), bytes, |bytes| match may_cache {
                true => self.view.decode(bytes, purpose),
                false => self.view.decode_crop(bytes, rng.as_ref()),
            })
        })?;
        let pixels = self.view.render_decoded(&image, rng);
        pixels.map_err(|reason| Defect::Image(reason).into_error(&self.files.path(index)))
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
        let bytes = self.files.read(&self.source, index);
        bytes.is_ok_and(|bytes| jpeg::lacks_blocks(&bytes))
    }

    fn classes(&self) -> u32 {
        self.classes
    }

    fn class_names(&self) -> &[String] {
        &self.names
    }

    fn get(&self, index: usize, rng: Option<SampleRng>) -> Result<Sample<'_>, DataError> {
        if index >= self.files.len() {
            let samples = self.files.len();
            return Err(DataError::NoSuchSample { index, samples });
        }
        let (pixels, label) = match (self.pixels(index, rng), self.on_broken) {
            (Ok(pixels), _) => (pixels, Some(self.files.label(index))),
            (Err(error @ ImagesError::Broken { .. }), OnBroken::Skip) => {
                tracing::warn!(%error, "left out");
                (vec![0; self.shape().values()].into(), None)
            }
            // Never skip on an I/O error: another machine may read the file, and all workers must
            // see the same images.
            (Err(error), OnBroken::Skip | OnBroken::Fail) => return Err(error.into()),
        };
        Ok(Sample {
            pixels,
            label,
            fields: Vec::new(),
            issues: SampleIssues {
                is_skipped: label.is_none(),
                ..SampleIssues::default()
            },
        })
    }

    fn label(&self, index: usize) -> Result<Option<u32>, DataError> {
        Ok((index < self.files.len()).then(|| self.files.label(index)))
    }

    fn path(&self, index: usize) -> Option<PathBuf> {
        (index < self.files.len()).then(|| self.files.path(index))
    }

    fn for_each_file(&self, visit: &mut dyn FnMut(&Path)) {
        self.files
            .for_each_file(&mut self.source.outside_archives(visit));
    }

    /// Hashes names and labels, without reading the files.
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
