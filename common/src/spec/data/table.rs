//! The serialized form of the job spec's `[data]`: a flat table whose valid keys depend on
//! `format`. Converts to and from [`DataSpec`].

use std::path::PathBuf;

use garde::{Report, Validate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format::keys_by_format;
use super::{DataFiles, DataFormat, DataSpec, IdxPaths};
use crate::document::file_path;
use crate::spec::augment::{AugmentSpec, with_preset};
use crate::spec::{
    DataLayout, ImagesSpec, Interpolation, LabelsSpec, MAX_CHANNELS, MAX_IMAGE_SIZE_PX,
    MAX_RESIZE_PX, MasksSpec, OnBroken, PixelsSpec, SplitFolders, StreamSpec, is_default,
};

/// The `[data]` table as written in a spec.
#[derive(Default, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
#[schemars(transform = keys_by_format)]
pub(super) struct DataTable {
    /// Format of the dataset. Determines which other keys apply.
    #[garde(skip)]
    format: DataFormat,
    /// The folder, zip or tar archive, or bucket that the other paths of `[data]` are relative to.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    root: Option<PathBuf>,
    /// How images and labels are laid out; `convoy new` detects it. Default: inferred from each
    /// split's path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "DataLayout")]
    #[garde(skip)]
    layout: Option<DataLayout>,
    /// Folder that the dataset's archive unpacks to.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    folder: Option<PathBuf>,
    /// The IDX file of the training images; a `.gz` file is decompressed once, into the same
    /// folder. With `format = "images"`, the folder of the images that `train` lists, by default
    /// the folder that contains `train`.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train_images: Option<PathBuf>,
    /// The IDX file of the training labels. With `format = "images"`, the folder of the training
    /// masks or label files.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train_labels: Option<PathBuf>,
    /// Like `train_images`, for the test split.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    test_images: Option<PathBuf>,
    /// Like `train_labels`, for the test split.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    test_labels: Option<PathBuf>,
    /// Like `train_images`, for the validation split.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    validation_images: Option<PathBuf>,
    /// Like `train_labels`, for the validation split.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    validation_labels: Option<PathBuf>,
    /// The training split: a folder, a table, a list of images, an annotation file, or archives
    /// (`train-{0000..0127}.tar`, `train-*.tar`). It may be in a bucket (`s3://`, `gs://`) or on
    /// the Hub (`hf://datasets/`); tables and archives may also be on a web server (`https://`).
    /// See [Data](data.md).
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train: Option<PathBuf>,
    /// The test split, in any form that `train` accepts and with the same classes. Default: a
    /// fraction of the training files.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    test: Option<PathBuf>,
    /// Fraction of the files of `train` to hold out as the test split. Files are chosen by name, so
    /// adding files does not reassign existing ones. Default: 0.1, without `test`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.001, max = 0.9))]
    test_share: Option<f64>,
    /// The validation split, in any form that `train` accepts. It is evaluated like the test split,
    /// and `checkpoints.keep_best` ranks by it, so that the test split does not influence model
    /// selection. Default: none.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    validation: Option<PathBuf>,
    /// Fraction of the files of `train` to hold out as the validation split, chosen as for
    /// `test_share`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.001, max = 0.9))]
    validation_share: Option<f64>,
    /// Side of the network's square input, in pixels. Default: 224.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_IMAGE_SIZE_PX))]
    image_size: Option<u32>,
    /// Test images are scaled to this shorter side, in pixels, and then centre-cropped; so are
    /// training images without `random_resized_crop`. Default: `image_size` / 0.875, which is 256
    /// for 224.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_RESIZE_PX))]
    resize: Option<u32>,
    /// For boxes, masks and other targets: keep the aspect ratio of each image, and pad it with
    /// black to the network's size. Otherwise it is stretched.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    letterbox: bool,
    /// How images are scaled.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    interpolation: Interpolation,
    /// How to handle a file that can't be decoded.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    on_broken: OnBroken,
    /// Fetch images from their bucket or server during training, instead of downloading them all
    /// first. This changes the order of the samples.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    stream: bool,
    /// With `stream`: the disk space for the job's images on each node, in MB. Results are
    /// unaffected. Default: 20,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1))]
    cache_mb: Option<u32>,
    /// With `stream`: the MB of samples that each data shard shuffles together. Default: 256, or
    /// less for a small dataset.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 100_000))]
    shuffle_mb: Option<u32>,
    /// With `stream`: start knowing only each shard's number of samples, and read its index and
    /// labels when they are needed. This changes the order of samples, and `test_share` and
    /// `validation_share` then hold out whole tar shards. `convoy new` sets it for datasets with
    /// millions of samples.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    lazy_index: bool,
    /// Subtracted from each channel after scaling to 0..1. With `format = "images"`, a single value
    /// converts images to grey. Default: the ImageNet mean for colour images, 0.5 for others.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = MAX_CHANNELS), inner(range(min = 0.0, max = 1.0)))]
    #[garde(inner(length(min = 1, max = MAX_CHANNELS), inner(range(min = 0.0, max = 1.0))))]
    mean: Option<Vec<f32>>,
    /// Divides each channel after subtracting `mean`. Default: the ImageNet values for colour
    /// images, 0.25 for others.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = MAX_CHANNELS), inner(range(min = 0.001, max = 10.0)))]
    #[garde(inner(length(min = 1, max = MAX_CHANNELS), inner(range(min = 0.001, max = 10.0))))]
    std: Option<Vec<f32>>,
    /// How labels are encoded.
    #[serde(default, skip_serializing_if = "is_default")]
    #[garde(dive)]
    labels: LabelsSpec,
    /// What the values in image files mean.
    #[serde(default, skip_serializing_if = "is_default")]
    #[garde(dive)]
    pixels: PixelsSpec,
    /// What the values in mask files mean.
    #[serde(default, skip_serializing_if = "is_default")]
    #[garde(dive)]
    masks: MasksSpec,
    /// Random augmentation of training images.
    #[serde(default, deserialize_with = "with_preset")]
    #[garde(dive)]
    augment: AugmentSpec,
}

/// The keys don't match the format. Users see this only for JSON; for TOML, the shape check reports
/// it with a source location.
#[derive(Debug, thiserror::Error)]
pub(super) enum DataKeyError {
    #[error("data.{key} is missing; format {:?} requires it", format.name())]
    Missing {
        key: &'static str,
        format: DataFormat,
    },
    #[error("data.{key} can't be used with format {:?}", format.name())]
    Misplaced {
        key: &'static str,
        format: DataFormat,
    },
}

impl DataTable {
    /// Each format-specific key, and whether it is set.
    fn specific_keys(&self) -> [(&'static str, bool); 26] {
        [
            ("root", self.root.is_some()),
            ("layout", self.layout.is_some()),
            ("validation_images", self.validation_images.is_some()),
            ("validation_labels", self.validation_labels.is_some()),
            ("labels", !is_default(&self.labels)),
            ("pixels", !is_default(&self.pixels)),
            ("masks", !is_default(&self.masks)),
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
            ("letterbox", self.letterbox),
            ("interpolation", !is_default(&self.interpolation)),
            ("on_broken", !is_default(&self.on_broken)),
            ("stream", self.stream),
            ("cache_mb", self.cache_mb.is_some()),
            ("shuffle_mb", self.shuffle_mb.is_some()),
            ("lazy_index", self.lazy_index),
        ]
    }

    fn check_keys(&self) -> Result<(), DataKeyError> {
        let format = self.format;
        for (key, is_set) in self.specific_keys() {
            if is_set && !format.specific_keys().any(|allowed| allowed == key) {
                return Err(DataKeyError::Misplaced { key, format });
            }
            if !is_set && format.required_keys().contains(&key) {
                return Err(DataKeyError::Missing { key, format });
            }
        }
        Ok(())
    }
}

impl TryFrom<DataTable> for DataSpec {
    type Error = DataKeyError;

    fn try_from(table: DataTable) -> Result<Self, DataKeyError> {
        table.check_keys()?;
        // `check_keys` has ensured that the required keys are set, so the default is never used.
        let required = Option::unwrap_or_default;
        let folders = |images, labels| SplitFolders { images, labels };
        let files = match table.format {
            DataFormat::Idx => DataFiles::Idx(IdxPaths {
                train_images: required(table.train_images),
                train_labels: required(table.train_labels),
                test_images: required(table.test_images),
                test_labels: required(table.test_labels),
            }),
            DataFormat::Cifar10 => DataFiles::Cifar10 {
                folder: required(table.folder),
            },
            DataFormat::Cifar100 => DataFiles::Cifar100 {
                folder: required(table.folder),
            },
            DataFormat::Images => DataFiles::Images(ImagesSpec {
                train: required(table.train),
                test: table.test,
                test_share: table.test_share,
                validation: table.validation,
                validation_share: table.validation_share,
                image_size: table.image_size,
                resize: table.resize,
                letterbox: table.letterbox,
                interpolation: table.interpolation,
                on_broken: table.on_broken,
                stream: table.stream,
                lazy_index: table.lazy_index,
                stream_sizes: StreamSpec {
                    cache_mb: table.cache_mb,
                    shuffle_mb: table.shuffle_mb,
                },
                root: table.root,
                layout: table.layout,
                folders: Box::new([
                    folders(table.train_images, table.train_labels),
                    folders(table.test_images, table.test_labels),
                    folders(table.validation_images, table.validation_labels),
                ]),
                labels: table.labels.into(),
                pixels: table.pixels.into(),
                masks: table.masks.into(),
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
        let non_empty = |values: Vec<f32>| Some(values).filter(|values| !values.is_empty());
        // `common` has the default format, `Idx`, which the other arms override.
        let common = Self {
            mean: non_empty(spec.mean),
            std: non_empty(spec.std),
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
            DataFiles::Images(images) => common.with_images(images),
        }
    }
}

impl DataTable {
    fn with_images(self, images: ImagesSpec) -> Self {
        let [train, test, validation] = *images.folders;
        Self {
            format: DataFormat::Images,
            root: images.root,
            layout: images.layout,
            train: Some(images.train),
            train_images: train.images,
            train_labels: train.labels,
            test: images.test,
            test_images: test.images,
            test_labels: test.labels,
            test_share: images.test_share,
            validation: images.validation,
            validation_images: validation.images,
            validation_labels: validation.labels,
            validation_share: images.validation_share,
            image_size: images.image_size,
            resize: images.resize,
            letterbox: images.letterbox,
            interpolation: images.interpolation,
            on_broken: images.on_broken,
            stream: images.stream,
            lazy_index: images.lazy_index,
            cache_mb: images.stream_sizes.cache_mb,
            shuffle_mb: images.stream_sizes.shuffle_mb,
            labels: *images.labels,
            pixels: *images.pixels,
            masks: *images.masks,
            ..self
        }
    }
}

impl Validate for DataSpec {
    type Context = ();

    /// Validates the table form, so that errors name the keys that the user wrote.
    fn validate_into(
        &self,
        context: &(),
        parent: &mut dyn FnMut() -> garde::Path,
        report: &mut Report,
    ) {
        DataTable::from(self.clone()).validate_into(context, parent, report);
    }
}
