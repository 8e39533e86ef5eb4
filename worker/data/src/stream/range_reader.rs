//! Implements `Read` and `Seek` with range requests, so that a tar or Parquet shard can be parsed
//! without downloading it to disk.

use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use convoy_inputs::Progress;
use convoy_stores::{Remote, RemoteFile};

use crate::files::locked;

type Fetch = dyn Fn(Range<u64>) -> io::Result<Vec<u8>> + Send + Sync;

/// Each clone has its own position, but all clones share one buffer.
#[derive(Clone)]
pub(crate) struct RangeReader {
    fetch: Arc<Fetch>,
    length: u64,
    min_request_bytes: u64,
    position: u64,
    /// The latest response, as its offset in the file and its bytes.
    buffer: Arc<Mutex<(u64, Vec<u8>)>>,
    failure: Arc<Mutex<Option<String>>>,
}

impl RangeReader {
    /// Retries while the store is unavailable.
    pub(super) fn new(
        remote: &Arc<Remote>,
        file: &RemoteFile,
        min_request_bytes: u64,
        progress: &Arc<Progress>,
    ) -> Self {
        let (remote, file, progress) = (Arc::clone(remote), file.clone(), Arc::clone(progress));
        Self::from_function(file.bytes.unwrap_or(0), min_request_bytes, move |range| {
            // Advancing by 0 fails once the work has been cancelled, which ends the retries.
            let on_retry = |_: &str| progress.advance(0).is_ok();
            let fetched = remote.read_range(&file, range, &on_retry);
            progress.advance(0).map_err(io::Error::other)?;
            fetched.map_err(io::Error::other)
        })
    }

    /// `fetch` returns the bytes of a range within `length`, or the first of them.
    pub(crate) fn from_function(
        length: u64,
        min_request_bytes: u64,
        fetch: impl Fn(Range<u64>) -> io::Result<Vec<u8>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            fetch: Arc::new(fetch),
            length,
            min_request_bytes,
            position: 0,
            buffer: Arc::default(),
            failure: Arc::default(),
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn at(&self, position: u64) -> Self {
        Self {
            position,
            ..self.clone()
        }
    }

    /// Why the latest failed request of any clone has failed.
    pub(crate) fn take_failure(&self) -> Option<String> {
        locked(&self.failure).take()
    }

    /// Fetches up to `bytes` from the current position.
    fn fetch(&self, bytes: u64) -> io::Result<Vec<u8>> {
        let range = self.position..(self.position + bytes).min(self.length);
        (self.fetch)(range).inspect_err(|error| *locked(&self.failure) = Some(error.to_string()))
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
