//! Defines *blocks*, the units in which streamed data is downloaded and cached, and the addresses
//! of images within them.
//!
//! A block is a byte range of an *object*, which is a file in a bucket or on a web server. An
//! object is either a *shard* (a tar or Parquet file with many samples) or a single *loose* image.

use std::io::{self, Cursor, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

use convoy_common::units::size;
use serde::{Deserialize, Serialize};

use super::counted::TarPart;
use super::shard_index::check_count;
use crate::files::Files;
use crate::images::ImagesError;
use crate::images::error::unusable;
use crate::images::layouts::{parquet, webdataset};

/// Limits the size of a block, which is held in memory both as downloaded and as decoded.
pub(crate) const MAX_BLOCK_BYTES: u64 = 2_000_000_000;

/// Workers don't know the sizes of loose images, so they assume the size of a typical photograph.
const NOMINAL_IMAGE_BYTES: u64 = 100_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Block {
    /// The object's name in the job's list of data files.
    pub(crate) object: PathBuf,
    /// The byte range within the object. It is only an estimate for [`Encoding::Loose`] and
    /// [`Encoding::TarPart`].
    pub(crate) bytes: Range<u64>,
    pub(crate) encoding: Encoding,
}

/// How a block is divided into *items*, which are the images and labels that a reader can request
/// by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Encoding {
    /// The whole object is the only item.
    Loose,
    /// A raw byte range of a tar shard. It has no items, because the shard's index gives the
    /// offsets.
    Plain,
    /// A whole tar shard. The items are its images, and then their labels.
    Tar { images: usize },
    /// Consecutive samples of a tar shard. The items are their images, and then their labels.
    TarPart(TarPart),
    /// One image column of a row group, with an item for each row.
    Parquet(parquet::ChunkFormat),
    /// Like `Parquet`, followed by an item for each row's label.
    RowGroup {
        images: parquet::ChunkFormat,
        labels: parquet::LabelChunk,
    },
}

/// The location of one image or label: a block, and a part of that block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Address {
    pub(crate) block: Block,
    pub(crate) part: Part,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Part {
    Item(usize),
    /// An image in a tar shard. `span` extends to the start of the next image, so `crc` also covers
    /// the label files in between.
    Span {
        span: Range<u64>,
        image_bytes: u64,
        crc: Option<u32>,
    },
}

/// A block as it is cached.
#[derive(Default)]
pub(crate) struct DecodedBlock {
    pub(crate) bytes: Vec<u8>,
    /// The label text, which follows `bytes` in the cached file. It is kept separate because
    /// appending it to `bytes` could copy a whole shard.
    pub(super) labels: Vec<u8>,
    /// The byte range of each item in the cached file.
    pub(crate) items: Vec<Range<u64>>,
}

impl Address {
    pub(crate) fn item(block: &Block, index: usize) -> Self {
        Self {
            block: block.clone(),
            part: Part::Item(index),
        }
    }

    /// See [`Part::Span`].
    pub(crate) fn span(shard: &Path, span: Range<u64>, image_bytes: u64, crc: Option<u32>) -> Self {
        Self {
            block: Block {
                object: shard.into(),
                bytes: span.clone(),
                encoding: Encoding::Plain,
            },
            part: Part::Span {
                span,
                image_bytes,
                crc,
            },
        }
    }

    pub(super) fn loose(path: &Path) -> Self {
        let block = Block {
            object: path.into(),
            bytes: 0..NOMINAL_IMAGE_BYTES,
            encoding: Encoding::Loose,
        };
        Self {
            block,
            part: Part::Item(0),
        }
    }
}

impl Encoding {
    /// The number of the item that holds the first image's label, if the block contains labels.
    pub(super) fn first_label_item(self) -> Option<usize> {
        match self {
            Self::Tar { images } => Some(images),
            Self::TarPart(part) => Some(part.images().len()),
            Self::RowGroup { images, .. } => Some(images.rows),
            Self::Loose | Self::Plain | Self::Parquet(_) => None,
        }
    }
}

impl DecodedBlock {
    /// A block with a single item.
    pub(super) fn whole(bytes: Vec<u8>) -> Self {
        let whole = 0..bytes.len() as u64;
        Self {
            bytes,
            labels: Vec::new(),
            items: vec![whole],
        }
    }

    /// See [`Encoding::Tar`].
    pub(super) fn from_shard(
        path: &Path,
        bytes: Vec<u8>,
        expected_images: usize,
    ) -> Result<Self, ImagesError> {
        let tar = webdataset::index(&Files::default(), Cursor::new(&bytes), path)?;
        check_count(path, tar.images.len(), expected_images)?;
        Ok(Self::from_tar(bytes, &tar))
    }

    pub(super) fn from_tar(bytes: Vec<u8>, tar: &webdataset::TarIndex) -> Self {
        let mut block = Self {
            bytes,
            labels: Vec::new(),
            items: Vec::with_capacity(2 * tar.images.len()),
        };
        for image in &tar.images {
            block.items.push(image.offset..image.offset + image.bytes);
        }
        for image in &tar.images {
            block.push_label(image.label.as_deref());
        }
        block
    }

    /// Adds a label as the next item. Call this only after all images have been added.
    pub(crate) fn push_label(&mut self, label: Option<&str>) {
        let label = label.unwrap_or_default();
        let start = (self.bytes.len() + self.labels.len()) as u64;
        self.items.push(start..start + label.len() as u64);
        self.labels.extend_from_slice(label.as_bytes());
    }

    pub(crate) fn push(&mut self, item: &[u8]) {
        let start = self.bytes.len() as u64;
        self.bytes.extend(item);
        self.items.push(start..self.bytes.len() as u64);
    }
}

pub(crate) fn check_block_size(object: &Path, bytes: u64) -> Result<(), ImagesError> {
    if bytes <= MAX_BLOCK_BYTES {
        return Ok(());
    }
    let reason = format!(
        "streaming this file requires reading {} at once, but the limit is {}; rewrite the data \
         with smaller row groups or files",
        size(bytes),
        size(MAX_BLOCK_BYTES)
    );
    Err(unusable(object, reason))
}

pub(crate) fn length(bytes: &Range<u64>) -> u64 {
    bytes.end.saturating_sub(bytes.start)
}

/// Computes the CRC-32 of a span, as recorded in index files.
pub(super) fn checksum(mut span: impl Read) -> io::Result<u32> {
    let mut writer = flate2::CrcWriter::new(io::sink());
    io::copy(&mut span, &mut writer)?;
    Ok(writer.crc().sum())
}
