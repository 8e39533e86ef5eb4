//! A part of a cached block, which is read in pieces: a reader may ask for gigabytes, and what the
//! agent holds for it is outside that reader's memory limit.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::stream::block::length;

/// Holds a typical photograph.
const PIECE_BYTES: u64 = 128 << 10;

pub(in crate::stream) struct Content {
    file: File,
    range: Range<u64>,
}

impl Content {
    pub(super) fn open(path: &Path, range: Range<u64>) -> io::Result<Self> {
        let file = File::open(path)?;
        if file.metadata()?.len() < range.end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Self { file, range })
    }

    pub(in crate::stream) fn bytes(&self) -> u64 {
        length(&self.range)
    }

    pub(super) fn truncate(&mut self, bytes: u64) {
        self.range.end = self.range.start + self.bytes().min(bytes);
    }

    /// Equals [`crate::stream::block::checksum`] of all bytes.
    pub(super) fn checksum(&self) -> io::Result<u32> {
        let mut writer = flate2::CrcWriter::new(io::sink());
        self.write_to(&[], &mut writer)?;
        Ok(writer.crc().sum())
    }

    /// Writes `header` together with the first piece, so that a small reply wakes its reader once.
    pub(in crate::stream) fn write_to(
        &self,
        header: &[u8],
        mut sink: impl Write,
    ) -> io::Result<()> {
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
