//! The sizes of the log's files, and the free-space threshold below which a replica rejects writes.

use std::fmt;

use crate::error::JournalError;
use crate::journal;

/// Sizes of the log's files. They may change across restarts, because each segment records its own
/// length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalLimits {
    /// The preallocated size of a segment, from [`Self::MIN_SEGMENT_BYTES`] to
    /// [`Self::MAX_SEGMENT_BYTES`]. Larger segments are created less often; smaller ones let
    /// compaction, which deletes whole segments, free space sooner.
    pub segment_bytes: u64,
    /// Length of the segment that is kept in reserve for when the disk is full, so that Raft itself
    /// can still write (votes, terms, its own entries). 0 for none.
    pub reserve_bytes: u64,
    /// Client writes should be rejected while fewer bytes than this are free.
    pub min_free_bytes: u64,
}

impl JournalLimits {
    /// Enough for a header and a few records.
    pub const MIN_SEGMENT_BYTES: u64 = 512;
    /// Segment offsets are stored in 32 bits, and recovery reads a whole segment into memory.
    pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;

    /// The maximum data size of an entry, which must fit in both a regular segment and the reserve.
    #[must_use]
    pub fn max_entry_bytes(&self) -> u64 {
        let min_bytes = match self.reserve_bytes {
            0 => self.segment_bytes,
            reserve => self.segment_bytes.min(reserve),
        };
        journal::entry_capacity(min_bytes)
    }

    /// Checks that the sizes are within the allowed range.
    pub(crate) fn check(&self) -> Result<(), JournalError> {
        let (min_bytes, max_bytes) = (Self::MIN_SEGMENT_BYTES, Self::MAX_SEGMENT_BYTES);
        let in_range = |bytes: u64| (min_bytes..=max_bytes).contains(&bytes);
        if in_range(self.segment_bytes) && (self.reserve_bytes == 0 || in_range(self.reserve_bytes))
        {
            return Ok(());
        }
        let reason = format!(
            "the segment size must be {min_bytes} to {max_bytes} bytes (got {}), and the reserve must be 0 or in the same range (got {})",
            self.segment_bytes, self.reserve_bytes
        );
        Err(JournalError::misuse("the log", reason))
    }
}

impl Default for JournalLimits {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            reserve_bytes: 16 << 20,
            // Enough for the next two segments and a snapshot.
            min_free_bytes: 256 << 20,
        }
    }
}

/// The disk space available to the journal. Its `Display` output explains why writes are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalSpace {
    /// Bytes that may still be allocated.
    pub free_bytes: u64,
    /// Client writes are rejected below this much free space.
    pub min_free_bytes: u64,
    /// Bytes that are held in reserve now.
    pub reserve_bytes: u64,
    /// Bytes that should be held in reserve.
    pub reserve_target_bytes: u64,
}

impl JournalSpace {
    /// Whether new writes of clients can be accepted.
    #[must_use]
    pub fn is_enough(&self) -> bool {
        self.free_bytes >= self.min_free_bytes && self.reserve_bytes >= self.reserve_target_bytes
    }
}

impl fmt::Display for JournalSpace {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "only {} bytes are free on the disk of the data folder; writes are refused below {} bytes",
            self.free_bytes, self.min_free_bytes
        )?;
        if self.reserve_bytes < self.reserve_target_bytes {
            write!(
                out,
                "; the {} bytes reserved for emergencies are down to {}",
                self.reserve_target_bytes, self.reserve_bytes
            )?;
        }
        Ok(())
    }
}
