//! What a split of a dataset looks like to the rest, whatever its format.

use std::borrow::Cow;
use std::fmt;
use std::path::{Path, PathBuf};

use crate::draws::Draws;
use crate::error::DataError;

/// Shape of the images of a dataset, all alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageShape {
    /// Colour planes.
    pub channels: usize,
    /// Rows.
    pub height: usize,
    /// Columns.
    pub width: usize,
}

impl ImageShape {
    /// Values of one image: channels times height times width.
    #[must_use]
    pub fn values(&self) -> usize {
        self.channels * self.height * self.width
    }
}

impl fmt::Display for ImageShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} x {} x {}", self.channels, self.height, self.width)
    }
}

/// The values of an image: channel by channel, row by row, as many as [`ImageShape::values`] says.
#[derive(Clone, Debug, PartialEq)]
pub enum Pixels<'a> {
    /// 0 is black and 255 white.
    Bytes(Cow<'a, [u8]>),
    /// 0 is black and 1 white; values may lie beyond both.
    Floats(Vec<f32>),
}

impl Pixels<'_> {
    /// Number of values.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Floats(floats) => floats.len(),
        }
    }

    /// Whether there are no values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The values in 8 bits; floats are rounded and clipped.
    #[must_use]
    pub fn to_bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Bytes(bytes) => Cow::Borrowed(bytes),
            Self::Floats(floats) => floats
                .iter()
                .map(|one| (255.0 * one).round() as u8)
                .collect(),
        }
    }
}

impl From<Vec<u8>> for Pixels<'_> {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Bytes(bytes.into())
    }
}

impl<'a> From<&'a [u8]> for Pixels<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::Bytes(bytes.into())
    }
}

/// One sample, its pixels as they are stored or nearly so.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample<'a> {
    /// Its image.
    pub pixels: Pixels<'a>,
    /// Class, below [`Dataset::classes`]; none for a sample that can't be read, from which nothing is learned.
    pub label: Option<u32>,
    /// The values of each of [`Task::fields`](convoy_common::task::Task::fields), where the network declares any.
    pub fields: Vec<Vec<f32>>,
    /// What was wrong with it.
    pub flaws: Flaws,
}

/// What reading a sample had to make up for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flaws {
    /// It can't be read, and a blank sample stands in for it (`data.on_broken = "skip"`).
    pub is_skipped: bool,
    /// Its boxes that reach beyond its image.
    pub clipped_boxes: u32,
}

/// A split of a dataset: a fixed number of samples with random access from any thread.
pub trait Dataset: Send + Sync {
    /// Number of samples, at least 1.
    fn len(&self) -> usize;

    /// Whether there are no samples; an opened dataset always has some.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Shape of every image.
    fn shape(&self) -> ImageShape;

    /// Whether samples may have [`Pixels::Floats`].
    fn has_floats(&self) -> bool {
        false
    }

    /// Number of classes; every label is below it.
    fn classes(&self) -> u32;

    /// Names of the classes in the order of their labels; none where the data name none.
    fn class_names(&self) -> &[String] {
        &[]
    }

    /// What its user should know about it, a sentence each.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Sample `index`, `0 <= index < len()`. To be trained on, it may be changed at random by `draws`; else it is always the same.
    ///
    /// # Errors
    /// If there is no such sample or it can't be read.
    fn get(&self, index: usize, draws: Option<Draws>) -> Result<Sample<'_>, DataError>;

    /// The class of sample `index`, as far as it is known without its pixels.
    ///
    /// # Errors
    /// As [`Dataset::get`].
    fn label(&self, index: usize) -> Result<Option<u32>, DataError> {
        Ok(self.get(index, None)?.label)
    }

    /// The image file of a sample, where it has one.
    fn path(&self, _index: usize) -> Option<PathBuf> {
        None
    }

    /// Whether a sample's file ends early, so that [`Dataset::get`] makes up a part of its image.
    /// It reads the whole file: it is for commands that check data.
    fn is_truncated(&self, _index: usize) -> bool {
        false
    }

    /// Visits the files that [`Dataset::get`] reads, beyond those that were opened with the split.
    fn each_file(&self, _visit: &mut dyn FnMut(&Path)) {}

    /// BLAKE3 over what identifies the split without reading every pixel: headers, lengths and labels.
    fn index_hash(&self) -> [u8; 32];
}
