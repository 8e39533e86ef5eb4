//! `[data]` as it is written: a flat table, whose keys depend on `format`.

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
    MAX_RESIZE_PX, MasksSpec, OnBroken, PixelsSpec, SplitFolders, is_usual,
};

/// `[data]` as it is written.
#[derive(Default, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
#[schemars(transform = keys_by_format)]
pub(super) struct DataTable {
    /// Format of the files; the keys that name them depend on it.
    #[garde(skip)]
    format: DataFormat,
    /// The folder, zip or tar archive, or bucket that the other paths of `[data]` start from.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    root: Option<PathBuf>,
    /// How images and labels are laid out; `convoy new` recognises it. Default: what the path of each split is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "DataLayout")]
    #[garde(skip)]
    layout: Option<DataLayout>,
    /// Folder that the dataset's archive unpacks to.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    folder: Option<PathBuf>,
    /// The IDX file of the training images; a `.gz` file is decompressed once, beside itself. With `format = "images"`, the folder of the
    /// images that `train` names. Default there: beside it.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train_images: Option<PathBuf>,
    /// The IDX file of the training labels. With `format = "images"`, the folder of their masks or label files.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train_labels: Option<PathBuf>,
    /// The same as `train_images`, of the test split.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    test_images: Option<PathBuf>,
    /// The same as `train_labels`, of the test split.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    test_labels: Option<PathBuf>,
    /// The same as `train_images`, of the validation split.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    validation_images: Option<PathBuf>,
    /// The same as `train_labels`, of the validation split.
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    validation_labels: Option<PathBuf>,
    /// The training split: a folder, a table, a list of images, an annotation file, or archives (`train-{0000..0127}.tar`, `train-*.tar`). It may
    /// lie in a bucket (`s3://`, `gs://`), and tables and archives on a web server (`https://`). See [Data](data.md).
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
    /// For boxes, masks and other targets: keep the aspect ratio of each image, and pad it with black to the network's size. Otherwise it is stretched.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    letterbox: bool,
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
    /// for colour images, 0.5 for others.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = MAX_CHANNELS), inner(range(min = 0.0, max = 1.0)))]
    #[garde(inner(length(min = 1, max = MAX_CHANNELS), inner(range(min = 0.0, max = 1.0))))]
    mean: Option<Vec<f32>>,
    /// Divides each channel afterwards. Default: that of ImageNet for colour images, 0.25 for others.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = MAX_CHANNELS), inner(range(min = 0.001, max = 10.0)))]
    #[garde(inner(length(min = 1, max = MAX_CHANNELS), inner(range(min = 0.001, max = 10.0))))]
    std: Option<Vec<f32>>,
    /// How labels are written.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[garde(dive)]
    labels: LabelsSpec,
    /// What the values in image files mean.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[garde(dive)]
    pixels: PixelsSpec,
    /// What the values in mask files mean.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[garde(dive)]
    masks: MasksSpec,
    /// Random changes to training images.
    #[serde(default, deserialize_with = "with_preset")]
    #[garde(dive)]
    augment: AugmentSpec,
}

/// Why a table of right types means no dataset. Users see it for JSON only; for TOML the shape check says it with a place.
#[derive(Debug, thiserror::Error)]
pub(super) enum WrongKeys {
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
    fn own_keys(&self) -> [(&'static str, bool); 22] {
        [
            ("root", self.root.is_some()),
            ("layout", self.layout.is_some()),
            ("validation_images", self.validation_images.is_some()),
            ("validation_labels", self.validation_labels.is_some()),
            ("labels", !is_usual(&self.labels)),
            ("pixels", !is_usual(&self.pixels)),
            ("masks", !is_usual(&self.masks)),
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
        let folders = |images, labels| SplitFolders { images, labels };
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
                letterbox: table.letterbox,
                interpolation: table.interpolation,
                on_broken: table.on_broken,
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
            labels: *images.labels,
            pixels: *images.pixels,
            masks: *images.masks,
            ..self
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
