//! The job spec's `[data]` table: the dataset.
//!
//! In TOML the table is flat, and its valid keys depend on `format`. [`DataTable`] mirrors that
//! form, and its JSON schema lets validation locate missing or misplaced keys. [`DataSpec`] is
//! the parsed form, in which invalid combinations can't be represented.

mod format;
mod table;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use table::DataTable;

use super::augment::AugmentSpec;
use super::images::{ImagesSpec, is_remote};
use super::raw::RawSpec;

pub use format::DataFormat;

/// The dataset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "DataTable", into = "DataTable")]
pub struct DataSpec {
    /// The files and how they are laid out.
    pub files: DataFiles,
    /// Subtracted from each channel after scaling to 0..1; empty for the default.
    pub mean: Vec<f32>,
    /// Divides each channel after subtracting `mean`; empty for the default.
    pub std: Vec<f32>,
    /// Random augmentation of training images.
    pub augment: AugmentSpec,
}

/// The files of a dataset, by format.
#[derive(Clone, Debug, PartialEq)]
pub enum DataFiles {
    /// [`DataFormat::Idx`].
    Idx(IdxPaths),
    /// [`DataFormat::Cifar10`].
    Cifar10 {
        /// Holds `data_batch_1.bin` to `data_batch_5.bin` and `test_batch.bin`.
        folder: PathBuf,
    },
    /// [`DataFormat::Cifar100`].
    Cifar100 {
        /// Holds `train.bin` and `test.bin`.
        folder: PathBuf,
    },
    /// [`DataFormat::Images`].
    Images(ImagesSpec),
    /// [`DataFormat::Raw`].
    Raw(RawSpec),
}

/// The four files of an IDX dataset, each plain or `.gz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdxPaths {
    pub train_images: PathBuf,
    pub train_labels: PathBuf,
    pub test_images: PathBuf,
    pub test_labels: PathBuf,
}

impl From<ImagesSpec> for DataSpec {
    /// Uses the default normalisation and no augmentation.
    fn from(images: ImagesSpec) -> Self {
        Self {
            files: DataFiles::Images(images),
            mean: Vec::new(),
            std: Vec::new(),
            augment: AugmentSpec::default(),
        }
    }
}

impl DataFiles {
    /// All paths and URLs.
    #[must_use]
    pub fn locations(&self) -> Vec<PathBuf> {
        // Reuse `locations_mut` on a copy, and move the paths out of that copy.
        let mut files = self.clone();
        files
            .locations_mut()
            .into_iter()
            .map(std::mem::take)
            .collect()
    }

    /// All local paths, excluding URLs.
    pub(super) fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let may_be_remote = matches!(self, Self::Images(_) | Self::Raw(_));
        let all = self.locations_mut().into_iter();
        all.filter(|path| !(may_be_remote && is_remote(path)))
            .collect()
    }

    /// All paths and URLs, mutably.
    pub fn locations_mut(&mut self) -> Vec<&mut PathBuf> {
        match self {
            Self::Idx(paths) => vec![
                &mut paths.train_images,
                &mut paths.train_labels,
                &mut paths.test_images,
                &mut paths.test_labels,
            ],
            Self::Cifar10 { folder } | Self::Cifar100 { folder } => vec![folder],
            Self::Images(images) => images.locations_mut(),
            Self::Raw(raw) => raw.locations_mut(),
        }
    }
}
