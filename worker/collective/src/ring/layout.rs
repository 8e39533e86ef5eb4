//! The schedule of a ring operation: which bytes of the buffer a rank sends and receives in each
//! turn (ring step).
//!
//! An all-reduce splits the buffer into `world` segments and takes `2 * (world - 1)` turns, in
//! which rank `r` sends segments `r, r-1, r-2, ...` modulo `world`. The first half is a
//! reduce-scatter, the second an all-gather (Patarasuk and Yuan, "Bandwidth optimal all-reduce
//! algorithms for clusters of workstations", 2009). A rank forwards what it has just received, so
//! sending may lead receiving by exactly its first segment. A large buffer is reduced in pieces,
//! one after the other.

use std::ops::Range;

use convoy_common::ids::Rank;
use convoy_common::partition::part;

use crate::element::Dtype;
use crate::holders::Holders;

/// The size of a piece. Received data is then still in the last-level cache when it is forwarded,
/// even if all ranks share that cache.
const PIECE_BYTES: usize = 4 << 20;

/// Segments of a full piece are a multiple of this many elements, so that they fill whole cache
/// lines.
const ALIGNMENT: u64 = 16;

/// The byte ranges that one rank sends and receives in each turn.
#[derive(Clone, Copy, Debug)]
pub(super) enum Layout {
    Reduce(ReduceLayout),
    Copy(CopyLayout),
}

impl Layout {
    /// The number of turns in the operation.
    pub(super) fn turns(&self) -> u64 {
        match self {
            Self::Reduce(segments) => segments.turns(),
            Self::Copy(_) => 1,
        }
    }

    /// Whether this turn's received values are reduced into the buffer, rather than overwriting it.
    pub(super) fn reduces(&self, turn: u64) -> bool {
        match self {
            Self::Reduce(segments) => segments.reduces(turn),
            Self::Copy(_) => false,
        }
    }

    /// Bytes of the buffer that are sent in this turn.
    pub(super) fn outgoing(&self, turn: u64) -> Range<usize> {
        match self {
            Self::Reduce(segments) => segments.outgoing(turn),
            Self::Copy(copy) => copy.all_if(copy.sends),
        }
    }

    /// Bytes of the buffer that are received in this turn.
    pub(super) fn incoming(&self, turn: u64) -> Range<usize> {
        match self {
            Self::Reduce(segments) => segments.incoming(turn),
            Self::Copy(copy) => copy.all_if(copy.receives),
        }
    }

    /// How many bytes sending may run ahead of receiving.
    pub(super) fn head_start(&self, turn: u64) -> usize {
        match self {
            Self::Reduce(segments) => segments.head_start(turn),
            Self::Copy(copy) => copy.all_if(!copy.receives).len(),
        }
    }
}

/// One rank's role in a copy. It receives the whole buffer unless it already holds the values, and
/// streams it to the next rank unless that one does.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopyLayout {
    bytes: usize,
    sends: bool,
    receives: bool,
}

impl CopyLayout {
    pub(super) fn new(rank: Rank, world: u32, holders: &Holders, bytes: usize) -> Self {
        let next = Rank((rank.0 + 1) % world);
        Self {
            bytes,
            sends: !holders.contains(next),
            receives: !holders.contains(rank),
        }
    }

    /// The whole buffer if `condition` holds, otherwise an empty range.
    fn all_if(&self, condition: bool) -> Range<usize> {
        0..if condition { self.bytes } else { 0 }
    }
}

/// One rank's order of segments in an all-reduce.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReduceLayout {
    world: u64,
    rank: u64,
    elements: u64,
    element_bytes: usize,
    pieces: u64,
    /// The length of every piece but the last, which also takes the remainder. It divides into
    /// equal segments.
    piece_elements: u64,
}

impl ReduceLayout {
    pub(super) fn new(rank: Rank, world: u32, elements: usize, dtype: Dtype) -> Self {
        let (world, elements) = (u64::from(world), elements as u64);
        let target_elements = (PIECE_BYTES / dtype.bytes()) as u64;
        let piece_elements = target_elements.next_multiple_of(world * ALIGNMENT);
        Self {
            world,
            rank: rank.0.into(),
            elements,
            element_bytes: dtype.bytes(),
            pieces: (elements / piece_elements).max(1),
            piece_elements,
        }
    }

    /// The number of turns. Each sends one segment and receives one.
    pub(super) fn turns(&self) -> u64 {
        self.pieces * self.turns_per_piece()
    }

    fn turns_per_piece(&self) -> u64 {
        2 * (self.world - 1)
    }

    /// Whether this turn is in the reduce-scatter half of its piece.
    pub(super) fn reduces(&self, turn: u64) -> bool {
        turn % self.turns_per_piece() < self.world - 1
    }

    /// Bytes of the buffer that are sent in this turn.
    pub(super) fn outgoing(&self, turn: u64) -> Range<usize> {
        let turns = self.turns_per_piece();
        self.segment(turn / turns, turn % turns)
    }

    /// The bytes received in this turn, which are sent in the piece's next turn.
    pub(super) fn incoming(&self, turn: u64) -> Range<usize> {
        let turns = self.turns_per_piece();
        self.segment(turn / turns, turn % turns + 1)
    }

    /// How far sending may lead receiving: the size of this rank's first segment in the current
    /// piece. Earlier pieces have equal segments, so they leave no imbalance.
    pub(super) fn head_start(&self, turn: u64) -> usize {
        self.segment(turn / self.turns_per_piece(), 0).len()
    }

    /// The byte range that this rank sends in `turn`, counted from the start of `piece`.
    fn segment(&self, piece: u64, turn: u64) -> Range<usize> {
        let start = piece * self.piece_elements;
        let end = if piece + 1 == self.pieces {
            self.elements
        } else {
            start + self.piece_elements
        };
        // `turn` is at most 2 * (world - 1), so adding 2 * world prevents an underflow.
        let segment = (self.rank + 2 * self.world - turn) % self.world;
        let elements = part(end - start, self.world, segment);
        self.byte_offset(start + elements.start)..self.byte_offset(start + elements.end)
    }

    fn byte_offset(&self, element: u64) -> usize {
        // `element` indexes a slice, so it fits in `usize`.
        usize::try_from(element).unwrap_or(usize::MAX) * self.element_bytes
    }
}

/// The progress of an operation's send or receive stream.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursor {
    turn: u64,
    /// Bytes transferred in the current turn.
    turn_offset: usize,
    /// Bytes transferred in all turns.
    total: usize,
}

impl Cursor {
    pub(super) fn turn(&self) -> u64 {
        self.turn
    }

    pub(super) fn total(&self) -> usize {
        self.total
    }

    /// What is left of the current turn; empty when all turns are done. Skips turns without bytes.
    pub(super) fn remaining(
        &mut self,
        turns: u64,
        turn_range: impl Fn(u64) -> Range<usize>,
    ) -> Range<usize> {
        while self.turn < turns {
            let bytes = turn_range(self.turn);
            let rest = bytes.start + self.turn_offset..bytes.end;
            if !rest.is_empty() {
                return rest;
            }
            self.turn += 1;
            self.turn_offset = 0;
        }
        0..0
    }

    pub(super) fn advance(&mut self, bytes: usize) {
        self.turn_offset += bytes;
        self.total += bytes;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn layout(rank: u32, world: u32, elements: usize) -> ReduceLayout {
        ReduceLayout::new(Rank(rank), world, elements, Dtype::F32)
    }

    #[test]
    fn remainder_is_merged_into_the_last_piece() {
        let piece = PIECE_BYTES / 4;
        assert_eq!(layout(0, 2, piece).pieces, 1);
        assert_eq!(layout(0, 2, 2 * piece - 1).pieces, 1);
        assert_eq!(layout(0, 2, 2 * piece).pieces, 2);
        assert_eq!(layout(0, 2, 0).turns(), 2);
    }

    proptest! {
        /// Each sent range was received in the previous turn or is the rank's first segment, and
        /// every byte ends up fully reduced.
        #[test]
        fn nothing_is_sent_before_it_is_final(
            world in 2u32..6,
            rank in 0u32..6,
            elements in 0usize..6 * PIECE_BYTES / 4,
        ) {
            let layout = layout(rank % world, world, elements);
            let (mut sent, mut received, mut finished) = (0, 0, 0);
            for turn in 0..layout.turns() {
                let (out, within) = (layout.outgoing(turn), turn % layout.turns_per_piece());
                if within > 0 {
                    prop_assert_eq!(&out, &layout.incoming(turn - 1));
                    // The last byte may be sent exactly when the previous turn is fully received.
                    prop_assert_eq!(layout.head_start(turn) + received, sent + out.len());
                }
                sent += out.len();
                received += layout.incoming(turn).len();
                if !layout.reduces(turn) {
                    finished += layout.incoming(turn).len();
                }
                if within + 1 == layout.turns_per_piece() {
                    // Add the one segment per piece that this rank finishes reducing itself.
                    finished += layout.segment(turn / layout.turns_per_piece(), u64::from(world) - 1).len();
                }
            }
            prop_assert_eq!(finished, elements * 4);
        }
    }
}
