//! Reads byte ranges of a file in a bucket or on a web server, and downloads large files as several
//! ranges in parallel.

use std::io::Write;
use std::ops::Range;
use std::sync::atomic::Ordering;

use super::{Remote, RemoteFile};
use crate::StoreError;
use crate::address::relative_name;
use crate::error::AttemptError;
use crate::parts::{self, Cancellation, MAX_CONNECTIONS, OUTAGE_TIME_LIMIT, PART_BYTES};
use crate::retry::Retrier;
use crate::throughput::MinThroughput;
use crate::transfer;

/// Reads up to this size are not split, because an extra request would cost about as much time as
/// it saves.
const MAX_UNDIVIDED_BYTES: u64 = 2 * PART_BYTES;

impl Remote {
    /// Reads a part of the file. While the store is unavailable, calls `on_retry` with the reason
    /// several times a second, and retries until that returns false. Once the folder has been
    /// readable, expired keys and the denials of a CDN count as unavailability too.
    ///
    /// # Errors
    /// If the file is missing or forbidden, no longer matches `file`, or can't be read in parts.
    pub fn read_range(
        &self,
        file: &RemoteFile,
        range: Range<u64>,
        on_retry: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<u8>, StoreError> {
        let address = self.file_address(&relative_name(&file.name)?);
        self.read_range_with(file, range, Retrier::unlimited(&address, on_retry))
    }

    /// Like [`Self::stat`], but waits for an unavailable store as [`Self::read_range`] does.
    ///
    /// # Errors
    /// If the file is missing or forbidden.
    pub fn stat_when_available(
        &self,
        name: &str,
        on_retry: &dyn Fn(&str) -> bool,
    ) -> Result<RemoteFile, StoreError> {
        let name = relative_name(name)?;
        let address = self.file_address(&name);
        let get = |range| {
            let response = self.get(&name, range);
            response.map_err(|error| self.denial_as_outage(error))
        };
        transfer::stat(Retrier::unlimited(&address, on_retry), name.clone(), &get)
    }

    /// Like [`Self::read_range`], over several connections if the range is large.
    ///
    /// # Errors
    /// As [`Self::read_range`].
    pub fn read_range_in_parallel(
        &self,
        file: &RemoteFile,
        range: Range<u64>,
        on_retry: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<u8>, StoreError> {
        let length = range.end.saturating_sub(range.start);
        if length <= MAX_UNDIVIDED_BYTES || !self.can_divide(file) {
            return self.read_range(file, range, on_retry);
        }
        let read = |part: Range<u64>, failure: &Cancellation| {
            let is_wanted = |reason: &str| !failure.is_cancelled() && on_retry(reason);
            self.read_range(file, part, &is_wanted)
        };
        let mut bytes = Vec::new();
        parts::reserve(&mut bytes, length);
        let ranges = parts::split(range, PART_BYTES).map(Ok);
        parts::transfer_in_order(MAX_CONNECTIONS, ranges, read, |part| {
            bytes.extend_from_slice(&part);
            Ok(())
        })?;
        Ok(bytes)
    }

    /// Streams the whole file into `sink`. A large file uses up to `connections` connections, and
    /// survives a longer outage than with [`Self::read`].
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn download(
        &self,
        file: &RemoteFile,
        connections: usize,
        sink: &mut dyn Write,
    ) -> Result<(), StoreError> {
        let Some(bytes) = file.bytes.filter(|bytes| *bytes > MAX_UNDIVIDED_BYTES) else {
            return self.read(file, 0, sink);
        };
        // Get the current version, in case `file` has none. This request also shows whether a web
        // server serves ranges, and fails early if the store is already down.
        let current = self.stat(&file.name)?;
        let file = &RemoteFile {
            version: file.version.clone().or(current.version),
            ..file.clone()
        };
        if !self.can_divide(file) {
            return self.read(file, 0, sink);
        }
        let address = self.file_address(&current.name);
        let read = |part: Range<u64>, failure: &Cancellation| {
            let is_wanted = |_: &str| !failure.is_cancelled();
            let retrier = Retrier::unlimited(&address, &is_wanted);
            self.read_range_with(file, part, retrier.with_time_limit(OUTAGE_TIME_LIMIT))
        };
        let ranges = parts::split(0..bytes, PART_BYTES).map(Ok);
        parts::transfer_in_order(connections, ranges, read, |part| {
            let written = sink.write_all(&part);
            written.map_err(|error| AttemptError::Sink(error).into_error(&address, 1))
        })
    }

    /// Whether the file can be read in parts. That needs a version, since the responses for two
    /// ranges could otherwise come from different versions of the file.
    fn can_divide(&self, file: &RemoteFile) -> bool {
        file.version.is_some() && self.serves_ranges.load(Ordering::Relaxed)
    }

    /// Makes a temporary denial retryable, once an earlier request has shown that the settings are
    /// right.
    fn denial_as_outage(&self, error: AttemptError) -> AttemptError {
        if self.was_readable.load(Ordering::Relaxed)
            && let AttemptError::TemporaryDenial(reason) = error
        {
            return AttemptError::transient(reason.to_string());
        }
        error
    }

    fn read_range_with(
        &self,
        file: &RemoteFile,
        range: Range<u64>,
        retrier: Retrier<'_>,
    ) -> Result<Vec<u8>, StoreError> {
        let name = relative_name(&file.name)?;
        let get = |range| {
            let response = self.get_listed(file, &name, range);
            response.map_err(|error| self.denial_as_outage(error))
        };
        let minimum = MinThroughput::for_download();
        // `bytes` outlives each attempt, so that a retry continues where the last one stopped.
        let mut bytes = Vec::new();
        retrier.run(|| transfer::append_range(file, &range, &get, &minimum, &mut bytes))?;
        Ok(bytes)
    }
}
