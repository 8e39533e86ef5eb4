//! The encoding of one record in a segment (file) of the Raft log, format version 1. All numbers
//! are little-endian.
//!
//! | bytes | what |
//! |---|---|
//! | 0..4 | length of the payload, never 0 |
//! | 4 | kind |
//! | 5..8 | zero |
//! | 8..12 | bytes of the segment that were known to be durable when this was written |
//! | 12..16 | bytes 20..24 of the record before, or the checksum of the segment's header |
//! | 16..20 | CRC-32C of the payload |
//! | 20..24 | CRC-32C of the segment header's checksum, this record's offset, and bytes 0..20 |
//! | 24.. | payload, then zeroes up to a multiple of 8 |
//!
//! The header checksum covers the segment and offset, so a record copied elsewhere is invalid.
//! Bytes 12..16 chain a record to its predecessor, so a stale record whose predecessor was
//! overwritten is invalid too.

use crate::bytes::{set_u32, to_u32, to_usize, u32_at, u64_at};
use crate::types::{EntryKind, HardState, Position};

/// Bytes before the payload.
pub(super) const HEADER_BYTES: usize = 24;
/// Records begin at multiples of this.
pub(super) const ALIGNMENT: usize = 8;
/// The size of a [`Record::Seal`]. Every segment reserves space for one.
pub(super) const SEAL_BYTES: usize = HEADER_BYTES + 8;
/// Payload of an entry before its data: index and term.
const ENTRY_HEAD_BYTES: usize = 16;

/// The size of an entry record, excluding its data.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = HEADER_BYTES + ENTRY_HEAD_BYTES;

// The values of the header's kind byte.
const KIND_HARD_STATE: u8 = 1;
const KIND_COMMAND: u8 = 2;
const KIND_MEMBERSHIP: u8 = 3;
const KIND_START: u8 = 4;
const KIND_SEAL: u8 = 5;

/// The contents of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Record<'a> {
    /// Replaces the hard state.
    HardState(HardState),
    /// A Raft entry. It replaces all entries with the same or a greater index.
    Entry {
        at: Position,
        kind: EntryKind,
        data: &'a [u8],
    },
    /// Compaction or snapshot installation: the log now starts after `start` and ends at index
    /// `last`. If `last == start.index`, all entries are discarded.
    Start { start: Position, last: u64 },
    /// Ends the segment. `next` is the sequence number of the following segment.
    Seal { next: u64 },
}

/// The state of the segment at the point where a record is written.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordContext {
    /// Checksum of the segment's header.
    pub(super) seed: u32,
    /// In bytes from the segment's start.
    pub(super) offset: usize,
    /// The previous record's [`DecodedRecord::checksum`], or `seed` for the first record.
    pub(super) chain: u32,
    /// Bytes of the segment known to be durable.
    pub(super) synced_offset: usize,
}

/// A valid record with the fields of its header.
#[derive(Debug)]
pub(super) struct DecodedRecord<'a> {
    pub(super) record: Record<'a>,
    pub(super) chain: u32,
    pub(super) synced_offset: usize,
    pub(super) checksum: u32,
    /// The offset of the next record.
    pub(super) end: usize,
}

#[derive(Debug)]
pub(super) enum ParseOutcome<'a> {
    Valid(DecodedRecord<'a>),
    /// The header is all zeroes, which marks the end of the written data.
    Zero,
    /// Not a valid record, for the given reason.
    Invalid(&'static str),
}

impl<'a> Record<'a> {
    fn kind(&self) -> u8 {
        match self {
            Self::HardState(_) => KIND_HARD_STATE,
            Self::Entry { kind, .. } => match kind {
                EntryKind::Command => KIND_COMMAND,
                EntryKind::Membership => KIND_MEMBERSHIP,
            },
            Self::Start { .. } => KIND_START,
            Self::Seal { .. } => KIND_SEAL,
        }
    }

    fn payload_bytes(&self) -> usize {
        match self {
            Self::HardState(_) | Self::Start { .. } => 24,
            Self::Entry { data, .. } => ENTRY_HEAD_BYTES + data.len(),
            Self::Seal { .. } => 8,
        }
    }

    /// The record's size in bytes, including header and padding.
    pub(super) fn encoded_len(&self) -> usize {
        (HEADER_BYTES + self.payload_bytes()).next_multiple_of(ALIGNMENT)
    }

    /// Appends the record to `out`. Returns its checksum, which is the next record's `chain`.
    pub(super) fn encode(&self, context: RecordContext, out: &mut Vec<u8>) -> u32 {
        let record_start = out.len();
        out.resize(record_start + HEADER_BYTES, 0);
        // Append the payload after the blank header, and then fill in the header, which covers it.
        // The offsets are those in the table at the top of this file.
        match self {
            Self::HardState(state) => put_u64s(out, &[state.term, state.vote, state.commit]),
            Self::Entry { at, data, .. } => {
                put_u64s(out, &[at.index, at.term]);
                out.extend_from_slice(data);
            }
            Self::Start { start, last } => put_u64s(out, &[start.index, start.term, *last]),
            Self::Seal { next } => put_u64s(out, &[*next]),
        }
        let (header, payload) = out[record_start..].split_at_mut(HEADER_BYTES);
        set_u32(header, 0, to_u32(payload.len()));
        header[4] = self.kind();
        set_u32(header, 8, to_u32(context.synced_offset));
        set_u32(header, 12, context.chain);
        set_u32(header, 16, crc32c::crc32c(payload));
        let checksum = checksum(context.seed, context.offset, header);
        set_u32(header, 20, checksum);
        // Pad with zeroes up to the alignment.
        out.resize(record_start + self.encoded_len(), 0);
        checksum
    }

    fn decode(kind: u8, payload: &'a [u8]) -> Option<Self> {
        let field = |index: usize| u64_at(payload, index * 8);
        let has_fields = |count: usize| payload.len() == count * 8;
        match kind {
            KIND_HARD_STATE if has_fields(3) => Some(Self::HardState(HardState {
                term: field(0),
                vote: field(1),
                commit: field(2),
            })),
            KIND_COMMAND | KIND_MEMBERSHIP if payload.len() >= ENTRY_HEAD_BYTES => {
                Some(Self::Entry {
                    at: position(field(0), field(1)),
                    kind: if kind == KIND_COMMAND {
                        EntryKind::Command
                    } else {
                        EntryKind::Membership
                    },
                    data: &payload[ENTRY_HEAD_BYTES..],
                })
            }
            KIND_START if has_fields(3) => Some(Self::Start {
                start: position(field(0), field(1)),
                last: field(2),
            }),
            KIND_SEAL if has_fields(1) => Some(Self::Seal { next: field(0) }),
            _ => None,
        }
    }
}

/// Parses the record at `offset`. `seed` is the checksum of the segment header.
pub(super) fn parse(segment: &[u8], offset: usize, seed: u32) -> ParseOutcome<'_> {
    let rest = segment.get(offset..).unwrap_or_default();
    let Some((header, body)) = rest.split_at_checked(HEADER_BYTES) else {
        return if rest.iter().all(|byte| *byte == 0) {
            ParseOutcome::Zero
        } else {
            ParseOutcome::Invalid("a record is truncated")
        };
    };
    if header.iter().all(|byte| *byte == 0) {
        return ParseOutcome::Zero;
    }
    if checksum(seed, offset, header) != u32_at(header, 20) {
        return ParseOutcome::Invalid("checksum mismatch in a record's header");
    }
    let length = to_usize(u64::from(u32_at(header, 0)));
    let Some(payload) = body.get(..length) else {
        return ParseOutcome::Invalid("a record extends past the end of the segment");
    };
    if crc32c::crc32c(payload) != u32_at(header, 16) {
        return ParseOutcome::Invalid("checksum mismatch in a record's payload");
    }
    let Some(record) = Record::decode(header[4], payload) else {
        return ParseOutcome::Invalid(
            "a record has a kind or length that this release doesn't know",
        );
    };
    ParseOutcome::Valid(DecodedRecord {
        end: offset + record.encoded_len(),
        record,
        chain: u32_at(header, 12),
        synced_offset: to_usize(u64::from(u32_at(header, 8))),
        checksum: u32_at(header, 20),
    })
}

/// The checksum of a record header, excluding the checksum field itself.
fn checksum(seed: u32, offset: usize, header: &[u8]) -> u32 {
    let mut prefix = [0; 8];
    set_u32(&mut prefix, 0, seed);
    set_u32(&mut prefix, 4, to_u32(offset));
    crc32c::crc32c_append(crc32c::crc32c(&prefix), &header[..20])
}

fn put_u64s(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

fn position(index: u64, term: u64) -> Position {
    Position { index, term }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXT: RecordContext = RecordContext {
        seed: 7,
        offset: 8,
        chain: 11,
        synced_offset: 4,
    };

    fn sample_records(data: &[u8]) -> [Record<'_>; 5] {
        let entry = |kind| Record::Entry {
            at: position(3, 2),
            kind,
            data,
        };
        [
            Record::HardState(HardState {
                term: 1,
                vote: 2,
                commit: 3,
            }),
            entry(EntryKind::Command),
            entry(EntryKind::Membership),
            Record::Start {
                start: position(5, 6),
                last: 7,
            },
            Record::Seal { next: 8 },
        ]
    }

    fn encoded(record: &Record<'_>) -> Vec<u8> {
        let mut bytes = vec![0; CONTEXT.offset];
        record.encode(CONTEXT, &mut bytes);
        bytes
    }

    #[test]
    fn every_record_round_trips() {
        for length in 0..20 {
            for record in sample_records(&vec![9; length]) {
                let bytes = encoded(&record);
                assert_eq!(bytes.len(), CONTEXT.offset + record.encoded_len());
                assert_eq!(bytes.len() % ALIGNMENT, 0);
                let ParseOutcome::Valid(decoded) = parse(&bytes, CONTEXT.offset, CONTEXT.seed)
                else {
                    panic!("{record:?}");
                };
                assert_eq!(decoded.record, record);
                assert_eq!(
                    (decoded.chain, decoded.synced_offset, decoded.end),
                    (11, 4, bytes.len())
                );
            }
        }
        assert_eq!(Record::Seal { next: 1 }.encoded_len(), SEAL_BYTES);
    }

    #[test]
    fn every_bit_flip_outside_the_padding_is_detected() {
        for record in sample_records(b"some data") {
            let bytes = encoded(&record);
            let written = CONTEXT.offset + HEADER_BYTES + record.payload_bytes();
            for bit in CONTEXT.offset * 8..written * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let parse_outcome = parse(&flipped, CONTEXT.offset, CONTEXT.seed);
                assert!(
                    matches!(parse_outcome, ParseOutcome::Invalid(_)),
                    "bit {bit}: {parse_outcome:?}"
                );
            }
        }
    }

    #[test]
    fn record_is_invalid_at_another_offset_or_in_another_segment() {
        let bytes = encoded(&Record::Seal { next: 1 });
        let other = parse(&bytes, CONTEXT.offset, CONTEXT.seed + 1);
        assert!(matches!(other, ParseOutcome::Invalid(_)), "{other:?}");
        let mut moved = vec![0; 8];
        moved.extend(&bytes);
        let moved = parse(&moved, 16, CONTEXT.seed);
        assert!(matches!(moved, ParseOutcome::Invalid(_)), "{moved:?}");
    }

    #[test]
    fn zeroes_mark_the_end_even_if_shorter_than_a_header() {
        assert!(matches!(parse(&[0; 64], 8, 7), ParseOutcome::Zero));
        assert!(matches!(parse(&[0; 64], 56, 7), ParseOutcome::Zero));
        assert!(matches!(parse(&[0; 64], 64, 7), ParseOutcome::Zero));
        assert!(matches!(parse(&[1; 64], 56, 7), ParseOutcome::Invalid(_)));
    }
}
