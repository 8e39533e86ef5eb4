//! Settings of a dataset with `format = "images"`: where its splits are stored, and how images are
//! resized and cropped.

use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::layout::{DataLayout, LabelsSpec};
use super::pixels::{MasksSpec, PixelsSpec};

/// Maximum side of the network's input.
pub const MAX_IMAGE_SIZE_PX: u32 = 4_096;
/// Maximum shorter side that images are scaled to.
pub const MAX_RESIZE_PX: u32 = 8_192;
/// Fraction of the training files held out if no test split is given.
const DEFAULT_TEST_SHARE: f64 = 0.1;
/// The standard ImageNet input size.
const DEFAULT_IMAGE_SIZE_PX: u32 = 224;
/// Fraction of the shorter side that the centre crop covers: the usual 224 of 256.
const CROP_SHARE: f64 = 0.875;

/// Whether `path` is the URL of a bucket or web server rather than a local path.
#[must_use]
pub fn is_remote(path: &Path) -> bool {
    const SCHEMES: [&str; 5] = ["s3://", "gs://", "https://", "http://", "hf://datasets/"];
    let text = path.to_string_lossy();
    SCHEMES.iter().any(|scheme| text.starts_with(scheme))
}

/// The keys of `[data]` that go with `format = "images"`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ImagesSpec {
    /// The folder, archive or URL that all other paths are relative to.
    pub root: Option<PathBuf>,
    /// If `None`, inferred from each split's path.
    pub layout: Option<DataLayout>,
    /// A folder of images, or a file that lists them.
    pub train: PathBuf,
    /// Like `train`, for the test split.
    pub test: Option<PathBuf>,
    /// Share of the training files that is the test split.
    pub test_share: Option<f64>,
    /// Like `train`, for the validation split.
    pub validation: Option<PathBuf>,
    /// Share of the training files that is the validation split.
    pub validation_share: Option<f64>,
    /// See [`ImagesSpec::image_size`].
    pub image_size: Option<u32>,
    /// See [`ImagesSpec::resize`].
    pub resize: Option<u32>,
    /// Whether whole images are padded to the network's size, instead of stretched.
    pub letterbox: bool,
    pub interpolation: Interpolation,
    pub on_broken: OnBroken,
    /// Whether images are fetched during training. See [`ImagesSpec::streaming`].
    pub stream: bool,
    pub stream_sizes: StreamSpec,
    /// Whether a streamed dataset's shards are recorded only by their sample counts where possible,
    /// and indexed later.
    pub lazy_index: bool,
    /// For the training, test and validation splits, in that order.
    pub folders: Box<[SplitFolders; 3]>,
    /// How labels are encoded.
    pub labels: Box<LabelsSpec>,
    /// What the values in image files mean.
    pub pixels: Box<PixelsSpec>,
    /// What the values in mask files mean.
    pub masks: Box<MasksSpec>,
}

/// The keys `data.cache_mb` and `data.shuffle_mb`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamSpec {
    pub cache_mb: Option<u32>,
    pub shuffle_mb: Option<u32>,
}

impl StreamSpec {
    /// Enough for 32 data shards to each cache two shuffle windows of the default `shuffle_mb`.
    const DEFAULT_CACHE_MB: u32 = 20_000;

    #[must_use]
    pub fn cache_bytes(self) -> u64 {
        u64::from(self.cache_mb.unwrap_or(Self::DEFAULT_CACHE_MB)) * 1_000_000
    }
}

/// The folders of a split's files, if they don't follow from the split's path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitFolders {
    /// Folder of the images that the split's table, list or annotation file refers to.
    pub images: Option<PathBuf>,
    /// Folder of the masks or label files.
    pub labels: Option<PathBuf>,
}

/// How images are scaled. Both methods match Pillow, with antialiasing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Interpolation {
    /// torchvision's default.
    #[default]
    Bilinear,
    /// Used to train most timm weights.
    Bicubic,
}

/// How to handle a file that can't be decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnBroken {
    /// Fail the job and report the file.
    #[default]
    Fail,
    /// Log the file and substitute an unlabelled black image, from which nothing is learned. It
    /// counts as a sample, and as a wrong prediction in evaluations. A raw sample is dropped
    /// instead.
    Skip,
}

/// The source of a test or validation split.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum HeldOutSplit<'a> {
    /// Separate files at this path.
    Files(&'a PathBuf),
    /// This share of the training files.
    Share(f64),
}

impl ImagesSpec {
    /// Uses defaults for all other settings.
    #[must_use]
    pub fn new(train: PathBuf, test: Option<PathBuf>) -> Self {
        Self {
            train,
            test,
            ..Self::default()
        }
    }

    /// All paths other than `root`, which they are relative to if it is set. The splits come first.
    pub fn non_root_paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let splits = self.test.iter_mut().chain(&mut self.validation);
        let folders = self.folders.iter_mut();
        let folders = folders.flat_map(|split| split.images.iter_mut().chain(&mut split.labels));
        let others = splits.chain(folders).chain(&mut self.labels.class_names);
        [&mut self.train].into_iter().chain(others).collect()
    }

    /// `root` if it is set, otherwise all other paths and URLs.
    pub fn locations_mut(&mut self) -> Vec<&mut PathBuf> {
        match self.root.is_some() {
            true => self.root.iter_mut().collect(),
            false => self.non_root_paths_mut(),
        }
    }

    /// The streaming settings, or `None` if the images are not streamed.
    #[must_use]
    pub fn streaming(&self) -> Option<StreamSpec> {
        self.stream.then_some(self.stream_sizes)
    }

    /// Where the test split comes from.
    #[must_use]
    pub fn test_split(&self) -> HeldOutSplit<'_> {
        match &self.test {
            Some(path) => HeldOutSplit::Files(path),
            None => HeldOutSplit::Share(self.test_share.unwrap_or(DEFAULT_TEST_SHARE)),
        }
    }

    /// Where the validation split comes from, if there is one.
    #[must_use]
    pub fn validation_split(&self) -> Option<HeldOutSplit<'_>> {
        match &self.validation {
            Some(path) => Some(HeldOutSplit::Files(path)),
            None => self.validation_share.map(HeldOutSplit::Share),
        }
    }

    /// Side of the network's square input, in pixels.
    #[must_use]
    pub fn image_size(&self) -> u32 {
        self.image_size.unwrap_or(DEFAULT_IMAGE_SIZE_PX)
    }

    /// The shorter side, in pixels, that images are scaled to before the centre crop to
    /// [`image_size`](Self::image_size).
    #[must_use]
    pub fn resize(&self) -> u32 {
        let default_size = (f64::from(self.image_size()) / CROP_SHARE).round();
        // The cast is safe: sizes are limited to a few thousand.
        self.resize.unwrap_or(default_size as u32)
    }
}
