//! The data crate's error type. Messages name the file, the offending values and a fix.

use std::io;
use std::path::PathBuf;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::redaction::redacted_path;

use crate::dataset::ImageShape;
use crate::images::{Defect, ImagesError};
use crate::problem::FileProblem;

/// Why a dataset can't be opened or a batch can't be prepared.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// A [`PathPolicy`](crate::PathPolicy) denied access to a file, for this reason.
    #[error("{0}")]
    NotAllowed(String),
    /// A classifier's spec sets options that apply only to other tasks.
    #[error(
        "data.letterbox, data.augment.scale_jitter and data.augment.mosaic are for boxes, masks \
         and other targets, but this model is a classifier; remove these keys and use \
         data.augment.random_resized_crop"
    )]
    NotForClassifiers,
    /// Some samples have no label, so balanced sampling would never pick them.
    #[error(
        "training.balance_classes = \"sampling\" needs a class for every sample, but \
         {unlabelled} have none; label them, or remove training.balance_classes"
    )]
    Unlabelled { unlabelled: usize },
    /// Every sample that was tried in a split is broken.
    #[error(
        "data.on_broken = \"skip\" would skip the whole {split} split: {tried} of its {samples} \
         samples were tried, and all are broken. For example, {path:?}: {defect}. Repair the files; \
         `convoy validate` lists them all"
    )]
    AllSkipped {
        split: &'static str,
        tried: usize,
        samples: usize,
        path: PathBuf,
        defect: Box<Defect>,
    },
    /// A file named in the job spec is invalid.
    #[error(
        "{key} = {path:?}: {problem}",
        path = redacted_path(.path)
    )]
    File {
        /// The spec key that names the file.
        key: &'static str,
        path: PathBuf,
        #[source]
        problem: FileProblem,
    },
    /// A file in `data.folder` is invalid.
    #[error(
        "{path:?} (in data.folder): {problem}",
        path = redacted_path(.path)
    )]
    FileInFolder {
        path: PathBuf,
        #[source]
        problem: FileProblem,
    },
    /// `data.folder` does not exist.
    #[error(
        "data.folder = {path:?}: there is no such folder; extract {archive} and set data.folder \
         to the resulting folder {unpacked}",
        path = redacted_path(.path)
    )]
    NoFolder {
        /// The path from the job spec.
        path: PathBuf,
        /// Name of the dataset's archive.
        archive: &'static str,
        /// Name of the folder that the archive unpacks to.
        unpacked: &'static str,
    },
    /// An image file and its label file have different sample counts.
    #[error(
        "{images_path:?} holds {images} images but {labels_path:?} holds {labels} labels: the counts must match; \
         check the paths under [data]"
    )]
    CountsDiffer {
        images_path: PathBuf,
        images: u64,
        labels_path: PathBuf,
        labels: u64,
    },
    /// An error in a dataset of individual image files.
    #[error(transparent)]
    Images(#[from] ImagesError),
    /// The two splits have images of different shapes.
    #[error(
        "the training images in {train_path:?} are {train}, but the test images in {test_path:?} are {test}: the shapes must match; \
         check the paths under [data]"
    )]
    SplitShapesDiffer {
        train_path: PathBuf,
        train: ImageShape,
        test_path: PathBuf,
        test: ImageShape,
    },
    /// `mean` or `std` does not have one value per channel.
    #[error("{key} must have one value per image channel: expected {channels}, got {values}")]
    ChannelsDiffer {
        /// `data.mean` or `data.std`.
        key: &'static str,
        values: usize,
        /// Channels of the images.
        channels: usize,
    },
    /// `mean` or `std` has an invalid value.
    #[error(
        "{key}[{channel}] = {value} can't be used: means must be finite, and standard deviations \
         must be finite and above 0"
    )]
    BadNormalisation {
        /// `data.mean` or `data.std`.
        key: &'static str,
        /// Zero-based channel index.
        channel: usize,
        value: f32,
    },
    /// A crop could miss the image altogether.
    #[error(
        "data.augment.crop_padding = {padding} must be smaller than the height and width of the \
         images ({shape}), or a crop could miss the image entirely; lower it"
    )]
    CropMissesImage {
        /// Pixels of padding on each side.
        padding: u32,
        /// Shape of the images.
        shape: ImageShape,
    },
    /// The transform and the dataset have different image shapes.
    #[error(
        "image shape mismatch: preprocessing expects {transform}, but the dataset has {dataset}"
    )]
    TransformShapeDiffers {
        transform: ImageShape,
        dataset: ImageShape,
    },
    /// The sample index is out of range.
    #[error("sample index {index} is out of range for a dataset of size {samples}")]
    NoSuchSample { index: usize, samples: usize },
    /// A batch request is out of range.
    #[error("sample positions {start}..{end} are out of range for a dataset of size {samples}")]
    NoSuchPositions {
        /// First position.
        start: u64,
        /// One past the last position.
        end: u64,
        samples: u64,
    },
    /// A data thread could not be spawned.
    #[error("cannot start data loader thread {index} of {threads}: {source}")]
    NoThread {
        index: usize,
        threads: usize,
        source: io::Error,
    },
    /// A data thread panicked. Reported as an error so that the consumer does not hang.
    #[error(
        "{}",
        Diagnostic::bug(format!("a data loader thread panicked while {doing}: {message}"))
    )]
    Panicked {
        /// What the thread was doing.
        doing: String,
        message: String,
    },
    /// A [`WaitCheck`](crate::stream::WaitCheck) ended the wait for a batch.
    #[error("{0}")]
    Interrupted(String),
    /// The pipeline was dropped while the batch was being prepared. Never reaches a caller.
    #[error("the data loader was stopped")]
    Stopped,
}
