//! What can be wrong with data: which file, which numbers, what to do.

use std::io;
use std::path::PathBuf;

use convoy_common::redaction::redacted_path;

use crate::dataset::ImageShape;
use crate::images::{Defect, ImagesError};
use crate::problem::FileProblem;

/// Why a dataset can't be opened or a batch can't be prepared.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// A [`PathPolicy`](crate::PathPolicy) gave this reason against a file.
    #[error("{0}")]
    NotAllowed(String),
    /// Keys that place whole images, in a classifier's spec.
    #[error(
        "data.letterbox, data.augment.scale_jitter and data.augment.mosaic are for boxes, masks and other targets, and this network is a classifier: leave them out, and use data.augment.random_resized_crop"
    )]
    NotForClassifiers,
    /// Balanced sampling would never take them.
    #[error(
        "training.balance_classes = \"sampling\" needs a class for every sample, and {unlabelled} have none: label them, or leave the key out"
    )]
    Unlabelled {
        /// How many.
        unlabelled: usize,
    },
    /// Skipping would leave nothing of a split.
    #[error(
        "data.on_broken = \"skip\" leaves nothing of the {split} split: {tried} of its {samples} samples were tried, and all are broken. \
         One is {path:?}: {defect}. Repair the files; `convoy validate` names them all"
    )]
    #[expect(missing_docs, reason = "the message says what they are")]
    AllSkipped {
        split: &'static str,
        tried: usize,
        samples: usize,
        path: PathBuf,
        defect: Box<Defect>,
    },
    /// One file is wrong by itself.
    #[error(
        "{key} = {path:?}: {problem}",
        path = redacted_path(.path)
    )]
    File {
        /// Where the job spec names it.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        problem: FileProblem,
    },
    /// One file of a folder is wrong by itself.
    #[error(
        "{path:?}, of data.folder: {problem}",
        path = redacted_path(.path)
    )]
    FileOfFolder {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        problem: FileProblem,
    },
    /// There is no folder.
    #[error(
        "data.folder = {path:?}: there is no such folder; it must be the one that {archive} unpacks to, {unpacked}",
        path = redacted_path(.path)
    )]
    NoFolder {
        /// As the job spec names it.
        path: PathBuf,
        /// Name of the dataset's archive.
        archive: &'static str,
        /// Name of the folder in it.
        unpacked: &'static str,
    },
    /// Two files that belong together don't.
    #[error(
        "{images_path:?} holds {images} images but {labels_path:?} holds {labels} labels: they do not belong together; \
         check the paths under [data]"
    )]
    CountsDiffer {
        /// File of the images.
        images_path: PathBuf,
        /// How many.
        images: u64,
        /// File of the labels.
        labels_path: PathBuf,
        /// How many.
        labels: u64,
    },
    /// Something is wrong with images that are files of their own.
    #[error(transparent)]
    Images(#[from] ImagesError),
    /// The two splits have images of different shapes.
    #[error(
        "training images {train_path:?} are {train}, test images {test_path:?} are {test}: one model can't take both; \
         check the paths under [data]"
    )]
    SplitShapesDiffer {
        /// File of the training images.
        train_path: PathBuf,
        /// Their shape.
        train: ImageShape,
        /// File of the test images.
        test_path: PathBuf,
        /// Their shape.
        test: ImageShape,
    },
    /// `mean` or `std` has another number of values than the images have channels.
    #[error(
        "{key} has {values} values, but the images have {channels} channels: give one value per channel"
    )]
    ChannelsDiffer {
        /// `data.mean` or `data.std`.
        key: &'static str,
        /// How many values it has.
        values: usize,
        /// Channels of the images.
        channels: usize,
    },
    /// `mean` or `std` can't be computed with.
    #[error(
        "{key}[{channel}] = {value} can't be used: means must be finite, standard deviations finite and above 0"
    )]
    BadNormalisation {
        /// `data.mean` or `data.std`.
        key: &'static str,
        /// Which channel, from 0.
        channel: usize,
        /// Its value.
        value: f32,
    },
    /// A crop could miss the image altogether.
    #[error(
        "data.augment.crop_padding = {padding} is not smaller than the sides of the images ({shape}): \
         a crop could hold nothing of the image; lower it"
    )]
    CropMissesImage {
        /// Pixels of padding on each side.
        padding: u32,
        /// Shape of the images.
        shape: ImageShape,
    },
    /// The transform was made for images of another shape.
    #[error(
        "the transform is made for images of {transform}, the dataset holds images of {dataset}"
    )]
    TransformShapeDiffers {
        /// What the transform takes.
        transform: ImageShape,
        /// What the dataset has.
        dataset: ImageShape,
    },
    /// There is no such sample.
    #[error("sample {index} was asked for, but there are only {samples}")]
    NoSuchSample {
        /// The one asked for, from 0.
        index: usize,
        /// How many there are.
        samples: usize,
    },
    /// A request goes beyond the dataset.
    #[error("positions {start}..{end} were asked for, but the dataset has only {samples} samples")]
    NoSuchPositions {
        /// First position.
        start: u64,
        /// One past the last position.
        end: u64,
        /// How many samples there are.
        samples: u64,
    },
    /// The operating system gave no thread.
    #[error("cannot start data thread {index} of {threads}: {source}")]
    NoThread {
        /// Which, from 0.
        index: usize,
        /// How many were wanted.
        threads: usize,
        /// Why.
        source: io::Error,
    },
    /// Our own mistake, kept from becoming a hang.
    #[error(
        "a data thread panicked while {doing}: {message}; this is a bug in Convoy, please report it"
    )]
    Panicked {
        /// What it was doing.
        doing: String,
        /// What the panic said.
        message: String,
    },
    /// The pipeline was dropped while this batch was prepared; nobody is left to see it.
    #[error("the pipeline was stopped")]
    Stopped,
}
