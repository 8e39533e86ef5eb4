//! The snapshot file format, version 1: a header, checksummed chunks and a trailer. All numbers are
//! little-endian.
//!
//! | header | what |
//! |---|---|
//! | 0..8 | `CONVOYSN` |
//! | 8..12 | format version |
//! | 12..16 | CRC-32C of bytes 0..12 and 16 to the header's end |
//! | 16..20 | length of the header |
//! | 20..24 | 1 if a joint configuration ends by itself, 0 otherwise |
//! | 24..40 | index and term of the last entry |
//! | 40..56 | how many voters, learners, outgoing voters and next learners |
//! | 56.. | their ids, 8 bytes each |
//!
//! Each chunk is its length (4 bytes, never 0), a CRC-32C (4 bytes) and its payload. The CRC covers
//! the header's checksum, the chunk's index, its length and the payload.
//!
//! The trailer is 4 zero bytes, a CRC-32C (4 bytes), the total payload length (8 bytes) and the
//! chunk count (8 bytes). The CRC covers the header's checksum and the last two fields.

use crate::SNAPSHOT_VERSION;
use crate::bytes::{set_u32, set_u64, to_u32, to_usize, u32_at, u64_at};
use crate::error::JournalError;
use crate::types::{Position, SnapshotMeta};

const MAGIC: [u8; 8] = *b"CONVOYSN";
/// The size of the header without the member ids.
pub(super) const FIXED_HEADER_BYTES: usize = 56;
/// Raft groups have 3 to 7 members, or twice that during a change. A count above this limit means
/// corruption.
const MAX_MEMBERS: usize = 1024;
/// Length and checksum of a chunk.
pub(super) const CHUNK_HEADER_BYTES: usize = 8;
/// The payload size of the chunks that this release writes.
pub(super) const CHUNK_BYTES: usize = 256 * 1024;
/// The largest chunk payload accepted when reading. A larger one means corruption.
pub(super) const MAX_CHUNK_BYTES: usize = 4 << 20;
pub(super) const TRAILER_BYTES: usize = 24;

/// Returns the encoded header and its checksum, or `None` if there are too many members.
pub(super) fn encode_header(meta: &SnapshotMeta) -> Option<(Vec<u8>, u32)> {
    let groups = [
        &meta.voters,
        &meta.learners,
        &meta.voters_outgoing,
        &meta.learners_next,
    ];
    let members: usize = groups.iter().map(|group| group.len()).sum();
    if members > MAX_MEMBERS {
        return None;
    }
    let mut bytes = vec![0; FIXED_HEADER_BYTES];
    bytes[..8].copy_from_slice(&MAGIC);
    set_u32(&mut bytes, 8, SNAPSHOT_VERSION);
    set_u32(&mut bytes, 16, to_u32(FIXED_HEADER_BYTES + members * 8));
    set_u32(&mut bytes, 20, u32::from(meta.auto_leave));
    set_u64(&mut bytes, 24, meta.index);
    set_u64(&mut bytes, 32, meta.term);
    for (group_index, group) in groups.into_iter().enumerate() {
        set_u32(&mut bytes, 40 + group_index * 4, to_u32(group.len()));
        for id in group {
            bytes.extend_from_slice(&id.to_le_bytes());
        }
    }
    let checksum = header_checksum(&bytes);
    set_u32(&mut bytes, 12, checksum);
    Some((bytes, checksum))
}

/// Checks the magic and version in `head`, the fixed part of the header, and returns the full
/// header length.
pub(super) fn decode_header_len(name: &str, head: &[u8]) -> Result<usize, JournalError> {
    let mut found = [0; 8];
    found.copy_from_slice(&head[..8]);
    if found != MAGIC {
        return Err(JournalError::WrongMagic {
            file: name.to_owned(),
            file_kind: "snapshot",
            found,
            expected: MAGIC,
        });
    }
    let version = u32_at(head, 8);
    if version != SNAPSHOT_VERSION {
        return Err(JournalError::WrongVersion {
            file: name.to_owned(),
            found: version,
            supported: SNAPSHOT_VERSION,
        });
    }
    let length = to_usize(u64::from(u32_at(head, 16)));
    let max_length = FIXED_HEADER_BYTES + MAX_MEMBERS * 8;
    if !(FIXED_HEADER_BYTES..=max_length).contains(&length) {
        let reason = format!(
            "the header must be {FIXED_HEADER_BYTES} to {max_length} bytes long (got {length})"
        );
        return Err(JournalError::corrupt(name, 16, reason));
    }
    Ok(length)
}

/// Decodes the full header of the file `name`. Returns the metadata and the header's checksum.
pub(super) fn decode_header(
    name: &str,
    header: &[u8],
) -> Result<(SnapshotMeta, u32), JournalError> {
    let checksum = header_checksum(header);
    if checksum != u32_at(header, 12) {
        let reason = "checksum mismatch in the snapshot's header";
        return Err(JournalError::corrupt(name, 0, reason));
    }
    let (ids, _) = header[FIXED_HEADER_BYTES..].as_chunks::<8>();
    let mut ids = ids.iter().map(|bytes| u64_at(bytes, 0));
    // Each call takes its ids from the front of `ids`, so the calls must be in file order.
    let mut group = |group_index: usize| -> Vec<u64> {
        let count = to_usize(u64::from(u32_at(header, 40 + group_index * 4)));
        ids.by_ref().take(count).collect()
    };
    let meta = SnapshotMeta {
        index: u64_at(header, 24),
        term: u64_at(header, 32),
        voters: group(0),
        learners: group(1),
        voters_outgoing: group(2),
        learners_next: group(3),
        auto_leave: u32_at(header, 20) == 1,
    };
    let Position { index, term } = meta.position();
    if super::parse_position(name) != Some(meta.position()) {
        let reason =
            format!("the file was renamed: its header is for entry {index} of term {term}");
        return Err(JournalError::corrupt(name, 24, reason));
    }
    Ok((meta, checksum))
}

fn header_checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..])
}

/// `seed` is the header's checksum, which ties the chunk to its file.
pub(super) fn chunk_checksum(seed: u32, index: u64, payload: &[u8]) -> u32 {
    let mut prefix = [0; 16];
    set_u32(&mut prefix, 0, seed);
    set_u64(&mut prefix, 4, index);
    set_u32(&mut prefix, 12, to_u32(payload.len()));
    crc32c::crc32c_append(crc32c::crc32c(&prefix), payload)
}

/// The totals at the end of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Trailer {
    pub(super) payload_bytes: u64,
    pub(super) chunks: u64,
}

impl Trailer {
    pub(super) fn encode(self, seed: u32) -> [u8; TRAILER_BYTES] {
        let mut bytes = [0; TRAILER_BYTES];
        set_u64(&mut bytes, 8, self.payload_bytes);
        set_u64(&mut bytes, 16, self.chunks);
        let checksum = trailer_checksum(seed, &bytes);
        set_u32(&mut bytes, 4, checksum);
        bytes
    }

    /// Returns `None` if `bytes` is not a valid trailer.
    pub(super) fn decode(bytes: &[u8; TRAILER_BYTES], seed: u32) -> Option<Self> {
        let is_valid = u32_at(bytes, 0) == 0 && u32_at(bytes, 4) == trailer_checksum(seed, bytes);
        is_valid.then(|| Self {
            payload_bytes: u64_at(bytes, 8),
            chunks: u64_at(bytes, 16),
        })
    }

    /// The file length that this trailer implies.
    pub(super) fn file_bytes(self, header_bytes: usize) -> u64 {
        let chunk_headers = self.chunks.saturating_mul(CHUNK_HEADER_BYTES as u64);
        let fixed = (header_bytes + TRAILER_BYTES) as u64;
        chunk_headers
            .saturating_add(self.payload_bytes)
            .saturating_add(fixed)
    }
}

fn trailer_checksum(seed: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&seed.to_le_bytes()), &bytes[8..])
}
