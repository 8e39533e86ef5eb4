//! The active segment: the file of the Raft log to which records are currently appended.

use super::record::{Record, RecordContext, SEAL_BYTES};
use super::replay::ActiveTail;
use super::segment::{self, Header};
use crate::bytes::to_usize;

/// An open segment and its write offset.
pub(super) struct ActiveSegment<F> {
    pub(super) name: String,
    pub(super) file: F,
    pub(super) sequence: u64,
    length: usize,
    /// The checksum of the segment header, which seeds the checksums of its records.
    seed: u32,
    /// The checksum of the last record, to which the next one is chained.
    chain: u32,
    offset: usize,
    /// The segment is durable up to this offset.
    synced_offset: usize,
}

impl<F> ActiveSegment<F> {
    /// Wraps an empty segment whose header is durable.
    pub(super) fn new(header: &Header, seed: u32, file: F) -> Self {
        Self {
            name: segment::name(header.sequence),
            file,
            sequence: header.sequence,
            length: to_usize(header.length_bytes),
            seed,
            chain: seed,
            offset: segment::HEADER_BYTES,
            synced_offset: segment::HEADER_BYTES,
        }
    }

    /// Continues a replayed segment, all of which is durable.
    pub(super) fn resume(active_tail: ActiveTail, file: F) -> Self {
        Self {
            chain: active_tail.chain,
            offset: active_tail.offset,
            synced_offset: active_tail.offset,
            ..Self::new(&active_tail.header, active_tail.seed, file)
        }
    }

    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    pub(super) fn is_synced(&self) -> bool {
        self.synced_offset == self.offset
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.offset > self.length / 2
    }

    /// Whether `bytes` of records fit, leaving space for the seal record that ends a segment.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.offset + bytes + SEAL_BYTES <= self.length
    }

    /// How many of `records` fit, leaving space for the seal record.
    pub(super) fn count_fitting(&self, records: &[Record<'_>]) -> usize {
        let mut bytes = 0;
        records
            .iter()
            .take_while(|record| {
                bytes += record.encoded_len();
                self.fits(bytes)
            })
            .count()
    }

    /// Encodes `records` into `out` for writing at [`offset`](Self::offset). Returns the last
    /// record's checksum.
    pub(super) fn encode(&self, records: &[Record<'_>], out: &mut Vec<u8>) -> u32 {
        let start = out.len();
        let mut chain = self.chain;
        for record in records {
            let context = RecordContext {
                seed: self.seed,
                offset: self.offset + out.len() - start,
                chain,
                synced_offset: self.synced_offset,
            };
            chain = record.encode(context, out);
        }
        chain
    }

    /// Moves the write offset past the encoded records, once they are written.
    pub(super) fn advance(&mut self, bytes: usize, chain: u32) {
        self.offset += bytes;
        self.chain = chain;
    }

    pub(super) fn mark_synced(&mut self) {
        self.synced_offset = self.offset;
    }
}
