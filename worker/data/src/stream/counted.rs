//! Describes a *counted* shard: a streamed tar file for which the job knows the number of images,
//! but not their offsets or labels.
//!
//! Such a shard is normally downloaded as one block (the unit of caching). If it has an index file,
//! it can be divided into several blocks, called *parts*.

use std::ops::Range;
use std::path::Path;

use convoy_common::limits::MAX_CLASSES;
use convoy_common::partition::part;
use serde::{Deserialize, Serialize};

use super::block::{Address, Block, Encoding, MAX_BLOCK_BYTES};
use super::blocks::SampleRun;

/// The smallest size of a sample in a tar file: a 512-byte header and 512 bytes of content, for
/// both the image and its label.
const MIN_SAMPLE_BYTES: u64 = 4 * 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CountedShard {
    /// The shard's size, possibly rounded up.
    pub(crate) bytes: u64,
    pub(crate) images: usize,
    /// Labels are expected to be numbers below this.
    pub(crate) classes: u32,
    /// If set, the shard has an index file, and is fetched in this many blocks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parts: Option<u32>,
}

/// One of the blocks of a counted shard, which all have nearly the same number of images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct TarPart {
    pub(super) shard_images: usize,
    pub(super) parts: u32,
    pub(super) number: u32,
}

impl TarPart {
    /// Checks the fields, because the cache receives parts from workers, which may run user code.
    pub(super) fn is_valid(self) -> bool {
        self.number < self.parts && self.parts as usize <= self.shard_images
    }

    /// The numbers of its images within the shard.
    pub(super) fn images(self) -> Range<usize> {
        let images = self.share_of(self.shard_images as u64);
        images.start as usize..images.end as usize
    }

    /// This part's range when `0..total` is divided evenly among all parts.
    pub(super) fn share_of(self, total: u64) -> Range<u64> {
        part(total, self.parts.into(), self.number.into())
    }
}

impl CountedShard {
    /// Rounds the size up by less than 2%. Similar shards then share one stored index, which saves
    /// most of the time to pin them and to copy them to each node.
    pub(super) fn with_rounded_size(self) -> Self {
        const SIGNIFICANT_BITS: u32 = 6;
        let unit = 1 << self.bytes.max(1).ilog2().saturating_sub(SIGNIFICANT_BITS);
        Self {
            bytes: self.bytes.div_ceil(unit).saturating_mul(unit),
            ..self
        }
    }

    /// Divides the shard into blocks of about `block_bytes`.
    pub(super) fn divided(self, block_bytes: u64) -> Self {
        let parts = self.bytes.div_ceil(block_bytes).min(self.images as u64);
        Self {
            parts: u32::try_from(parts).ok().filter(|parts| *parts > 1),
            ..self
        }
    }

    pub(super) fn is_consistent(self) -> bool {
        self.parts.is_none_or(|_| self.part(0).is_valid())
            && self.block_bytes() <= MAX_BLOCK_BYTES
            && self.images as u64 <= self.bytes / MIN_SAMPLE_BYTES
            && (1..=MAX_CLASSES).contains(&self.classes)
    }

    pub(crate) fn block_count(self) -> u32 {
        self.parts.unwrap_or(1)
    }

    pub(super) fn block_bytes(self) -> u64 {
        self.bytes / u64::from(self.block_count())
    }

    /// Describes the samples in block `number` of the shard.
    pub(crate) fn run<O>(self, object: O, number: u32) -> SampleRun<O> {
        let part = self.part(number);
        let images = part.images().len();
        let encoding = match self.parts {
            Some(_) => Encoding::TarPart(part),
            None => Encoding::Tar { images },
        };
        SampleRun {
            object,
            bytes: part.share_of(self.bytes),
            encoding,
            samples: images as u64,
        }
    }

    /// Locates the `image`-th image of the shard at `path`.
    pub(crate) fn address(self, path: &Path, image: usize) -> Address {
        // Find the part that contains the image, by inverting `TarPart::images`.
        let scaled = (image as u128 + 1) * u128::from(self.block_count());
        let number = ((scaled - 1) / self.images as u128) as u32;
        let run = self.run(path, number);
        let block = Block {
            object: path.into(),
            bytes: run.bytes,
            encoding: run.encoding,
        };
        Address::item(&block, image - self.part(number).images().start)
    }

    pub(super) fn part(self, number: u32) -> TarPart {
        TarPart {
            shard_images: self.images,
            parts: self.block_count(),
            number,
        }
    }
}
