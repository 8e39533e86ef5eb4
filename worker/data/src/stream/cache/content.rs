//! Sends a byte range of a cached block's file to the worker that asked for it.
//!
//! The range is normally copied in small pieces. A worker may ask for gigabytes, and memory that
//! the node's agent allocates on its behalf does not count toward the worker's memory limit.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::stream::block::{checksum, length};

/// The size of one piece, which is enough for a typical photograph.
const PIECE_BYTES: u64 = 128 << 10;

/// The limit on the total size of a process's [`Buffer`]s. It allows one large photograph for each
/// of 64 data threads.
const MAX_BUFFERED_BYTES: u64 = 256 << 20;

static BUFFERED_BYTES: AtomicU64 = AtomicU64::new(0);

/// A byte range of an open cache file.
pub(in crate::stream) struct Content {
    file: File,
    range: Range<u64>,
    /// The bytes that were read for the checksum, if there was memory to keep them.
    buffer: Option<Buffer>,
}

/// Memory that counts toward [`MAX_BUFFERED_BYTES`] until it is dropped.
struct Buffer(Box<[u8]>);

impl Content {
    pub(super) fn open(path: &Path, range: Range<u64>) -> io::Result<Self> {
        let file = File::open(path)?;
        if file.metadata()?.len() < range.end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Self {
            file,
            range,
            buffer: None,
        })
    }

    pub(in crate::stream) fn bytes(&self) -> u64 {
        length(&self.range)
    }

    pub(super) fn truncate(&mut self, bytes: u64) {
        self.range.end = self.range.start + self.bytes().min(bytes);
    }

    /// Computes the CRC-32 of the range. If memory allows, keeps the bytes for [`Self::write_to`],
    /// so that the file is read only once.
    pub(super) fn checksum(&mut self) -> io::Result<u32> {
        let Some(mut buffer) = Buffer::allocate(self.bytes()) else {
            self.file.seek(SeekFrom::Start(self.range.start))?;
            return checksum((&self.file).take(self.bytes()));
        };
        self.file.read_exact_at(&mut buffer.0, self.range.start)?;
        checksum(&*self.buffer.insert(buffer).0)
    }

    /// Writes `header` together with the first piece, so that a small reply wakes its reader once.
    pub(in crate::stream) fn write_to(
        &self,
        header: &[u8],
        mut sink: impl Write,
    ) -> io::Result<()> {
        let Some(buffer) = &self.buffer else {
            return self.copy_from_file(header, sink);
        };
        let content = &buffer.0[..self.bytes() as usize];
        let (first_piece, rest) = content.split_at(content.len().min(PIECE_BYTES as usize));
        sink.write_all(&[header, first_piece].concat())?;
        sink.write_all(rest)
    }

    fn copy_from_file(&self, header: &[u8], mut sink: impl Write) -> io::Result<()> {
        let mut buffer = header.to_vec();
        let mut rest = self.range.clone();
        loop {
            let piece_bytes = length(&rest).min(PIECE_BYTES);
            let piece_start = buffer.len();
            buffer.resize(piece_start + piece_bytes as usize, 0);
            self.file
                .read_exact_at(&mut buffer[piece_start..], rest.start)?;
            sink.write_all(&buffer)?;
            rest.start += piece_bytes;
            if rest.is_empty() {
                return Ok(());
            }
            buffer.clear();
        }
    }
}

impl Buffer {
    /// Returns `None` if the buffer would exceed the process-wide limit.
    fn allocate(bytes: u64) -> Option<Self> {
        let add = |held: u64| {
            held.checked_add(bytes)
                .filter(|sum| *sum <= MAX_BUFFERED_BYTES)
        };
        let reserved = BUFFERED_BYTES.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        reserved.ok().map(|_| Self(vec![0; bytes as usize].into()))
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        BUFFERED_BYTES.fetch_sub(self.0.len() as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checked_content_is_read_once_unless_the_buffers_are_full() {
        let bytes = Vec::from_iter((0..3 * PIECE_BYTES).map(|offset| (offset % 251) as u8));
        let file = tempfile::NamedTempFile::new().unwrap();
        let open_checked = || {
            std::fs::write(file.path(), &bytes).unwrap();
            let mut content = Content::open(file.path(), 7..bytes.len() as u64).unwrap();
            assert_eq!(content.checksum().unwrap(), checksum(&bytes[7..]).unwrap());
            content.truncate(2 * PIECE_BYTES);
            content
        };
        let assert_reply = |content: Content| {
            let mut reply = Vec::new();
            content.write_to(&bytes[..7], &mut reply).unwrap();
            assert!(reply == bytes[..7 + 2 * PIECE_BYTES as usize]);
        };
        let content = open_checked();
        file.as_file().set_len(0).unwrap();
        assert_reply(content);

        // Leaves a little for the tests that run beside this one.
        let _others = Buffer::allocate(MAX_BUFFERED_BYTES - 2 * PIECE_BYTES).unwrap();
        let content = open_checked();
        assert!(content.buffer.is_none());
        assert_reply(content);
    }
}
