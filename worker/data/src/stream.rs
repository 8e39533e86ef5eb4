//! Reads images from buckets and web servers as they are needed, for `data.stream`.
//!
//! Every job *pins* its dataset: it records a list of the files and their hashes. A streamed
//! dataset has such a list too, so the usual readers can open it. That list holds label files in
//! full, only the names of image files, and an index in place of each *shard*, that is, each tar or
//! Parquet file (see `indexing`).
//!
//! Image bytes are downloaded in *blocks* into a cache, which a [`BlockServer`] shares among the
//! workers of a node. `order` shuffles the samples so that each block is needed by only one worker
//! and only briefly, and `read_ahead` asks the cache for a block before it is needed.
//!
//! **Invariant:** the cache affects only when bytes arrive, never which bytes are read.

pub(crate) mod block;
pub(crate) mod blocks;
mod cache;
pub(crate) mod counted;
mod index_writing;
pub(crate) mod indexing;
mod objects;
pub(crate) mod order;
mod order_sum;
pub(crate) mod range_reader;
pub(crate) mod read_ahead;
pub(crate) mod sample_table;
mod sampling;
pub(crate) mod shard_index;
mod socket;
mod tar_parts;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use convoy_inputs::{EntryKind, PinnedFiles};

use self::block::{Address, Block, Encoding, Part};
pub use self::blocks::Blocks;
use self::counted::CountedShard;
pub use self::index_writing::{ExistingIndexes, IndexReport, write_indexes};
pub use self::indexing::{IndexOptions, IndexPeer, ScanStore, ScanTask, SendToPeer};
pub(crate) use self::objects::find_foreign_object;
pub use self::order_sum::hash_sum_before;
use self::shard_index::ShardIndex;
pub use self::shard_index::{
    INDEX_EXTENSION, INFO_FILE, IndexKind, is_index_file, parse_index_file, write_index_file,
};
pub(crate) use self::socket::BlockClient;
pub use self::socket::{BlockServer, SOCKET_VARIABLE};
use crate::files::locked;
use crate::images::ImagesError;
use crate::images::error::unusable;
use crate::images::layouts::parquet;

/// An index smaller than one disk block is not worth caching in another form.
const MIN_CACHED_INDEX_BYTES: u64 = 4_096;

/// Called at intervals while a pipeline's consumer waits for streamed data. The argument is the
/// time waited so far if the wait is for a download, and otherwise `None`. Returning an error
/// interrupts the wait.
pub type WaitCheck = dyn Fn(Option<Duration>) -> Result<(), String> + Send + Sync;

/// One process's access to a streamed dataset.
#[derive(Debug)]
pub(crate) struct Stream {
    pinned: Arc<PinnedFiles>,
    pub(crate) client: BlockClient,
    pub(crate) wait_check: Mutex<Option<Weak<WaitCheck>>>,
    /// The layouts of the shards whose index a reader has loaded, by path.
    layouts: Mutex<HashMap<PathBuf, ShardLayout>>,
    /// Set if the cache runs in this process.
    _server: Option<BlockServer>,
}

/// The part of a [`ShardIndex`] that must stay in memory to locate an image.
#[derive(Debug)]
enum ShardLayout {
    /// The offset and checksum of each image, and the length of the shard.
    Tar(Vec<(u64, Option<u32>)>, u64),
    /// A tar shard for which only the number of images is known.
    Counted(CountedShard),
    /// For each image column, its blocks with their first rows.
    Parquet(Vec<Vec<(usize, Block)>>),
    /// A Parquet file for which only the footer was read.
    RowGroups(parquet::RowGroups),
}

impl Stream {
    pub(crate) fn new(
        pinned: Arc<PinnedFiles>,
        client: BlockClient,
        server: Option<BlockServer>,
    ) -> Self {
        Self {
            pinned,
            client,
            wait_check: Mutex::default(),
            layouts: Mutex::default(),
            _server: server,
        }
    }

    pub(crate) fn check_wait(&self, waited: Duration) -> Result<(), String> {
        let check = locked(&self.wait_check).as_ref().and_then(Weak::upgrade);
        // The client has a wait reason only if a read has recently waited for a download.
        let store_wait = self.client.wait_reason().map(|_| waited);
        check.map_or(Ok(()), |check| check(store_wait))
    }

    pub(crate) fn read_index(&self, shard: &Path) -> Result<ShardIndex, ImagesError> {
        let bytes = self.pinned.read(shard, shard_index::MAX_INDEX_BYTES);
        ShardIndex::parse(shard, &bytes.map_err(ImagesError::io(shard))?)
    }

    /// The path at which a reader may cache a converted form of a shard's index. Returns `None` if
    /// the index is too small to be worth caching.
    pub(crate) fn index_cache_path(&self, shard: &Path) -> Option<PathBuf> {
        let content = self.pinned.list().find(shard)?.content()?;
        (content.bytes >= MIN_CACHED_INDEX_BYTES).then(|| self.pinned.unpacked_path(shard, shard))
    }

    /// Like [`Self::read_index`], and keeps what is needed to locate the shard's images.
    pub(crate) fn index(&self, shard: &Path) -> Result<ShardIndex, ImagesError> {
        let index = self.read_index(shard)?;
        let block = |bytes, encoding| Block {
            object: shard.into(),
            bytes,
            encoding,
        };
        let layout = match &index {
            ShardIndex::Tar(tar) => {
                let images = tar.images.iter().map(|image| (image.offset, image.crc));
                ShardLayout::Tar(images.collect(), tar.bytes)
            }
            ShardIndex::Counted(counted) | ShardIndex::Divided(counted) => {
                ShardLayout::Counted(*counted)
            }
            ShardIndex::Footer(footer) => ShardLayout::RowGroups(footer.groups.clone()),
            ShardIndex::Raw(_) => return Err(unusable(shard, "its index lists no images")),
            ShardIndex::Parquet(table) => {
                let blocks = |chunks: &Vec<parquet::ImageChunk>| {
                    let block = |chunk: &parquet::ImageChunk| {
                        (
                            chunk.first_row,
                            block(chunk.bytes.clone(), Encoding::Parquet(chunk.format)),
                        )
                    };
                    chunks.iter().map(block).collect()
                };
                ShardLayout::Parquet(table.image_chunks.iter().map(blocks).collect())
            }
        };
        locked(&self.layouts).insert(shard.into(), layout);
        Ok(index)
    }

    /// Locates a loose image (a file of its own) or an image in a Parquet file. Returns `None` for
    /// any other path.
    pub(crate) fn locate(&self, path: &Path) -> Option<Address> {
        if self.pinned.list().find(path) == Some(EntryKind::Unread) {
            return Some(Address::loose(path));
        }
        let (table, row, column) = parquet::parse_image_path(path)?;
        let layouts = locked(&self.layouts);
        let ShardLayout::Parquet(columns) = layouts.get(&table)? else {
            return None;
        };
        let chunks = columns.get(column)?;
        // The row lies in the last block that starts at or before it.
        let after = chunks.partition_point(|(first_row, _)| *first_row <= row);
        let (first_row, block) = chunks[..after].last()?;
        Some(Address::item(block, row - first_row))
    }

    /// Locates the image at `bytes` in a shard. If the shard's index has no offsets, `bytes.start`
    /// is the image's number within the shard instead.
    pub(crate) fn locate_in_shard(&self, shard: &Path, bytes: Range<u64>) -> Option<Address> {
        match locked(&self.layouts).get(shard)? {
            ShardLayout::Tar(images, length) => {
                let index = images
                    .binary_search_by_key(&bytes.start, |image| image.0)
                    .ok()?;
                // The span reaches to the next image, or to the end of the shard. The checksum
                // covers all of it.
                let span = bytes.start..images.get(index + 1).map_or(*length, |next| next.0);
                let image_bytes = bytes.end - bytes.start;
                Some(Address::span(shard, span, image_bytes, images[index].1))
            }
            ShardLayout::Counted(counted) => Some(counted.address(shard, bytes.start as usize)),
            ShardLayout::RowGroups(groups) => Some(groups.address(shard, bytes.start as usize)),
            ShardLayout::Parquet(_) => None,
        }
    }

    /// Reads the label of an image from its block. Only shards without a full index store labels
    /// there; for other images this returns `None`.
    pub(crate) fn read_label(&self, image: &Address) -> io::Result<Option<String>> {
        let first_label = image.block.encoding.first_label_item();
        let (Some(first_label), &Part::Item(index)) = (first_label, &image.part) else {
            return Ok(None);
        };
        let label = self
            .client
            .read(Address::item(&image.block, first_label + index))?;
        Ok(Some(String::from_utf8_lossy(&label).into_owned()))
    }

    /// Hashes the sizes and versions of all remote objects in the dataset.
    pub(crate) fn hash(&self, hasher: &mut blake3::Hasher) {
        let list = self.pinned.list();
        for root in &list.origin().roots {
            let table = list.find(&objects::table_name(&root.path));
            if let Some(table) = table.and_then(EntryKind::content) {
                hasher.update(&table.digest.0);
            }
        }
    }
}
