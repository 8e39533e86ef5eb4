//! Groups the consecutive samples of a streamed split into *blocks*, the units of download, and
//! sizes the split's shuffle *window*, the set of blocks whose samples are shuffled together.
//!
//! **Invariant:** the blocks and the window size depend only on the data and `data.shuffle_mb`.
//! They determine the sample order, so changing these rules changes the weights of running jobs.

use std::ops::Range;
use std::path::PathBuf;

use super::block::{Address, Encoding, length};
use super::cache::{MAX_COALESCED_BYTES, MAX_EXPECTED_BLOCKS};

/// A micro-batch is drawn from one window. With this many blocks per window, a micro-batch is well
/// mixed even if each block has a single class (Xu et al., "CorgiPile", SIGMOD 2022).
const BLOCKS_PER_WINDOW: u64 = 64;

/// Data that is already shuffled needs less mixing, so its window has fewer, larger blocks. This
/// saves requests.
const BLOCKS_PER_SHUFFLED_WINDOW: u64 = 8;

/// The target size of a block. Downloading this much takes about as long as a bucket's latency.
pub(crate) const MAX_MERGED_BYTES: u64 = 4_000_000;

/// By default, a small dataset is divided into at least this many blocks, so that the windows of 8
/// data shards (the parts of a batch) together cover a sixteenth of the dataset.
const MIN_DEFAULT_BLOCKS: u64 = 8 * 16 * BLOCKS_PER_WINDOW;

/// The blocks of one split.
#[derive(Debug)]
pub struct Blocks {
    /// The first sample of each block, and then the number of samples.
    starts: Vec<u64>,
    /// Each block's range in its object.
    ranges: Vec<Range<u64>>,
    /// The number of bytes that one pass over the split downloads, not counting masks. This is an
    /// estimate if the images are individual files.
    pub bytes: u64,
    /// The most blocks that a data shard shuffles together.
    pub per_window: u64,
    /// The number of remote files (tar shards, Parquet files or individual images) that hold the
    /// blocks.
    pub objects: u64,
}

/// Consecutive samples whose images share one byte range of a remote object. `O` identifies the
/// object.
#[derive(Clone)]
pub(crate) struct SampleRun<O> {
    pub(crate) object: O,
    pub(crate) bytes: Range<u64>,
    pub(crate) encoding: Encoding,
    pub(crate) samples: u64,
}

impl From<Address> for SampleRun<PathBuf> {
    fn from(Address { block, .. }: Address) -> Self {
        Self {
            object: block.object,
            bytes: block.bytes,
            encoding: block.encoding,
            samples: 1,
        }
    }
}

impl Blocks {
    /// `images` covers all samples in order.
    pub(crate) fn new<O: PartialEq>(
        images: impl Iterator<Item = SampleRun<O>> + Clone,
        shuffle_mb: Option<u32>,
    ) -> Self {
        // The target size of a block. Without `shuffle_mb`, a trial merge measures the split's
        // size.
        let merged_bytes = match shuffle_mb {
            Some(_) => Self::part_bytes(shuffle_mb),
            None => Self::merge(images.clone(), MAX_MERGED_BYTES).bytes / MIN_DEFAULT_BLOCKS,
        };
        Self::with_size(images, merged_bytes.min(MAX_MERGED_BYTES), shuffle_mb)
    }

    /// Like [`Self::new`], with blocks of about `merged_bytes`.
    pub(crate) fn with_size<O: PartialEq>(
        images: impl Iterator<Item = SampleRun<O>>,
        merged_bytes: u64,
        shuffle_mb: Option<u32>,
    ) -> Self {
        let window_bytes = shuffle_mb.map(|megabytes| u64::from(megabytes) * 1_000_000);
        let blocks = Self::merge(images, merged_bytes);
        // By default a window has `BLOCKS_PER_WINDOW` blocks, or proportionally fewer if the blocks
        // are larger than `MAX_MERGED_BYTES`.
        let per_window = match window_bytes {
            Some(bytes) => bytes / blocks.mean_bytes(),
            None => {
                (BLOCKS_PER_WINDOW * MAX_MERGED_BYTES / blocks.mean_bytes()).min(BLOCKS_PER_WINDOW)
            }
        };
        Self {
            per_window: per_window.max(1),
            ..blocks
        }
    }

    /// Regroups data that is already shuffled into larger blocks, keeping the window's size in
    /// bytes. Only the blocks of tar shards can grow.
    pub(crate) fn for_shuffled<O: PartialEq>(
        self,
        images: impl Iterator<Item = SampleRun<O>>,
    ) -> Self {
        let window_bytes = self.per_window * self.mean_bytes();
        let merged_bytes = window_bytes / BLOCKS_PER_SHUFFLED_WINDOW;
        let blocks = Self::merge(images, merged_bytes.min(MAX_MERGED_BYTES));
        let per_window = (window_bytes / blocks.mean_bytes()).max(1);
        Self {
            per_window,
            ..blocks
        }
    }

    /// The target size of a tar shard's blocks. Without `shuffle_mb`, `new` may choose a smaller
    /// size for a small dataset.
    pub(crate) fn part_bytes(shuffle_mb: Option<u32>) -> u64 {
        let from_window = |megabytes| u64::from(megabytes) * 1_000_000 / BLOCKS_PER_WINDOW;
        shuffle_mb
            .map_or(MAX_MERGED_BYTES, from_window)
            .clamp(1, MAX_MERGED_BYTES)
    }

    /// The approximate default of `data.shuffle_mb` for tar shards that total `bytes`.
    pub(crate) fn default_shuffle_mb(bytes: u64) -> u32 {
        let window = BLOCKS_PER_WINDOW * MAX_MERGED_BYTES.min(bytes / MIN_DEFAULT_BLOCKS);
        (window / 1_000_000).max(1) as u32
    }

    /// Joins the adjacent images of tar shards until a block has `merged_bytes`.
    fn merge<O: PartialEq>(images: impl Iterator<Item = SampleRun<O>>, merged_bytes: u64) -> Self {
        let mut starts = Vec::new();
        let mut ranges = Vec::<Range<u64>>::new();
        let mut previous: Option<SampleRun<O>> = None;
        let mut samples = 0;
        let mut objects = 0;
        for run in images {
            let in_same_object = previous.filter(|previous| previous.object == run.object);
            objects += u64::from(in_same_object.is_none());
            // A run either lies in the same block as the previous run, extends the last block, or
            // starts a new block.
            match in_same_object.zip(ranges.last_mut()) {
                Some((previous, _))
                    if previous.bytes == run.bytes && previous.encoding == run.encoding => {}
                Some((_, range))
                    if run.encoding == Encoding::Plain
                        && range.end == run.bytes.start
                        && length(range) < merged_bytes =>
                {
                    range.end = run.bytes.end;
                }
                Some(_) | None => {
                    starts.push(samples);
                    ranges.push(run.bytes.clone());
                }
            }
            samples += run.samples;
            previous = Some(run);
        }
        starts.push(samples);
        let bytes = ranges.iter().map(length).fold(0, u64::saturating_add);
        Self {
            starts,
            ranges,
            bytes,
            // A placeholder, which the callers replace.
            per_window: 1,
            objects,
        }
    }

    #[must_use]
    pub fn count(&self) -> u64 {
        self.ranges.len() as u64
    }

    #[must_use]
    pub fn mean_bytes(&self) -> u64 {
        (self.bytes / self.count().max(1)).max(1)
    }

    #[must_use]
    pub fn samples(&self, block: u64) -> Range<u64> {
        self.starts[block as usize]..self.starts[block as usize + 1]
    }

    /// Whether it pays to fetch adjacent blocks together: several must fit in one request, and the
    /// cache must be able to keep those that arrive early until they are needed.
    pub(crate) fn gain_from_coalescing(&self, cache_bytes: u64) -> bool {
        self.mean_bytes() <= MAX_COALESCED_BYTES / 2
            && self.bytes <= cache_bytes / 2
            && self.count() <= MAX_EXPECTED_BLOCKS as u64
    }

    /// The size and the first sample of the largest block.
    pub(crate) fn largest(&self) -> Option<(u64, u64)> {
        self.ranges
            .iter()
            .map(length)
            .zip(self.starts.iter().copied())
            .max()
    }

    /// The byte range of the block that contains the image of `sample`.
    pub(crate) fn range_with(&self, sample: usize) -> Range<u64> {
        self.range(self.block_of(sample as u64))
    }

    pub(crate) fn block_of(&self, sample: u64) -> u64 {
        self.starts.partition_point(|start| *start <= sample) as u64 - 1
    }

    pub(crate) fn range(&self, block: u64) -> Range<u64> {
        self.ranges[block as usize].clone()
    }

    pub(crate) fn total_samples(&self) -> u64 {
        self.starts[self.ranges.len()]
    }
}

/// Detects whether a sequence of class labels is shuffled, without storing the sequence.
#[derive(Default)]
pub(crate) struct ClassOrder {
    previous: Option<u32>,
    /// Whether any class was lower than the one before it.
    has_descent: bool,
    /// The number of runs of equal consecutive classes.
    runs: u64,
    samples: u64,
}

impl ClassOrder {
    pub(crate) fn add(&mut self, class: u32) {
        self.has_descent |= self.previous.is_some_and(|previous| class < previous);
        self.runs += u64::from(self.previous != Some(class));
        self.samples += 1;
        self.previous = Some(class);
    }

    /// Whether the classes are unsorted and change more than once per four samples. Shuffled data
    /// passes easily: even with only two classes, the class changes at every other sample on
    /// average.
    pub(crate) fn is_shuffled(&self) -> bool {
        self.has_descent && 4 * self.runs > self.samples
    }
}
