//! The data crate's error type. Messages name the file, the offending values and a fix.

use std::io;

use convoy_common::diagnostic::Diagnostic;

use crate::dataset::ImageShape;
use crate::images::ImagesError;
use crate::images::error::Reason;

/// Why a dataset can't be opened or a batch can't be prepared.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// An error that no caller tells apart from others.
    #[error("{0}")]
    Invalid(#[source] Reason),
    /// A [`PathPolicy`](crate::PathPolicy) denied access to a file, for this reason.
    #[error("{0}")]
    NotAllowed(String),
    /// An error in a dataset of individual image files.
    #[error(transparent)]
    Images(#[from] ImagesError),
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
    /// A [`WaitCheck`](crate::stream::WaitCheck) ended the wait for a batch.
    #[error("{0}")]
    Interrupted(String),
    /// The pipeline was dropped while the batch was being prepared. Never reaches a caller.
    #[error("the data loader was stopped")]
    Stopped,
}

impl From<Diagnostic> for DataError {
    fn from(diagnostic: Diagnostic) -> Self {
        Self::Invalid(diagnostic.into())
    }
}

impl DataError {
    /// A data thread's panic is reported as an error, so that the consumer does not hang.
    pub(crate) fn panicked(doing: &str, message: &str) -> Self {
        let problem = format!("a data loader thread panicked while {doing}: {message}");
        Diagnostic::bug(problem).into()
    }
}
