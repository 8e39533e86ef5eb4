//! The serialized form of the job spec's `[data]`: a flat table whose valid keys depend on
//! `format`.

mod conversion;

use std::path::PathBuf;

use garde::{Report, Validate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format::keys_by_format;
use super::{DataFormat, DataSpec};
use crate::document::file_path;
use crate::spec::augment::{AugmentSpec, with_preset};
use crate::spec::raw::{MAX_SOURCES, SourceTable};
use crate::spec::{
    DataLayout, Interpolation, LabelsSpec, MAX_CHANNELS, MAX_IMAGE_SIZE_PX, MAX_RESIZE_PX,
    MasksSpec, OnBroken, PixelsSpec, is_default,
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
    /// The IDX file of the training images; a `.gz` file is decompressed once, usually into the
    /// same folder. With `format = "images"`, the folder of the images that `train` lists, by
    /// default the folder that contains `train`.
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
    /// With `format = "raw"`, `::` separates several patterns. See [Data](data.md).
    #[schemars(length(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    train: Option<PathBuf>,
    /// Several datasets to mix, in place of `train`. Each `[[data.sources]]` has a `name`, a
    /// `train` and a `weight`. An epoch has as many samples as all of them together, in proportion
    /// to the weights.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = MAX_SOURCES), dive)]
    sources: Vec<SourceTable>,
    /// The test split, in any form that `train` accepts and with the same classes. Default: a
    /// fraction of the training files; with `format = "raw"`, none.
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
    /// Side of a classifier's square input, in pixels. Default: 224.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_IMAGE_SIZE_PX))]
    image_size: Option<u32>,
    /// A classifier's test images are scaled to this shorter side, in pixels, and then
    /// centre-cropped; so are training images without `random_resized_crop`. Default:
    /// `image_size` / 0.875, which is 256 for 224.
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
    /// For streamed data: its disk space on each node, in MB. Results are unaffected. Default:
    /// 20,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1))]
    cache_mb: Option<u32>,
    /// For streamed data: the MB of samples that each data shard shuffles together. Default: up to
    /// 256.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 100_000))]
    shuffle_mb: Option<u32>,
    /// For streamed data: if possible, start knowing only each shard's number of samples, and read
    /// its index and labels when they are needed. This changes the order of samples, and
    /// `test_share` and `validation_share` then hold out whole tar shards. `convoy new` sets it for
    /// suitable datasets with millions of samples.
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
