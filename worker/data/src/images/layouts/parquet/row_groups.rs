//! Locates and decodes the samples of a streamed Parquet file that was indexed by its footer alone
//! (`data.lazy_index`). Each row group is fetched as a whole, both its images and its labels.

use std::ops::Range;
use std::path::Path;

use convoy_common::limits::MAX_CLASSES;
use parquet::basic::Type;
use serde::{Deserialize, Serialize};

use super::{ChunkFormat, catch_reader_panic};
use crate::images::error::{ImagesError, unusable};
use crate::stream::block::{Address, Block, DecodedBlock, Encoding};
use crate::stream::blocks::SampleRun;

/// The most rows in a row group, which is the default limit of Arrow's writers. A limit is needed
/// because the download cache does not count labels toward its limit on bytes in flight.
const MAX_GROUP_ROWS: usize = 1 << 20;
/// Twice the uncompressed size of the labels in the largest allowed row group.
const MAX_LABEL_BYTES: u64 = 16 * MAX_GROUP_ROWS as u64;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RowGroups {
    pub(crate) file_bytes: u64,
    /// Labels are numbers below this.
    pub(crate) classes: u32,
    /// The row groups, without any empty ones.
    groups: Vec<RowGroup>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct RowGroup {
    first_row: usize,
    /// The byte range of the images in the file.
    bytes: Range<u64>,
    images: ChunkFormat,
    labels: LabelChunk,
}

/// Where the class numbers of one row group are in the file, and how to decode them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LabelChunk {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) format: ChunkFormat,
    pub(super) has_64_bits: bool,
}

impl RowGroups {
    pub(super) fn new(file_bytes: u64) -> Self {
        Self {
            file_bytes,
            classes: 1,
            groups: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, bytes: Range<u64>, images: ChunkFormat, labels: LabelChunk) {
        self.groups.push(RowGroup {
            first_row: self.rows(),
            bytes,
            images,
            labels,
        });
    }

    pub(crate) fn rows(&self) -> usize {
        self.groups.last().map_or(0, RowGroup::end_row)
    }

    /// Whether the groups cover consecutive rows and stay within all limits.
    pub(crate) fn is_consistent(&self) -> bool {
        let mut next_row = 0;
        for group in &self.groups {
            let has_rows = group.images.rows > 0;
            if group.first_row != next_row || !has_rows || group.labels.bytes().is_none() {
                return false;
            }
            next_row = group.end_row();
        }
        next_row as u64 <= self.file_bytes && (1..=MAX_CLASSES).contains(&self.classes)
    }

    /// Describes each row group as a run of consecutive samples in the file `object`.
    pub(crate) fn runs<O: Copy>(&self, object: O) -> impl Iterator<Item = SampleRun<O>> {
        self.groups.iter().map(move |group| SampleRun {
            object,
            bytes: group.bytes.clone(),
            encoding: group.encoding(),
            samples: group.images.rows as u64,
        })
    }

    /// Locates the image in a `row` of the file at `path`.
    pub(crate) fn address(&self, path: &Path, row: usize) -> Address {
        let after = self.groups.partition_point(|group| group.first_row <= row);
        let group = &self.groups[after - 1];
        let block = Block {
            object: path.into(),
            bytes: group.bytes.clone(),
            encoding: group.encoding(),
        };
        Address::item(&block, row - group.first_row)
    }
}

impl RowGroup {
    fn end_row(&self) -> usize {
        self.first_row.saturating_add(self.images.rows)
    }

    fn encoding(&self) -> Encoding {
        Encoding::RowGroup {
            images: self.images,
            labels: self.labels,
        }
    }
}

impl LabelChunk {
    /// The labels' byte range, or `None` if it exceeds the limits. The cache must check it because
    /// it comes from a worker, which may run a user's code.
    pub(crate) fn bytes(self) -> Option<Range<u64>> {
        let length = self.end.checked_sub(self.start)?;
        let is_within_limits = length <= MAX_LABEL_BYTES && self.format.rows <= MAX_GROUP_ROWS;
        is_within_limits.then_some(self.start..self.end)
    }

    /// Adds the labels in `bytes` to the `images` of their row group.
    pub(crate) fn decode(
        self,
        path: &Path,
        bytes: Vec<u8>,
        mut images: DecodedBlock,
    ) -> Result<DecodedBlock, ImagesError> {
        let value_type = if self.has_64_bits {
            Type::INT64
        } else {
            Type::INT32
        };
        let labels = catch_reader_panic(path, || {
            let labels = self.format.decode_texts(bytes.into(), value_type);
            labels.map_err(|error| unusable(path, error))
        })?;
        let rows = self.format.rows;
        if images.items.len() != rows || labels.len() != rows {
            let reason = format!(
                "a row group must have one image and one label per row (rows: {rows}, images: {}, labels: {}); write the file again",
                images.items.len(),
                labels.len()
            );
            return Err(unusable(path, reason));
        }
        for label in labels {
            images.push_label(label.as_deref());
        }
        Ok(images)
    }
}
