//! A block is a part of an object that is fetched and cached as a whole.

use std::io::{self, Cursor, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::files::Files;
use crate::images::ImagesError;
use crate::images::error::unusable;
use crate::images::layouts::{parquet, webdataset};

/// A block passes through memory, both as fetched and as decoded.
pub(crate) const MAX_BLOCK_BYTES: u64 = 2_000_000_000;

/// Workers don't know the sizes of loose images, and plan with that of a typical photograph.
const NOMINAL_IMAGE_BYTES: u64 = 100_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Block {
    /// The name in the pinned list.
    pub(crate) object: PathBuf,
    /// Only nominal for [`Encoding::Loose`].
    pub(crate) bytes: Range<u64>,
    pub(crate) encoding: Encoding,
}

/// How a block is divided into *items*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Encoding {
    /// The whole object is the only item.
    Loose,
    /// There are no items: an index has the offsets.
    Plain,
    /// A whole tar shard. The items are its images, and then their labels.
    Tar { images: usize },
    /// One image column of a row group, with an item for each row.
    Parquet(parquet::ChunkFormat),
}

/// Where the bytes of one file are.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Address {
    pub(crate) block: Block,
    pub(crate) part: Part,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Part {
    Item(usize),
    /// An image in a tar shard. Its `span` reaches to the next image, so `crc` covers labels too.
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

impl DecodedBlock {
    pub(crate) fn push(&mut self, item: &[u8]) {
        let start = self.bytes.len() as u64;
        self.bytes.extend(item);
        self.items.push(start..self.bytes.len() as u64);
    }
}

impl Block {
    pub(super) fn decode(&self, bytes: Vec<u8>) -> Result<DecodedBlock, ImagesError> {
        match self.encoding {
            Encoding::Loose | Encoding::Plain => {
                let whole = 0..bytes.len() as u64;
                Ok(DecodedBlock {
                    bytes,
                    items: vec![whole],
                })
            }
            Encoding::Tar { images } => decode_tar(&self.object, bytes, images),
            Encoding::Parquet(format) => format.decode(&self.object, bytes),
        }
    }
}

fn decode_tar(path: &Path, bytes: Vec<u8>, expected: usize) -> Result<DecodedBlock, ImagesError> {
    let images = webdataset::index(&Files::default(), Cursor::new(&bytes), path)?.images;
    if images.len() != expected {
        let (found, info) = (images.len(), super::INFO_FILE);
        let reason = format!(
            "it has {found} images, and {info} says {expected}; correct or delete that file, and start a new job"
        );
        return Err(unusable(path, reason));
    }
    let items = images
        .iter()
        .map(|image| image.offset..image.offset + image.bytes)
        .collect();
    let mut decoded = DecodedBlock { bytes, items };
    for image in images {
        decoded.push(image.label.unwrap_or_default().as_bytes());
    }
    Ok(decoded)
}

pub(super) fn length(bytes: &Range<u64>) -> u64 {
    bytes.end.saturating_sub(bytes.start)
}

/// The checksum of a span in an index file.
pub(super) fn checksum(mut span: impl Read) -> io::Result<u32> {
    let mut writer = flate2::CrcWriter::new(io::sink());
    io::copy(&mut span, &mut writer)?;
    Ok(writer.crc().sum())
}
