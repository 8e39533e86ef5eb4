//! Images that are files of their own: where they lie, and what of them a network sees.

use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::layout::{DataLayout, LabelsSpec};
use super::pixels::{MasksSpec, PixelsSpec};

/// Longest side of what a network gets, in pixels.
pub const MAX_IMAGE_SIZE_PX: u32 = 4_096;
/// Longest shorter side to which images are scaled, in pixels.
pub const MAX_RESIZE_PX: u32 = 8_192;
/// Of the training files, where no test split is named.
const TEST_SHARE: f64 = 0.1;
/// The side that ImageNet's networks are trained with.
const IMAGE_SIZE_PX: u32 = 224;
/// How much of the shorter side the centre crop leaves: 224 of 256, as usual.
const CROP_SHARE: f64 = 0.875;

/// Whether images lie in a bucket (`s3://`, `gs://`) or on a web server, not at a path.
#[must_use]
pub fn is_remote(path: &Path) -> bool {
    const SCHEMES: [&str; 4] = ["s3://", "gs://", "https://", "http://"];
    let text = path.to_string_lossy();
    SCHEMES.iter().any(|scheme| text.starts_with(scheme))
}

/// The keys of `[data]` that go with `format = "images"`.
#[derive(Clone, Debug, PartialEq)]
pub struct ImagesSpec {
    /// The folder, archive or address that all other paths start from.
    pub root: Option<PathBuf>,
    /// Without one, each split's path says how it is read.
    pub layout: Option<DataLayout>,
    /// A folder of images, or a file that lists them.
    pub train: PathBuf,
    /// The same for the test split.
    pub test: Option<PathBuf>,
    /// Share of the training files that is the test split.
    pub test_share: Option<f64>,
    /// The same for the validation split.
    pub validation: Option<PathBuf>,
    /// Share of the training files that is the validation split.
    pub validation_share: Option<f64>,
    /// See [`ImagesSpec::image_size`].
    pub image_size: Option<u32>,
    /// See [`ImagesSpec::resize`].
    pub resize: Option<u32>,
    /// Whether whole images are padded to the network's size, instead of stretched.
    pub letterbox: bool,
    /// How images are scaled.
    pub interpolation: Interpolation,
    /// What is done about a file that can't be decoded.
    pub on_broken: OnBroken,
    /// Of the training, test and validation split.
    pub folders: Box<[SplitFolders; 3]>,
    /// How labels are written.
    pub labels: Box<LabelsSpec>,
    /// What the values in image files mean.
    pub pixels: Box<PixelsSpec>,
    /// What the values in mask files mean.
    pub masks: Box<MasksSpec>,
}

/// Where the files of a split lie, if its own path does not say it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitFolders {
    /// The images that its table, list or annotation file names.
    pub images: Option<PathBuf>,
    /// The masks or label files of its images.
    pub labels: Option<PathBuf>,
}

/// How images are scaled: both as Pillow does it, with antialiasing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Interpolation {
    /// torchvision's default.
    #[default]
    Bilinear,
    /// What most weights of timm were trained with.
    Bicubic,
}

/// What is done about a file that can't be decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnBroken {
    /// The job fails and names it.
    #[default]
    Fail,
    /// A black image without a label takes its place, which nothing is learned from, and the worker's log names it. It counts as a
    /// sample, and as a wrong answer in evaluations.
    Skip,
}

/// Where a split comes from that is not trained on.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum HeldOut<'a> {
    /// Files of its own.
    Files(&'a PathBuf),
    /// This share of the training files.
    Share(f64),
}

impl ImagesSpec {
    /// Everything by default but the files.
    #[must_use]
    pub fn new(train: PathBuf, test: Option<PathBuf>) -> Self {
        Self {
            root: None,
            layout: None,
            train,
            test,
            test_share: None,
            validation: None,
            validation_share: None,
            image_size: None,
            resize: None,
            letterbox: false,
            interpolation: Interpolation::default(),
            on_broken: OnBroken::default(),
            folders: Box::default(),
            labels: Box::default(),
            pixels: Box::default(),
            masks: Box::default(),
        }
    }

    /// All paths but the root, which they start from if there is one. The splits come first.
    pub fn members_mut(&mut self) -> Vec<&mut PathBuf> {
        let splits = self.test.iter_mut().chain(&mut self.validation);
        let folders = self.folders.iter_mut();
        let folders = folders.flat_map(|split| split.images.iter_mut().chain(&mut split.labels));
        let others = splits.chain(folders).chain(&mut self.labels.class_names);
        [&mut self.train].into_iter().chain(others).collect()
    }

    /// The root, or else all other paths and addresses.
    pub fn locations_mut(&mut self) -> Vec<&mut PathBuf> {
        match self.root.is_some() {
            true => self.root.iter_mut().collect(),
            false => self.members_mut(),
        }
    }

    /// Where the test split comes from.
    #[must_use]
    pub fn test_split(&self) -> HeldOut<'_> {
        match &self.test {
            Some(path) => HeldOut::Files(path),
            None => HeldOut::Share(self.test_share.unwrap_or(TEST_SHARE)),
        }
    }

    /// Where the validation split comes from, if there is one.
    #[must_use]
    pub fn validation_split(&self) -> Option<HeldOut<'_>> {
        match &self.validation {
            Some(path) => Some(HeldOut::Files(path)),
            None => self.validation_share.map(HeldOut::Share),
        }
    }

    /// Side of the squares that the network gets, in pixels.
    #[must_use]
    pub fn image_size(&self) -> u32 {
        self.image_size.unwrap_or(IMAGE_SIZE_PX)
    }

    /// Shorter side of a whole image from which the middle of [`image_size`](Self::image_size) is taken, in pixels.
    #[must_use]
    pub fn resize(&self) -> u32 {
        let usual = (f64::from(self.image_size()) / CROP_SHARE).round();
        // Sizes are limited to some thousand.
        self.resize.unwrap_or(usual as u32)
    }
}
