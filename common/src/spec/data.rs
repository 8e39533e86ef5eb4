//! `[data]`: the dataset.
//!
//! The table is flat, and which keys it has depends on `format`. [`DataTable`] is that table; its JSON schema says which
//! keys go with which format, so that the shape check reports what is missing or misplaced with its place in the file.
//! [`DataSpec`] is what such a table means: files that no format has can't be written down.

mod format;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use format::keys_by_format;
use garde::{Report, Validate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::augment::{AugmentSpec, with_preset};
use super::images::{
    ImagesSpec, Interpolation, MAX_IMAGE_SIZE_PX, MAX_RESIZE_PX, OnBroken, is_remote,
};
use super::is_usual;
use crate::document::file_path;

pub use format::DataFormat;

/// The dataset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "DataTable", into = "DataTable")]
pub struct DataSpec {
    /// The files and how they are laid out.
    pub files: DataFiles,
    /// Subtracted from each channel after scaling to 0..1; none for what is usual.
    pub mean: Vec<f32>,
    /// Divides each channel afterwards; none for what is usual.
    pub std: Vec<f32>,
    /// Random changes to training images.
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
}

/// The four files of an IDX dataset, each plain or `.gz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdxPaths {
    /// Training images.
    pub train_images: PathBuf,
    /// Training labels.
    pub train_labels: PathBuf,
    /// Test images.
    pub test_images: PathBuf,
    /// Test labels.
    pub test_labels: PathBuf,
}

impl DataFiles {
    /// Every path and address.
    #[must_use]
    pub fn locations(&self) -> Vec<PathBuf> {
        let mut files = self.clone();
        files
            .locations_mut()
            .into_iter()
            .map(std::mem::take)
            .collect()
    }

    /// Every path on a disk, to be changed in place.
    pub(super) fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let may_be_remote = matches!(self, Self::Images(_));
        let all = self.locations_mut().into_iter();
        all.filter(|path| !(may_be_remote && is_remote(path)))
            .collect()
    }

    /// Every path and address, to be changed in place.
    pub fn locations_mut(&mut self) -> Vec<&mut PathBuf> {
        match self {
            Self::Idx(paths) => vec![
                &mut paths.train_images,
                &mut paths.train_labels,
                &mut paths.test_images,
                &mut paths.test_labels,
            ],
            Self::Cifar10 { folder } | Self::Cifar100 { folder } => vec![folder],
            Self::Images(images) => {
                let others = images.test.iter_mut().chain(&mut images.validation);
                [&mut images.train].into_iter().chain(others).collect()
            }
        }
    }
}

/// `[data]` as it is written.
#[derive(Default, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
#[schemars(transform = keys_by_format)]
struct DataTable {
    /// Format of the files; the keys that name them depend on it.
    #[garde(skip)]
    format: DataFormat,
    /// Folder that the dataset's archive unpacks to.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    folder: Option<PathBuf>,
    /// Training images. A `.gz` file is decompressed once, beside itself.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train_images: Option<PathBuf>,
    /// Training labels.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train_labels: Option<PathBuf>,
    /// Test images.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    test_images: Option<PathBuf>,
    /// Test labels.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    test_labels: Option<PathBuf>,
    /// A folder with a folder of images for each class; a manifest (`metadata.csv`, `.tsv`, `.jsonl` or `.parquet`) with `file_name` and `label`, or
    /// the folder that holds it; tar archives (`train-{0000..0127}.tar`, `train-*.tar`) of `WebDataset`, or with class folders; Parquet files of Hugging
    /// Face. All may also lie in a bucket (`s3://`, `gs://`), and manifests and archives on a web server (`https://`): each node downloads them once.
    /// Images may be JPEG, PNG, WebP, BMP, TIFF or GIF files; other files are left out.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train: Option<PathBuf>,
    /// Where the test split lies, in the same forms and with the classes of `train`. Default: a share of the training files.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    test: Option<PathBuf>,
    /// This share of the files of `train` is the test split, chosen by their names: files that come later change nothing about the others.
    /// Default: 0.1, without `test`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.001, max = 0.9))]
    test_share: Option<f64>,
    /// Where a validation split lies, in the same forms: it is evaluated as the test split is, and `checkpoints.keep_best` goes by it, so that nothing is chosen by
    /// the test split. Default: none.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    validation: Option<PathBuf>,
    /// This share of the files of `train` is the validation split, chosen as those of `test_share` are.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.001, max = 0.9))]
    validation_share: Option<f64>,
    /// Side of the squares that the network gets, in pixels. Default: 224.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_IMAGE_SIZE_PX))]
    image_size: Option<u32>,
    /// Test images are scaled to this shorter side, in pixels, and their middle is taken; training images too, without `random_resized_crop`.
    /// Default: `image_size` / 0.875, which is 256 of 224.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_RESIZE_PX))]
    resize: Option<u32>,
    /// How images are scaled.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    interpolation: Interpolation,
    /// What is done about a file that can't be decoded.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    on_broken: OnBroken,
    /// Subtracted from each channel after scaling to 0..1. With `format = "images"`, one value has images turned grey. Default: that of ImageNet
    /// for colour images, 0.5 for grey ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 4), inner(range(min = 0.0, max = 1.0)))]
    #[garde(inner(length(min = 1, max = 4), inner(range(min = 0.0, max = 1.0))))]
    mean: Option<Vec<f32>>,
    /// Divides each channel afterwards. Default: that of ImageNet for colour images, 0.25 for grey ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 4), inner(range(min = 0.001, max = 10.0)))]
    #[garde(inner(length(min = 1, max = 4), inner(range(min = 0.001, max = 10.0))))]
    std: Option<Vec<f32>>,
    /// Random changes to training images.
    #[serde(default, deserialize_with = "with_preset")]
    #[garde(dive)]
    augment: AugmentSpec,
}

/// Why a table of right types means no dataset. Users see it for JSON only; for TOML the shape check says it with a place.
#[derive(Debug, thiserror::Error)]
enum WrongKeys {
    #[error("data.{key} is missing, which format {:?} needs", format.name())]
    Missing {
        key: &'static str,
        format: DataFormat,
    },
    #[error("data.{key} does not go with format {:?}", format.name())]
    Misplaced {
        key: &'static str,
        format: DataFormat,
    },
}

impl DataTable {
    /// The keys that some formats don't have, and whether they are there.
    fn own_keys(&self) -> [(&'static str, bool); 14] {
        [
            ("folder", self.folder.is_some()),
            ("train_images", self.train_images.is_some()),
            ("train_labels", self.train_labels.is_some()),
            ("test_images", self.test_images.is_some()),
            ("test_labels", self.test_labels.is_some()),
            ("train", self.train.is_some()),
            ("test", self.test.is_some()),
            ("test_share", self.test_share.is_some()),
            ("validation", self.validation.is_some()),
            ("validation_share", self.validation_share.is_some()),
            ("image_size", self.image_size.is_some()),
            ("resize", self.resize.is_some()),
            ("interpolation", !is_usual(&self.interpolation)),
            ("on_broken", !is_usual(&self.on_broken)),
        ]
    }

    fn check_keys(&self) -> Result<(), WrongKeys> {
        let format = self.format;
        for (key, is_there) in self.own_keys() {
            if is_there && !format.own_keys().any(|own| own == key) {
                return Err(WrongKeys::Misplaced { key, format });
            }
            if !is_there && format.needed_keys().contains(&key) {
                return Err(WrongKeys::Missing { key, format });
            }
        }
        Ok(())
    }
}

impl TryFrom<DataTable> for DataSpec {
    type Error = WrongKeys;

    fn try_from(table: DataTable) -> Result<Self, WrongKeys> {
        table.check_keys()?;
        let needed = Option::unwrap_or_default;
        let files = match table.format {
            DataFormat::Idx => DataFiles::Idx(IdxPaths {
                train_images: needed(table.train_images),
                train_labels: needed(table.train_labels),
                test_images: needed(table.test_images),
                test_labels: needed(table.test_labels),
            }),
            DataFormat::Cifar10 => DataFiles::Cifar10 {
                folder: needed(table.folder),
            },
            DataFormat::Cifar100 => DataFiles::Cifar100 {
                folder: needed(table.folder),
            },
            DataFormat::Images => DataFiles::Images(ImagesSpec {
                train: needed(table.train),
                test: table.test,
                test_share: table.test_share,
                validation: table.validation,
                validation_share: table.validation_share,
                image_size: table.image_size,
                resize: table.resize,
                interpolation: table.interpolation,
                on_broken: table.on_broken,
            }),
        };
        Ok(Self {
            files,
            mean: table.mean.unwrap_or_default(),
            std: table.std.unwrap_or_default(),
            augment: table.augment,
        })
    }
}

impl From<DataSpec> for DataTable {
    fn from(spec: DataSpec) -> Self {
        let given = |values: Vec<f32>| Some(values).filter(|values| !values.is_empty());
        let common = Self {
            mean: given(spec.mean),
            std: given(spec.std),
            augment: spec.augment,
            ..Self::default()
        };
        match spec.files {
            DataFiles::Idx(paths) => Self {
                train_images: Some(paths.train_images),
                train_labels: Some(paths.train_labels),
                test_images: Some(paths.test_images),
                test_labels: Some(paths.test_labels),
                ..common
            },
            DataFiles::Cifar10 { folder } => Self {
                format: DataFormat::Cifar10,
                folder: Some(folder),
                ..common
            },
            DataFiles::Cifar100 { folder } => Self {
                format: DataFormat::Cifar100,
                folder: Some(folder),
                ..common
            },
            DataFiles::Images(images) => Self {
                format: DataFormat::Images,
                train: Some(images.train),
                test: images.test,
                test_share: images.test_share,
                validation: images.validation,
                validation_share: images.validation_share,
                image_size: images.image_size,
                resize: images.resize,
                interpolation: images.interpolation,
                on_broken: images.on_broken,
                ..common
            },
        }
    }
}

impl Validate for DataSpec {
    type Context = ();

    /// As the table, so that a report names the keys that a user wrote.
    fn validate_into(
        &self,
        context: &(),
        parent: &mut dyn FnMut() -> garde::Path,
        report: &mut Report,
    ) {
        DataTable::from(self.clone()).validate_into(context, parent, report);
    }
}
