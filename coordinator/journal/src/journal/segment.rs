//! The name and header of a log segment file, format version 1. All numbers are little-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | `CONVOYWL` |
//! | 8..12 | format version |
//! | 12..16 | CRC-32C of bytes 0..12 and 16..128 |
//! | 16..24 | sequence number of the segment, from 1 |
//! | 24..32 | length of the file |
//! | 32..48 | cluster, replica |
//! | 48..72 | hard state: term, vote, commit |
//! | 72..88 | start of the log: index, term |
//! | 88..104 | end of the log: index, term |
//! | 104..108 | checksum of the previous segment's seal (its last record); 0 for the first |
//! | 108 | 1 if start, end and hard state are reset; 0 if they continue the previous segment |
//! | 109..128 | zero |
//!
//! A header repeats all state of the older segments except their entries, so they can be deleted
//! once those entries are compacted.

use super::record;
use crate::JOURNAL_VERSION;
use crate::bytes::{set_u32, set_u64, u32_at, u64_at};
use crate::error::JournalError;
use crate::types::{HardState, Identity, Position};

/// Bytes before the first record.
pub(super) const HEADER_BYTES: usize = 128;
const MAGIC: [u8; 8] = *b"CONVOYWL";
/// The name of a new segment until its header is durable.
pub(super) const TEMP_SEGMENT: &str = "log.tmp";
/// The preallocated segment that is used when the disk is full.
pub(super) const RESERVE: &str = "reserve.wal";
/// The name of the reserve until it is fully written.
pub(super) const TEMP_RESERVE: &str = "reserve.tmp";

/// The file name of a segment. It is zero-padded so that names sort in sequence order.
pub(super) fn name(sequence: u64) -> String {
    format!("log-{sequence:020}.wal")
}

/// The number in a segment's name; None for other files.
pub(super) fn parse_sequence(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-")?.strip_suffix(".wal")?;
    let is_number = digits.len() == 20 && digits.bytes().all(|digit| digit.is_ascii_digit());
    is_number.then(|| digits.parse().ok()).flatten()
}

/// The bytes available for records in a segment of `length_bytes`, excluding header and seal.
pub(super) fn record_capacity(length_bytes: u64) -> u64 {
    length_bytes.saturating_sub((HEADER_BYTES + record::SEAL_BYTES) as u64)
}

/// The maximum data size of a single entry in a segment of `length_bytes`.
pub(crate) fn entry_capacity(length_bytes: u64) -> u64 {
    let aligned =
        record_capacity(length_bytes) / record::ALIGNMENT as u64 * record::ALIGNMENT as u64;
    aligned.saturating_sub(record::ENTRY_OVERHEAD_BYTES as u64)
}

/// Describes a segment and the state of the log at its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) sequence: u64,
    pub(super) length_bytes: u64,
    pub(super) identity: Identity,
    pub(super) hard_state: HardState,
    /// The entry before the first one that the log still contains.
    pub(super) start: Position,
    pub(super) last: Position,
    /// The checksum of the previous segment's seal, which links the two segments.
    pub(super) chain: u32,
    /// Whether the log restarts with this segment, because a snapshot replaced all earlier entries.
    pub(super) restarts: bool,
}

impl Header {
    /// Returns the encoded header and its checksum, which seeds the checksums of the segment's
    /// records.
    pub(super) fn encode(&self) -> ([u8; HEADER_BYTES], u32) {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        set_u32(&mut bytes, 8, JOURNAL_VERSION);
        let numbers = [
            self.sequence,
            self.length_bytes,
            self.identity.cluster,
            self.identity.replica,
            self.hard_state.term,
            self.hard_state.vote,
            self.hard_state.commit,
            self.start.index,
            self.start.term,
            self.last.index,
            self.last.term,
        ];
        for (field, number) in numbers.into_iter().enumerate() {
            set_u64(&mut bytes, 16 + field * 8, number);
        }
        set_u32(&mut bytes, 104, self.chain);
        bytes[108] = u8::from(self.restarts);
        let checksum = checksum(&bytes);
        set_u32(&mut bytes, 12, checksum);
        (bytes, checksum)
    }

    /// Reads the header of the segment `name` and compares it with the name and the file's length.
    /// Returns the header and its checksum.
    pub(super) fn decode(name: &str, segment: &[u8]) -> Result<(Self, u32), JournalError> {
        let Some(bytes) = segment.get(..HEADER_BYTES) else {
            return Err(JournalError::WrongLength {
                file: name.to_owned(),
                found_bytes: segment.len() as u64,
                expected_bytes: HEADER_BYTES as u64,
            });
        };
        let mut found = [0; 8];
        found.copy_from_slice(&bytes[..8]);
        if found != MAGIC {
            return Err(JournalError::WrongMagic {
                file: name.to_owned(),
                file_kind: "log segment",
                found,
                expected: MAGIC,
            });
        }
        let version = u32_at(bytes, 8);
        if version != JOURNAL_VERSION {
            return Err(JournalError::WrongVersion {
                file: name.to_owned(),
                found: version,
                supported: JOURNAL_VERSION,
            });
        }
        let checksum = checksum(bytes);
        if checksum != u32_at(bytes, 12) {
            let reason = "checksum mismatch in the segment's header";
            return Err(JournalError::corrupt(name, 0, reason));
        }
        let header = Self::decode_fields(bytes);
        header.check_matches_file(name, segment.len() as u64)?;
        Ok((header, checksum))
    }

    fn decode_fields(bytes: &[u8]) -> Self {
        // Fields are counted in units of 8 bytes, in the order of `numbers` in `encode`.
        let number = |field: usize| u64_at(bytes, 16 + field * 8);
        let position = |field: usize| Position {
            index: number(field),
            term: number(field + 1),
        };
        Self {
            sequence: number(0),
            length_bytes: number(1),
            identity: Identity {
                cluster: number(2),
                replica: number(3),
            },
            hard_state: HardState {
                term: number(4),
                vote: number(5),
                commit: number(6),
            },
            start: position(7),
            last: position(9),
            chain: u32_at(bytes, 104),
            restarts: bytes[108] == 1,
        }
    }

    fn check_matches_file(&self, name: &str, length_bytes: u64) -> Result<(), JournalError> {
        if parse_sequence(name) != Some(self.sequence) {
            let reason = format!(
                "the file was renamed: its header identifies it as {}",
                super::segment::name(self.sequence)
            );
            return Err(JournalError::corrupt(name, 16, reason));
        }
        if self.length_bytes != length_bytes {
            return Err(JournalError::WrongLength {
                file: name.to_owned(),
                found_bytes: length_bytes,
                expected_bytes: self.length_bytes,
            });
        }
        Ok(())
    }
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..HEADER_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_zero_padded_and_other_names_do_not_parse() {
        assert_eq!(name(12), "log-00000000000000000012.wal");
        assert_eq!(parse_sequence(&name(u64::MAX)), Some(u64::MAX));
        for other in [
            "log.tmp",
            "reserve.wal",
            "log-12.wal",
            "log-0000000000000000001+.wal",
            "log-99999999999999999999.wal",
            "log-00000000000000000012.wal.bak",
        ] {
            assert_eq!(parse_sequence(other), None, "{other}");
        }
    }

    #[test]
    fn every_bit_flip_in_a_header_is_detected() {
        let header = Header {
            sequence: 3,
            length_bytes: 256,
            identity: Identity {
                cluster: 1,
                replica: 2,
            },
            hard_state: HardState::default(),
            start: Position::default(),
            last: Position { index: 5, term: 4 },
            chain: 9,
            restarts: true,
        };
        let mut bytes = header.encode().0.to_vec();
        bytes.resize(256, 0);
        assert_eq!(Header::decode(&name(3), &bytes).unwrap().0, header);
        for bit in 0..HEADER_BYTES * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Header::decode(&name(3), &bytes).is_err(), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        assert!(Header::decode(&name(4), &bytes).is_err());
        assert!(Header::decode(&name(3), &bytes[..255]).is_err());
    }
}
