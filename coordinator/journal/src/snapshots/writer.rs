//! Writes a snapshot to a temporary file in checksummed chunks, then renames it atomically.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::format::{self, CHUNK_BYTES, Trailer};
use crate::bytes::to_u32;
use crate::disk::{Disk, DiskFile};
use crate::error::{self, JournalError};
use crate::types::SnapshotMeta;

/// Syncing this often limits how much dirty data a concurrent fsync of the log has to wait for.
const SYNC_EVERY_BYTES: u64 = 4 << 20;

/// Writes a snapshot's payload. The file is deleted if a write fails or the writer is dropped
/// before [`finish`](Self::finish).
pub struct SnapshotWriter<D: Disk> {
    disk: Arc<D>,
    file: D::File,
    temp_name: String,
    name: String,
    /// The header's checksum, which seeds the chunk checksums.
    seed: u32,
    /// A chunk that is not full yet.
    chunk: Vec<u8>,
    offset: u64,
    unsynced_bytes: u64,
    /// The totals of the chunks written so far, which become the file's trailer.
    written: Trailer,
    state: WriterState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriterState {
    Open,
    /// The file is missing bytes.
    WriteFailed,
    /// It is unknown which bytes are durable, even if later syncs succeed.
    SyncFailed,
    Renamed,
}

impl<D: Disk> SnapshotWriter<D> {
    pub(super) fn create(
        disk: Arc<D>,
        next_temp_id: &AtomicU64,
        meta: &SnapshotMeta,
    ) -> Result<Self, JournalError> {
        let name = super::name(meta.position());
        let Some((header, seed)) = format::encode_header(meta) else {
            return Err(JournalError::misuse(
                &name,
                "the snapshot lists too many coordinators",
            ));
        };
        let number = next_temp_id.fetch_add(1, Ordering::Relaxed);
        let temp_name = super::temp_name(meta.position(), number);
        let file = disk
            .create(&temp_name, 0)
            .map_err(|source| write_error(&*disk, "create", &name, 0, source))?;
        let mut writer = Self {
            disk,
            file,
            temp_name,
            name,
            seed,
            chunk: Vec::with_capacity(CHUNK_BYTES),
            offset: 0,
            unsynced_bytes: 0,
            written: Trailer {
                payload_bytes: 0,
                chunks: 0,
            },
            state: WriterState::Open,
        };
        writer
            .append(&header)
            .map_err(|source| writer.write_error("write", header.len(), source))?;
        Ok(writer)
    }

    /// Publishes the snapshot atomically and durably, replacing any with the same position.
    ///
    /// # Errors
    /// If the disk is full or fails; the temporary file is then deleted. A failed sync is fatal.
    pub fn finish(mut self) -> Result<(), JournalError> {
        let buffered = self.chunk.len();
        self.check_not_failed()?;
        self.flush_chunk()
            .and_then(|()| self.append(&self.written.encode(self.seed)))
            .map_err(|source| {
                self.write_error("write", buffered + format::TRAILER_BYTES, source)
            })?;
        self.file
            .sync()
            .and_then(|()| self.disk.rename(&self.temp_name, &self.name))
            .inspect(|()| self.state = WriterState::Renamed)
            .and_then(|()| self.disk.sync_folder())
            .map_err(|source| JournalError::fatal("finish writing", &self.name, source))
    }

    /// Bytes of payload so far.
    #[must_use]
    pub fn payload_bytes(&self) -> u64 {
        self.written.payload_bytes + self.chunk.len() as u64
    }

    /// Fails if any earlier write or sync failed.
    fn check_not_failed(&self) -> Result<(), JournalError> {
        let earlier_failure = || io::Error::other("an earlier write to it failed");
        match self.state {
            WriterState::Open | WriterState::Renamed => Ok(()),
            WriterState::WriteFailed => {
                Err(JournalError::io("finish", &self.name, earlier_failure()))
            }
            WriterState::SyncFailed => {
                Err(JournalError::fatal("sync", &self.name, earlier_failure()))
            }
        }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file
            .write_at(self.offset, bytes)
            .inspect_err(|_| self.state = WriterState::WriteFailed)?;
        self.offset += bytes.len() as u64;
        self.unsynced_bytes += bytes.len() as u64;
        Ok(())
    }

    /// Writes the chunk, unless it is empty.
    fn flush_chunk(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::take(&mut self.chunk);
        let checksum = format::chunk_checksum(self.seed, self.written.chunks, &chunk);
        let mut bytes = Vec::with_capacity(format::CHUNK_HEADER_BYTES + chunk.len());
        bytes.extend_from_slice(&to_u32(chunk.len()).to_le_bytes());
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes.extend_from_slice(&chunk);
        self.append(&bytes)?;
        self.written.payload_bytes += chunk.len() as u64;
        self.written.chunks += 1;
        // Reuse the allocation for the next chunk.
        self.chunk = chunk;
        self.chunk.clear();
        if self.unsynced_bytes >= SYNC_EVERY_BYTES {
            self.file
                .sync()
                .inspect_err(|_| self.state = WriterState::SyncFailed)?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    fn write_error(
        &self,
        operation: &'static str,
        bytes: usize,
        source: io::Error,
    ) -> JournalError {
        write_error(&*self.disk, operation, &self.name, bytes, source)
    }
}

/// Converts a write error. It is not fatal, because only the temporary file is affected.
fn write_error<D: Disk>(
    disk: &D,
    operation: &'static str,
    name: &str,
    bytes: usize,
    source: io::Error,
) -> JournalError {
    if error::is_full(&source) {
        return JournalError::Full {
            file: name.to_owned(),
            needed_bytes: bytes as u64,
            free_bytes: disk.free_bytes().unwrap_or(0),
        };
    }
    JournalError::io(operation, name, source)
}

impl<D: Disk> Write for SnapshotWriter<D> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check_not_failed().map_err(io::Error::other)?;
        if self.chunk.len() == CHUNK_BYTES {
            self.flush_chunk()?;
        }
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Does nothing: the snapshot is neither durable nor visible before [`finish`](Self::finish).
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<D: Disk> Drop for SnapshotWriter<D> {
    fn drop(&mut self) {
        if self.state != WriterState::Renamed {
            // If this fails, the file is removed at the next start.
            let _ = self.disk.remove(&self.temp_name);
        }
    }
}
