//! Lets the streaming cache fetch several adjacent blocks (byte ranges of a remote file) with one
//! request. A sorted dataset of a few GB has blocks of only one or two photographs, and a request
//! per block would cost more than transferring the bytes. This module does no I/O.
//!
//! **Invariant:** only blocks that a reader on this node expects to need are added to a request.

use std::collections::{BTreeMap, HashMap};
use std::os::fd::RawFd;
use std::path::PathBuf;

use crate::stream::block::{Block, Encoding, length};

/// A larger request saves little more, and takes bandwidth from blocks that are needed sooner.
pub(in crate::stream) const MAX_COALESCED_BYTES: u64 = 1_500_000;

/// Limits how many blocks are tracked. A small dataset has about 8,000 blocks by default, and more
/// if part of it is held out for evaluation.
pub(in crate::stream) const MAX_EXPECTED_BLOCKS: usize = 65_536;

/// Workers may run user code. Together with `MAX_EXPECTED_BLOCKS`, this limit on object names
/// bounds the memory that they can make the node's agent allocate.
const MAX_NAME_BYTES: usize = 2_048;

/// The blocks that readers have announced they will need.
#[derive(Debug, Default)]
pub(super) struct ExpectedBlocks {
    /// The expected blocks of each object, keyed by start offset.
    objects: HashMap<PathBuf, BTreeMap<u64, Expectation>>,
    count: usize,
}

#[derive(Debug)]
struct Expectation {
    end: u64,
    /// The connection that announced the block.
    reader: RawFd,
}

impl ExpectedBlocks {
    pub(super) fn add(&mut self, reader: RawFd, block: &Block) {
        let is_within_limits =
            self.count < MAX_EXPECTED_BLOCKS && block.object.as_os_str().len() <= MAX_NAME_BYTES;
        if !is_within_limits || block.encoding != Encoding::Plain || block.bytes.is_empty() {
            return;
        }
        let blocks = self.objects.entry(block.object.clone()).or_default();
        let end = block.bytes.end;
        let replaced = blocks.insert(block.bytes.start, Expectation { end, reader });
        self.count += usize::from(replaced.is_none());
    }

    pub(super) fn remove(&mut self, block: &Block) {
        let Some(blocks) = self.objects.get_mut(&block.object) else {
            return;
        };
        self.count -= usize::from(blocks.remove(&block.bytes.start).is_some());
        if blocks.is_empty() {
            self.objects.remove(&block.object);
        }
    }

    pub(super) fn remove_reader(&mut self, reader: RawFd) {
        self.objects.retain(|_, blocks| {
            blocks.retain(|_, block| block.reader != reader);
            !blocks.is_empty()
        });
        self.count = self.objects.values().map(BTreeMap::len).sum();
    }

    /// Returns the expected blocks that satisfy `is_absent` and form one contiguous byte range with
    /// `block`, up to `MAX_COALESCED_BYTES` in total.
    pub(super) fn neighbours(
        &self,
        block: &Block,
        is_absent: impl Fn(&Block) -> bool,
    ) -> Vec<Block> {
        let mut neighbours = Vec::new();
        let can_grow = block.encoding == Encoding::Plain && !block.bytes.is_empty();
        let Some(blocks) = self.objects.get(&block.object).filter(|_| can_grow) else {
            return neighbours;
        };
        let mut range = block.bytes.clone();
        // Extends `range` by a block. Returning `None` ends the search in that direction.
        let mut try_add = |(start, expectation): (&u64, &Expectation)| {
            let neighbour = Block {
                bytes: *start..expectation.end,
                ..block.clone()
            };
            let is_adjacent = *start == range.end || expectation.end == range.start;
            let joined = range.start.min(*start)..range.end.max(expectation.end);
            if !is_adjacent || length(&joined) > MAX_COALESCED_BYTES || !is_absent(&neighbour) {
                return None;
            }
            range = joined;
            Some(neighbour)
        };
        neighbours.extend(blocks.range(block.bytes.end..).map_while(&mut try_add));
        neighbours.extend(blocks.range(..block.bytes.start).rev().map_while(try_add));
        neighbours
    }
}
