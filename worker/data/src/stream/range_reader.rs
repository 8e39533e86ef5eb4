//! Implements `Read` and `Seek` for a remote file with range requests, so that a tar or Parquet
//! shard can be indexed without downloading it to disk.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::{Arc, Mutex};

use convoy_inputs::Progress;
use convoy_stores::{Remote, RemoteFile};

use crate::files::locked;

/// Each clone has its own position, but all clones share one buffer.
#[derive(Clone)]
pub(crate) struct RangeReader {
    remote: Arc<Remote>,
    file: RemoteFile,
    progress: Arc<Progress>,
    min_request_bytes: u64,
    position: u64,
    /// The latest response, as its offset in the file and its bytes.
    buffer: Arc<Mutex<(u64, Vec<u8>)>>,
}

impl RangeReader {
    pub(super) fn new(
        remote: &Arc<Remote>,
        file: &RemoteFile,
        min_request_bytes: u64,
        progress: &Arc<Progress>,
    ) -> Self {
        Self {
            remote: Arc::clone(remote),
            file: file.clone(),
            progress: Arc::clone(progress),
            min_request_bytes,
            position: 0,
            buffer: Arc::default(),
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.file.bytes.unwrap_or(0)
    }

    pub(crate) fn at(&self, position: u64) -> Self {
        Self {
            position,
            ..self.clone()
        }
    }

    /// Fetches up to `bytes` from the current position. Retries while the store is unavailable.
    fn fetch(&self, bytes: u64) -> io::Result<Vec<u8>> {
        // Advancing by 0 fails once the work has been cancelled, which ends the retries.
        let on_retry = |_: &str| self.progress.advance(0).is_ok();
        let range = self.position..(self.position + bytes).min(self.length());
        let fetched = self.remote.read_range(&self.file, range, &on_retry);
        self.progress.advance(0).map_err(io::Error::other)?;
        fetched.map_err(io::Error::other)
    }
}

impl Read for RangeReader {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.length() {
            return Ok(0);
        }
        let (start, bytes) = &mut *locked(&self.buffer);
        if !(*start..*start + bytes.len() as u64).contains(&self.position) {
            *bytes = self.fetch(self.min_request_bytes.max(output.len() as u64))?;
            *start = self.position;
        }
        let count = (&bytes[(self.position - *start) as usize..]).read(output)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for RangeReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = match to {
            SeekFrom::Start(position) => position,
            SeekFrom::End(offset) => self.length().saturating_add_signed(offset),
            SeekFrom::Current(offset) => self.position.saturating_add_signed(offset),
        };
        Ok(self.position)
    }
}
