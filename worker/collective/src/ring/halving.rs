//! The schedule of an all-reduce in a logarithmic number of hops: a reduce-scatter by recursive
//! halving, then the same transfers in reverse as an all-gather. It uses *shortcuts*, which are
//! direct connections to *partners* outside the ring (see `convoy_common::topology`).
//!
//! Each round merges two halves into one subgroup. After a merge of `n` members, the member at
//! position `p` holds the `p`-th of `n` parts of their sum. That part lies within the part that it
//! held before, even if the halves differ in size by one. So a member only has to send the rest of
//! its old part to its partners, and the group sends no more in total than it would around the
//! ring. The nearest ranks, which often share a host, exchange the most data.
//!
//! Parts consist of whole blocks of `BLOCK_BYTES`. A buffer of a single block therefore travels up
//! a binomial tree to rank 0 and down again, in `2 * (n - 1)` messages.
//!
//! **Invariant:** each sum is computed by one member and copied to the others, so that all members
//! get bit-identical results.

use std::ops::Range;

use convoy_common::topology::Partner;

use super::schedule::PIPELINED_SEGMENT_BYTES;

/// The smallest part of a buffer. Transmitting this much takes about as long as a message's
/// latency, so smaller parts would add messages without saving time.
const BLOCK_BYTES: usize = 32 << 10;

/// Halving is used if the ring's segments would be smaller than this times the group size. It saves
/// more hops in larger groups, but its long transfers use the CPU's caches less efficiently than
/// the ring does. Without network latency, the two break even at about 1.5 KiB per member (measured
/// on loopback with 5 to 64 members), so this value leaves a wide margin.
const SEGMENT_BYTES_PER_MEMBER: usize = 768;

/// Whether a buffer of `bytes` is reduced over shortcuts instead of the ring, because its ring
/// segments would be short. All members must decide the same way, even if they run different
/// builds.
pub(super) fn beats_ring(bytes: usize, world: u32) -> bool {
    let world = world as usize;
    let segment_bytes = (world * SEGMENT_BYTES_PER_MEMBER).min(PIPELINED_SEGMENT_BYTES);
    (1..world * segment_bytes).contains(&bytes)
}

/// The bytes that a member exchanges with one partner. Either range may be empty.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    pub(super) outgoing: Range<usize>,
    pub(super) incoming: Range<usize>,
    /// Whether received values are reduced into the buffer, rather than overwriting it.
    pub(super) reduces: bool,
}

impl Transfer {
    /// The transfer with `partner` in the reduce-scatter of a buffer of `bytes`.
    pub(super) fn scatter(partner: &Partner, bytes: usize) -> Self {
        let size = partner.merged_size;
        // The bytes that the member at position `from` held before the merge, and that the member
        // at position `to` keeps after it. Positions are those in the merged subgroup. It
        // interleaves the two halves, so `from / 2` was the member's position in its own half.
        let moved = |from: u32, to: u32| {
            // The lower half has the even positions, and the extra member if there is one.
            let half_size = (size + 1 - from % 2) / 2;
            let (held, kept) = (part(bytes, half_size, from / 2), part(bytes, size, to));
            // The intersection of both ranges, which may be empty.
            let start = held.start.max(kept.start);
            start..held.end.min(kept.end).max(start)
        };
        Self {
            outgoing: moved(partner.own_position, partner.position),
            incoming: moved(partner.position, partner.own_position),
            reduces: true,
        }
    }

    /// The transfer with `partner` in the all-gather.
    pub(super) fn gather(partner: &Partner, bytes: usize) -> Self {
        let scatter = Self::scatter(partner, bytes);
        Self {
            outgoing: scatter.incoming,
            incoming: scatter.outgoing,
            reduces: false,
        }
    }
}

/// The byte range of part `index` out of `parts`. Each boundary depends only on the fraction `index
/// / parts`, so parts stay nested within coarser parts despite rounding to blocks.
fn part(bytes: usize, parts: u32, index: u32) -> Range<usize> {
    let blocks = bytes.div_ceil(BLOCK_BYTES);
    let boundary = |index: u32| {
        let block = (blocks * index as usize).div_ceil(parts as usize);
        (block * BLOCK_BYTES).min(bytes)
    };
    boundary(index)..boundary(index + 1)
}

#[cfg(test)]
mod tests;
