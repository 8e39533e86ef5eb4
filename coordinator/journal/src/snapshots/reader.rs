//! Streams the payload of a snapshot file, verifying each chunk's checksum.

use std::io::{self, Read};

use super::format::{
    self, CHUNK_HEADER_BYTES, FIXED_HEADER_BYTES, MAX_CHUNK_BYTES, TRAILER_BYTES, Trailer,
};
use crate::bytes::{to_usize, u32_at};
use crate::disk::{Disk, DiskFile};
use crate::error::JournalError;
use crate::types::{Position, SnapshotMeta};

/// Reads a snapshot's payload. Corruption is reported as an `InvalidData` error that wraps a
/// [`JournalError`]. End of file is reported only once everything is verified.
pub struct SnapshotReader<D: Disk> {
    file: D::File,
    name: String,
    meta: SnapshotMeta,
    /// The header's checksum, which seeds the chunk checksums.
    seed: u32,
    trailer: Trailer,
    /// The current chunk, of which `consumed` bytes have been returned.
    chunk: Vec<u8>,
    consumed: usize,
    /// Where the next chunk begins.
    offset: u64,
    /// The totals of the chunks read so far. They must equal `trailer` at the end.
    progress: Trailer,
}

impl<D: Disk> SnapshotReader<D> {
    pub(super) fn open(disk: &D, position: Position) -> Result<Self, JournalError> {
        let name = super::name(position);
        let read_error = |source| JournalError::io("read", &name, source);
        let file = disk.open(&name).map_err(read_error)?;
        let length = file.len().map_err(read_error)?;
        let min_length = (FIXED_HEADER_BYTES + TRAILER_BYTES) as u64;
        let wrong_length = |expected_bytes| JournalError::WrongLength {
            file: name.clone(),
            found_bytes: length,
            expected_bytes,
        };
        if length < min_length {
            return Err(wrong_length(min_length));
        }
        // The header's length varies. Read its fixed part to learn the length, then read all of it.
        let mut header = vec![0; FIXED_HEADER_BYTES];
        read_exactly(&file, 0, &mut header).map_err(read_error)?;
        let header_bytes = format::decode_header_len(&name, &header)?;
        if length < (header_bytes + TRAILER_BYTES) as u64 {
            return Err(wrong_length((header_bytes + TRAILER_BYTES) as u64));
        }
        header.resize(header_bytes, 0);
        read_exactly(&file, 0, &mut header).map_err(read_error)?;
        let (meta, seed) = format::decode_header(&name, &header)?;
        let end = length - TRAILER_BYTES as u64;
        let mut trailer = [0; TRAILER_BYTES];
        read_exactly(&file, end, &mut trailer).map_err(read_error)?;
        let Some(trailer) = Trailer::decode(&trailer, seed) else {
            let reason = "the trailer is missing: the file is truncated, or its end is damaged";
            return Err(JournalError::corrupt(&name, end, reason));
        };
        if trailer.file_bytes(header_bytes) != length {
            return Err(wrong_length(trailer.file_bytes(header_bytes)));
        }
        Ok(Self {
            file,
            name,
            meta,
            seed,
            trailer,
            chunk: Vec::new(),
            consumed: 0,
            offset: header_bytes as u64,
            progress: Trailer {
                payload_bytes: 0,
                chunks: 0,
            },
        })
    }

    #[must_use]
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// The total payload length.
    #[must_use]
    pub fn payload_bytes(&self) -> u64 {
        self.trailer.payload_bytes
    }

    /// Reads the rest of the file to verify its checksums.
    pub(super) fn verify(mut self) -> Result<SnapshotMeta, JournalError> {
        while self.next_chunk()? {}
        Ok(self.meta)
    }

    /// Reads the next chunk; false at the end.
    fn next_chunk(&mut self) -> Result<bool, JournalError> {
        self.chunk.clear();
        self.consumed = 0;
        if self.progress.chunks == self.trailer.chunks {
            return if self.progress == self.trailer {
                Ok(false)
            } else {
                Err(self
                    .corruption_error("the total size of its chunks does not match its trailer"))
            };
        }
        let read_error = |source| JournalError::io("read", &self.name, source);
        let mut head = [0; CHUNK_HEADER_BYTES];
        read_exactly(&self.file, self.offset, &mut head).map_err(read_error)?;
        let length = to_usize(u64::from(u32_at(&head, 0)));
        let remaining = self.trailer.payload_bytes - self.progress.payload_bytes;
        if length == 0 || length > MAX_CHUNK_BYTES || length as u64 > remaining {
            return Err(self.corruption_error("a chunk has an invalid length"));
        }
        self.chunk.resize(length, 0);
        let payload_offset = self.offset + CHUNK_HEADER_BYTES as u64;
        read_exactly(&self.file, payload_offset, &mut self.chunk).map_err(read_error)?;
        let checksum = format::chunk_checksum(self.seed, self.progress.chunks, &self.chunk);
        if checksum != u32_at(&head, 4) {
            self.chunk.clear();
            return Err(self.corruption_error("checksum mismatch in a chunk"));
        }
        self.offset = payload_offset + length as u64;
        self.progress.payload_bytes += length as u64;
        self.progress.chunks += 1;
        Ok(true)
    }

    fn corruption_error(&self, reason: &str) -> JournalError {
        JournalError::corrupt(&self.name, self.offset, reason)
    }
}

impl<D: Disk> Read for SnapshotReader<D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        if self.consumed == self.chunk.len() {
            let has_more = self
                .next_chunk()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            if !has_more {
                return Ok(0);
            }
        }
        let count = buffer.len().min(self.chunk.len() - self.consumed);
        buffer[..count].copy_from_slice(&self.chunk[self.consumed..self.consumed + count]);
        self.consumed += count;
        Ok(count)
    }
}

fn read_exactly<F: DiskFile>(file: &F, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    if file.read_at(offset, buffer)? < buffer.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}
