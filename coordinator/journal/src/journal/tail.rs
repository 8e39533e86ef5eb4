//! Decides whether the bytes after the last valid record of the log are a torn write or corruption.
//!
//! Unsynced writes can reach the disk in any order, so a valid record after a gap does not prove
//! corruption. But each record stores how much of the segment was durable when it was written. If
//! that range includes the gap, durable data was lost. Otherwise the tail was never acknowledged
//! and can be discarded.

use super::record::{self, ALIGNMENT, ParseOutcome, Record};
use crate::disk::DiskFile;

/// Evidence from later records that an invalid record had been durable.
pub(super) struct CorruptionProof {
    /// The greatest entry index among the later records, or 0 if there is none.
    pub(super) last_index: u64,
}

/// Searches past `offset` for a record that was written after the data at `offset` became durable.
/// `seed` is the checksum of the segment's header, which seeds the checksums of its records.
pub(super) fn find_corruption(segment: &[u8], offset: usize, seed: u32) -> Option<CorruptionProof> {
    let end = offset + torn_bytes(segment, offset);
    let mut is_proven = false;
    let mut last_index = 0;
    // The length of the invalid record can't be trusted, so try every offset at which a record
    // could begin.
    for record_offset in (offset..end).step_by(ALIGNMENT) {
        if let ParseOutcome::Valid(decoded) = record::parse(segment, record_offset, seed) {
            is_proven |= decoded.synced_offset > offset;
            if let Record::Entry { at, .. } = decoded.record {
                last_index = last_index.max(at.index);
            }
        }
    }
    is_proven.then_some(CorruptionProof { last_index })
}

/// The number of bytes from `offset` through the last non-zero byte.
pub(super) fn torn_bytes(segment: &[u8], offset: usize) -> usize {
    static ZERO_PAGE: [u8; 4096] = [0; 4096];
    let rest = segment.get(offset..).unwrap_or_default();
    // A segment usually ends in megabytes of zeroes, so compare a page at a time.
    let pages = rest.rchunks(ZERO_PAGE.len());
    let empty = pages.take_while(|page| Some(*page) == ZERO_PAGE.get(..page.len()));
    let zeroes: usize = empty.map(<[u8]>::len).sum();
    let filled = rest.get(..rest.len() - zeroes).unwrap_or_default();
    let last = filled.iter().rposition(|byte| *byte != 0);
    last.map_or(0, |last| last + 1)
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Zeroes a torn tail. The caller must sync before appending: otherwise remains of the tail could
/// combine with the new data into valid records after a crash.
pub(super) fn erase<F: DiskFile>(file: &mut F, offset: usize, bytes: usize) -> std::io::Result<()> {
    static ZERO_BLOCK: [u8; 64 * 1024] = [0; 64 * 1024];
    let mut done = 0;
    while done < bytes {
        let count = (bytes - done).min(ZERO_BLOCK.len());
        file.write_at((offset + done) as u64, &ZERO_BLOCK[..count])?;
        done += count;
    }
    Ok(())
}
