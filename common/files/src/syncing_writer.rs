//! Syncs large files incrementally while they are written, so that they don't stall other users of
//! the disk.

use std::fs::File;
use std::io::{self, Write};

/// A concurrent small fsync, such as a coordinator's on every decision, waits for only this much
/// data instead of a whole checkpoint: 40 ms instead of 1.2 s during a 700 MB write, which takes
/// 1.9 s either way (virtual disk, ext4).
const SYNC_INTERVAL_BYTES: usize = 8 << 20;

/// Syncs the file after every [`SYNC_INTERVAL_BYTES`]. The caller must call `sync` for the
/// remainder.
pub(crate) struct SyncingWriter {
    file: File,
    unsynced_bytes: usize,
}

impl SyncingWriter {
    pub(crate) fn new(file: File) -> Self {
        Self {
            file,
            unsynced_bytes: 0,
        }
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

impl Write for SyncingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_INTERVAL_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        let length = bytes.len().min(SYNC_INTERVAL_BYTES - self.unsynced_bytes);
        let written = self.file.write(bytes.get(..length).unwrap_or_default())?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};

    use super::*;

    #[test]
    fn content_is_intact_for_any_write_size() {
        let file = tempfile::tempfile().unwrap();
        let mut writer = SyncingWriter::new(file.try_clone().unwrap());
        let mut expected = Vec::new();
        for (number, bytes) in [1, SYNC_INTERVAL_BYTES - 1, 3, 2 * SYNC_INTERVAL_BYTES + 5]
            .into_iter()
            .enumerate()
        {
            let part = vec![number as u8 + 1; bytes];
            writer.write_all(&part).unwrap();
            assert!(writer.unsynced_bytes <= SYNC_INTERVAL_BYTES);
            expected.extend(part);
        }
        writer.sync().unwrap();
        let mut actual = Vec::new();
        let mut file = file;
        file.rewind().unwrap();
        file.read_to_end(&mut actual).unwrap();
        assert!(actual == expected, "{} bytes", actual.len());
    }
}
