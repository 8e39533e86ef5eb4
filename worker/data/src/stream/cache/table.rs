//! The bookkeeping of the streaming cache: decides which block (byte range of a remote file) to
//! fetch or evict next. This module does no I/O.
//!
//! A worker *reserves* a block that it will need soon, and *reads* a block that it needs now.
//! Blocks with a waiting reader are fetched first, and unreserved blocks are evicted first.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use convoy_common::units::size;

use super::coalescing::{ExpectedBlocks, MAX_COALESCED_BYTES};
use crate::stream::block::{Block, Encoding, length};

/// Bounds the memory used by downloads in progress. The last block to start may exceed the limit.
const MAX_BYTES_IN_FLIGHT: u64 = 512_000_000;

/// Replaces `MAX_BYTES_IN_FLIGHT` for small tar shards (or parts of them) that are parsed after
/// download, because these need about twice their size in memory.
const MAX_SMALL_SHARD_BYTES_IN_FLIGHT: u64 = 100_000_000;

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) capacity: u64,
    /// The latest error from the remote store. It is cleared when any fetch ends.
    pub(super) store_error: Option<String>,
    pub(super) expected: ExpectedBlocks,
    entries: HashMap<Arc<Block>, Entry>,
    /// The blocks in each [`Queue`], ordered by `Entry::ticket`.
    queues: [BTreeMap<u64, Arc<Block>>; 4],
    /// The source of unique, increasing numbers for tickets and file names.
    counter: u64,
    pub(super) disk_bytes: u64,
    fetching_bytes: u64,
    /// The total size of the reserved blocks that are cached.
    reserved_bytes: u64,
}

#[derive(Debug, Default)]
struct Entry {
    status: Status,
    /// The block's size, which is an estimate until the block is on disk.
    bytes: u64,
    is_on_disk: bool,
    reservations: u32,
    readers: u32,
    /// A sequence number that records when the block was last reserved or read.
    ticket: u64,
    /// Whether the block was evicted while reserved.
    was_displaced: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) enum Status {
    #[default]
    Absent,
    Fetching,
    Cached {
        file: u64,
        /// A tar shard has two items per sample, so the offsets are `u32` to save memory.
        items: Box<[Range<u32>]>,
    },
    Failed(String),
    NodeFailed(String),
}

/// The queues of blocks that wait to be fetched (the first two) or may be evicted (the last two).
#[derive(Clone, Copy)]
enum Queue {
    /// Absent, and a reader waits for it.
    Awaited,
    /// Absent and reserved.
    Upcoming,
    /// Cached and reserved.
    Reserved,
    /// Cached, in case it is needed again.
    Unused,
}

impl Entry {
    fn queue(&self) -> Option<Queue> {
        match (&self.status, self.readers, self.reservations) {
            (Status::Absent, 1.., _) => Some(Queue::Awaited),
            (Status::Absent, 0, 1..) => Some(Queue::Upcoming),
            (Status::Cached { .. }, 0, 1..) => Some(Queue::Reserved),
            (Status::Cached { .. }, 0, 0) => Some(Queue::Unused),
            (
                Status::Absent
                | Status::Fetching
                | Status::Cached { .. }
                | Status::Failed(_)
                | Status::NodeFailed(_),
                ..,
            ) => None,
        }
    }
}

/// The number of bytes in flight at which the fetch of `block` has to wait.
fn max_bytes_in_flight(block: &Block) -> u64 {
    match block.encoding {
        // One shard arrives while another is decoded.
        Encoding::Tar { .. } | Encoding::TarPart(_) => length(&block.bytes)
            .saturating_mul(2)
            .clamp(MAX_SMALL_SHARD_BYTES_IN_FLIGHT, MAX_BYTES_IN_FLIGHT),
        Encoding::Loose | Encoding::Plain | Encoding::Parquet(_) | Encoding::RowGroup { .. } => {
            MAX_BYTES_IN_FLIGHT
        }
    }
}

impl Table {
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            capacity,
            ..Self::default()
        }
    }

    /// Call this only between [`Self::start_read`] and [`Self::end_read`].
    pub(super) fn status(&self, block: &Block) -> &Status {
        &self.entries[block].status
    }

    pub(super) fn wait_reason(&self, block: &Block, address: &str) -> String {
        match &self.store_error {
            Some(error) => format!("{address} can't be read: {error}"),
            None if self.entries[block].was_displaced => format!(
                "a cache of {} is too small for the data being shuffled, so {address} is downloaded again; raise data.cache_mb",
                size(self.capacity)
            ),
            None => format!("downloading {address}"),
        }
    }

    pub(super) fn reserve(&mut self, block: &Block, bytes: u64) {
        let ticket = self.next_number();
        self.change(block, |entry| {
            entry.bytes = entry.bytes.max(bytes);
            entry.ticket = ticket;
            entry.reservations += 1;
        });
    }

    pub(super) fn release(&mut self, block: &Block) {
        self.change(block, |entry| entry.reservations -= 1);
    }

    /// Registers a reader, which keeps the block from being evicted. Returns whether a fetch still
    /// has to be started.
    pub(super) fn start_read(&mut self, block: &Block, bytes: u64) -> bool {
        let ticket = self.next_number();
        self.change(block, |entry| {
            // A reserved block keeps its ticket, so that reserved blocks stay in order of
            // reservation.
            if entry.reservations == 0 {
                entry.bytes = entry.bytes.max(bytes);
                entry.ticket = ticket;
            }
            entry.readers += 1;
        });
        matches!(self.status(block), Status::Absent)
    }

    pub(super) fn end_read(&mut self, block: &Block) {
        self.change(block, |entry| entry.readers -= 1);
    }

    /// Picks the next block to fetch and marks it as being fetched. Returns `None` if no fetch
    /// should start now.
    pub(super) fn start_fetch(&mut self) -> Option<Arc<Block>> {
        let in_flight_with = |block: &Block| self.fetching_bytes + self.entries[block].bytes;
        // Only a block without a waiting reader has to fit beside the other reserved blocks.
        let fits =
            |block: &&Arc<Block>| self.reserved_bytes + in_flight_with(block) <= self.capacity;
        let awaited = self.queue(Queue::Awaited).next();
        let block = awaited.or_else(|| self.queue(Queue::Upcoming).next().filter(fits))?;
        if self.fetching_bytes >= max_bytes_in_flight(block) {
            return None;
        }
        let block = Arc::clone(block);
        self.change(&block, |entry| entry.status = Status::Fetching);
        Some(block)
    }

    /// Marks the expected blocks adjacent to `block` as being fetched too, and returns them.
    /// Returns none if caching them might evict other blocks.
    pub(super) fn start_neighbours(&mut self, block: &Block) -> Vec<Block> {
        self.expected.remove(block);
        if self.disk_bytes + self.fetching_bytes + MAX_COALESCED_BYTES > self.capacity {
            return Vec::new();
        }
        let is_absent = |block: &Block| {
            let entry = self.entries.get(block);
            entry.is_none_or(|entry| matches!(entry.status, Status::Absent))
        };
        let neighbours = self.expected.neighbours(block, is_absent);
        for neighbour in &neighbours {
            self.expected.remove(neighbour);
            let ticket = self.next_number();
            self.change(neighbour, |entry| {
                entry.status = Status::Fetching;
                entry.bytes = entry.bytes.max(length(&neighbour.bytes));
                entry.ticket = ticket;
            });
        }
        neighbours
    }

    /// Evicts blocks to make room for a fetched block, and returns the number of its file. Unused
    /// blocks are evicted first, then the most recently reserved ones, since they are needed last.
    /// Returns `None` if not enough can be evicted now.
    pub(super) fn allocate(
        &mut self,
        block: &Block,
        bytes: u64,
        delete: impl Fn(u64),
    ) -> Option<u64> {
        while self.disk_bytes + bytes > self.capacity.max(bytes) {
            let unused = self.queue(Queue::Unused).next();
            let victim = Arc::clone(unused.or_else(|| self.queue(Queue::Reserved).next_back())?);
            self.change(&victim, |entry| {
                if let Status::Cached { file, .. } = std::mem::take(&mut entry.status) {
                    delete(file);
                }
                entry.is_on_disk = false;
                entry.was_displaced = true;
            });
        }
        self.change(block, |entry| {
            entry.bytes = bytes;
            entry.is_on_disk = true;
        });
        Some(self.next_number())
    }

    pub(super) fn end_fetch(&mut self, block: &Block, status: Status) {
        self.store_error = None;
        self.change(block, |entry| {
            entry.is_on_disk = matches!(status, Status::Cached { .. });
            entry.status = status;
        });
    }

    fn queue(&self, queue: Queue) -> impl DoubleEndedIterator<Item = &Arc<Block>> {
        self.queues[queue as usize].values()
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// The only way to change an entry, so that queues and totals stay right.
    fn change(&mut self, block: &Block, change: impl FnOnce(&mut Entry)) {
        let known = self.entries.remove_entry(block);
        let (block, mut entry) =
            known.unwrap_or_else(|| (Arc::new(block.clone()), Entry::default()));
        // Take the entry out of its queue and totals, change it, and add it to those of its new
        // state.
        if let Some(queue) = entry.queue() {
            self.queues[queue as usize].remove(&entry.ticket);
        }
        self.totals_with(&entry)
            .for_each(|total| *total -= entry.bytes);
        change(&mut entry);
        self.totals_with(&entry)
            .for_each(|total| *total += entry.bytes);
        if let Some(queue) = entry.queue() {
            self.queues[queue as usize].insert(entry.ticket, Arc::clone(&block));
        }
        // An absent or failed block that nobody wants is forgotten, so a later read tries it again.
        let has_content = matches!(entry.status, Status::Fetching | Status::Cached { .. });
        if has_content || entry.reservations + entry.readers > 0 {
            self.entries.insert(block, entry);
        }
    }

    /// The byte totals that `entry` counts toward in its current state.
    fn totals_with(&mut self, entry: &Entry) -> impl Iterator<Item = &mut u64> {
        let is_cached = matches!(entry.status, Status::Cached { .. });
        let totals = [
            entry.is_on_disk.then_some(&mut self.disk_bytes),
            matches!(entry.status, Status::Fetching).then_some(&mut self.fetching_bytes),
            (is_cached && entry.reservations > 0).then_some(&mut self.reserved_bytes),
        ];
        totals.into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_whole_shards_are_fetched_at_once() {
        for (megabytes, expected) in [(20, 5), (200, 2), (600, 1)] {
            let (bytes, mut table) = (megabytes * 1_000_000, Table::new(u64::MAX));
            for number in 0..10 {
                let block = Block {
                    object: format!("{number}.tar").into(),
                    bytes: 0..bytes,
                    encoding: Encoding::Tar { images: 1 },
                };
                table.reserve(&block, bytes);
            }
            assert_eq!(std::iter::from_fn(|| table.start_fetch()).count(), expected);
        }
    }
}
