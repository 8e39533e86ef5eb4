//! The schedule of a ring operation: which bytes of the buffer a rank sends and receives in each
//! step around the ring. These steps are unrelated to training steps.
//!
//! An all-reduce of `n` ranks splits the buffer into `n` segments and takes `2 * (n - 1)` steps, in
//! which rank `r` sends segments `r, r-1, r-2, ...` modulo `n`. The first half is a
//! reduce-scatter, the second an all-gather (Patarasuk and Yuan, "Bandwidth optimal all-reduce
//! algorithms for clusters of workstations", 2009). A rank forwards what it has just received, so
//! sending may lead receiving by exactly its first segment. A large buffer is first cut into
//! *pieces*, and each piece goes through all of these steps before the next one starts.
//! Bytes are forwarded as they arrive, so a long segment hides the latency of its hop.
//!
//! A broadcast passes the whole buffer along the ring in a single step.

use std::ops::Range;

use convoy_common::ids::Rank;
use convoy_common::partition::part;

use super::halving::Transfer;
use crate::element::Dtype;
use crate::holders::Holders;

/// The size of a piece: small enough that received data is still in the last-level cache when it is
/// forwarded, even if all ranks share that cache.
const PIECE_BYTES: usize = 4 << 20;

/// In a group with shortcuts (large groups, see `halving`), pieces are enlarged so that their
/// segments have at least this size. Sending it takes 0.2 ms at 10 Gbit/s, which is longer than a
/// hop in a data centre, so the links are never idle.
pub(super) const PIPELINED_SEGMENT_BYTES: usize = 256 << 10;

/// Segments of a full piece are a multiple of this many elements, so that they fill whole cache
/// lines.
const ALIGNMENT_ELEMENTS: u64 = 16;

/// The byte ranges that one rank sends and receives in each step.
#[derive(Clone, Debug)]
pub(super) enum Schedule {
    AllReduce(AllReduceSchedule),
    Broadcast(BroadcastSchedule),
    /// Only compares the operation's header with that of the previous rank.
    Header,
    /// One transfer of an all-reduce over direct connections outside the ring; see `halving`.
    Shortcut(Transfer),
}

impl Schedule {
    /// The number of steps in the operation.
    pub(super) fn steps(&self) -> u64 {
        match self {
            Self::AllReduce(all_reduce) => all_reduce.steps(),
            Self::Broadcast(_) | Self::Header | Self::Shortcut(_) => 1,
        }
    }

    /// Whether this step's received values are reduced into the buffer, rather than overwriting it.
    pub(super) fn reduces(&self, step: u64) -> bool {
        match self {
            Self::AllReduce(all_reduce) => all_reduce.reduces(step),
            Self::Broadcast(_) | Self::Header => false,
            Self::Shortcut(transfer) => transfer.reduces,
        }
    }

    /// Bytes of the buffer that are sent in this step.
    pub(super) fn outgoing(&self, step: u64) -> Range<usize> {
        match self {
            Self::AllReduce(all_reduce) => all_reduce.outgoing(step),
            Self::Broadcast(broadcast) => broadcast.whole_buffer_if(broadcast.sends),
            Self::Header => 0..0,
            Self::Shortcut(transfer) => transfer.outgoing.clone(),
        }
    }

    /// Bytes of the buffer that are received in this step.
    pub(super) fn incoming(&self, step: u64) -> Range<usize> {
        match self {
            Self::AllReduce(all_reduce) => all_reduce.incoming(step),
            Self::Broadcast(broadcast) => broadcast.whole_buffer_if(broadcast.receives),
            Self::Header => 0..0,
            Self::Shortcut(transfer) => transfer.incoming.clone(),
        }
    }

    /// How many bytes sending may run ahead of receiving.
    pub(super) fn head_start(&self, step: u64) -> usize {
        match self {
            Self::AllReduce(all_reduce) => all_reduce.head_start(step),
            // A rank that already holds the values has nothing to wait for.
            Self::Broadcast(broadcast) => broadcast.whole_buffer_if(!broadcast.receives).len(),
            Self::Header | Self::Shortcut(_) => self.outgoing(step).len(),
        }
    }

    /// Whether no rank can complete the operation while this one has yet to send `step`.
    pub(super) fn blocks_all_ranks(&self, step: u64) -> bool {
        match self {
            // Every rank depends on every step, except for the steps of the last piece's
            // all-gather. Those are the last `world_size - 1` steps.
            Self::AllReduce(all_reduce) => step + all_reduce.world_size <= all_reduce.steps(),
            Self::Broadcast(_) => false,
            Self::Header => true,
            Self::Shortcut(transfer) => transfer.reduces,
        }
    }
}

/// One rank's role in a broadcast, which may have several sources (`holders`). It receives the
/// whole buffer unless it is a source, and sends it unless the next rank is a source.
#[derive(Clone, Copy, Debug)]
pub(super) struct BroadcastSchedule {
    bytes: usize,
    sends: bool,
    receives: bool,
}

impl BroadcastSchedule {
    pub(super) fn new(rank: Rank, world_size: u32, holders: &Holders, bytes: usize) -> Self {
        let next = Rank((rank.0 + 1) % world_size);
        Self {
            bytes,
            sends: !holders.contains(next),
            receives: !holders.contains(rank),
        }
    }

    /// The whole buffer if `condition` holds, otherwise an empty range.
    fn whole_buffer_if(&self, condition: bool) -> Range<usize> {
        0..if condition { self.bytes } else { 0 }
    }
}

/// One rank's order of segments in an all-reduce.
#[derive(Clone, Copy, Debug)]
pub(super) struct AllReduceSchedule {
    world_size: u64,
    rank: u64,
    elements: u64,
    element_bytes: usize,
    pieces: u64,
    /// The length of every piece but the last, which also takes the remainder. It divides into
    /// equal segments.
    piece_elements: u64,
}

impl AllReduceSchedule {
    pub(super) fn new(
        rank: Rank,
        world_size: u32,
        elements: usize,
        dtype: Dtype,
        min_piece_bytes: usize,
    ) -> Self {
        let (world_size, elements) = (u64::from(world_size), elements as u64);
        let target_elements = (PIECE_BYTES.max(min_piece_bytes) / dtype.bytes()) as u64;
        let piece_elements = target_elements.next_multiple_of(world_size * ALIGNMENT_ELEMENTS);
        Self {
            world_size,
            rank: rank.0.into(),
            elements,
            element_bytes: dtype.bytes(),
            pieces: (elements / piece_elements).max(1),
            piece_elements,
        }
    }

    /// The number of steps. Each sends one segment and receives one.
    pub(super) fn steps(&self) -> u64 {
        self.pieces * self.steps_per_piece()
    }

    fn steps_per_piece(&self) -> u64 {
        2 * (self.world_size - 1)
    }

    /// The piece that `step` belongs to, and the step's index within that piece.
    fn locate(&self, step: u64) -> (u64, u64) {
        (step / self.steps_per_piece(), step % self.steps_per_piece())
    }

    /// Whether this step is in the reduce-scatter half of its piece.
    pub(super) fn reduces(&self, step: u64) -> bool {
        step % self.steps_per_piece() < self.world_size - 1
    }

    /// Bytes of the buffer that are sent in this step.
    pub(super) fn outgoing(&self, step: u64) -> Range<usize> {
        let (piece, step_in_piece) = self.locate(step);
        self.segment(piece, step_in_piece)
    }

    /// The bytes received in this step, which are sent in the piece's next step.
    pub(super) fn incoming(&self, step: u64) -> Range<usize> {
        let (piece, step_in_piece) = self.locate(step);
        self.segment(piece, step_in_piece + 1)
    }

    /// How far sending may lead receiving: the size of this rank's first segment in the current
    /// piece. Earlier pieces have equal segments, so they leave no imbalance.
    pub(super) fn head_start(&self, step: u64) -> usize {
        self.segment(step / self.steps_per_piece(), 0).len()
    }

    /// The byte range that this rank sends in the given step of `piece`.
    fn segment(&self, piece: u64, step_in_piece: u64) -> Range<usize> {
        let start = piece * self.piece_elements;
        let end = if piece + 1 == self.pieces {
            self.elements
        } else {
            start + self.piece_elements
        };
        // Adding `2 * world_size` prevents an underflow, since a piece has fewer steps than that.
        let segment = (self.rank + 2 * self.world_size - step_in_piece) % self.world_size;
        let elements = part(end - start, self.world_size, segment);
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
    step: u64,
    /// Bytes transferred in the current step.
    step_offset: usize,
    /// Bytes transferred in all steps.
    total: usize,
}

impl Cursor {
    pub(super) fn step(&self) -> u64 {
        self.step
    }

    pub(super) fn total(&self) -> usize {
        self.total
    }

    /// What is left of the current step; empty when all steps are done. Skips steps without bytes.
    pub(super) fn remaining(
        &mut self,
        steps: u64,
        step_range: impl Fn(u64) -> Range<usize>,
    ) -> Range<usize> {
        while self.step < steps {
            let bytes = step_range(self.step);
            let rest = bytes.start + self.step_offset..bytes.end;
            if !rest.is_empty() {
                return rest;
            }
            self.step += 1;
            self.step_offset = 0;
        }
        0..0
    }

    pub(super) fn advance(&mut self, bytes: usize) {
        self.step_offset += bytes;
        self.total += bytes;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn schedule(rank: u32, world_size: u32, elements: usize) -> AllReduceSchedule {
        AllReduceSchedule::new(Rank(rank), world_size, elements, Dtype::F32, 0)
    }

    #[test]
    fn remainder_is_merged_into_the_last_piece() {
        let piece = PIECE_BYTES / 4;
        assert_eq!(schedule(0, 2, piece).pieces, 1);
        assert_eq!(schedule(0, 2, 2 * piece - 1).pieces, 1);
        assert_eq!(schedule(0, 2, 2 * piece).pieces, 2);
        assert_eq!(schedule(0, 2, 0).steps(), 2);
    }

    #[test]
    fn hops_of_a_pipelined_buffer_do_not_grow_with_the_group() {
        let bytes = 256 << 20;
        for world_size in [16, 64, 100, 1_024] {
            let piece = world_size as usize * PIPELINED_SEGMENT_BYTES;
            let schedule =
                AllReduceSchedule::new(Rank(3), world_size, bytes / 4, Dtype::F32, piece);
            assert!(schedule.steps() <= (2 * bytes / PIPELINED_SEGMENT_BYTES) as u64);
            assert!(schedule.head_start(0) >= PIPELINED_SEGMENT_BYTES);
        }
    }

    proptest! {
        /// Each sent range was received in the previous step or is the rank's first segment, and
        /// every byte ends up fully reduced.
        #[test]
        fn nothing_is_sent_before_it_is_final(
            world_size in 2u32..6,
            rank in 0u32..6,
            elements in 0usize..6 * PIECE_BYTES / 4,
        ) {
            let schedule = schedule(rank % world_size, world_size, elements);
            let (mut sent, mut received, mut finished) = (0, 0, 0);
            for step in 0..schedule.steps() {
                let (out, within) = (schedule.outgoing(step), step % schedule.steps_per_piece());
                if within > 0 {
                    prop_assert_eq!(&out, &schedule.incoming(step - 1));
                    // The last byte may be sent exactly when the previous step is fully received.
                    prop_assert_eq!(schedule.head_start(step) + received, sent + out.len());
                }
                sent += out.len();
                received += schedule.incoming(step).len();
                if !schedule.reduces(step) {
                    finished += schedule.incoming(step).len();
                }
                if within + 1 == schedule.steps_per_piece() {
                    // Add the one segment per piece that this rank finishes reducing itself.
                    finished += schedule.segment(step / schedule.steps_per_piece(), u64::from(world_size) - 1).len();
                }
            }
            prop_assert_eq!(finished, elements * 4);
        }
    }
}
