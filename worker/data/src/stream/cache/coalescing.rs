//! Lets one request fetch several adjacent blocks. Sorted data of a few GB have blocks of one or
//! two photographs, and a request for each would cost more than their bytes. Pure.
//!
//! **Invariant:** only blocks that a reader on this node expects to need are added to a request.

use std::collections::{BTreeMap, HashMap};
use std::os::fd::RawFd;
use std::path::PathBuf;

use crate::stream::block::{Block, Encoding, length};

/// A larger request saves little more, and takes bandwidth from blocks that are needed sooner.
pub(in crate::stream) const MAX_COALESCED_BYTES: u64 = 1_500_000;

/// Small data have about 8,000 blocks by default, and more if a share is held out.
pub(in crate::stream) const MAX_EXPECTED_BLOCKS: usize = 65_536;

/// With the limit above, this bounds what a user's code can make the agent hold.
const MAX_NAME_BYTES: usize = 2_048;

#[derive(Debug, Default)]
pub(super) struct ExpectedBlocks {
    /// The blocks of each object, by their first bytes.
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

    /// The expected blocks that pass `is_absent` and form one range of bytes with `block`.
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
