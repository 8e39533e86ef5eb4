//! Aborts a download whose connection is too slow. An idle timeout would not catch that, since data
//! keeps trickling in.

use std::cell::Cell;
use std::io::{self, Read};
use std::time::{Duration, Instant};

/// Downloads are measured over this much time spent waiting for the connection.
const DOWNLOAD_WINDOW: Duration = Duration::from_secs(5);
/// The initial minimum per window: 16 kB/s. A streaming cache's 48 connections can all reach that
/// on a link of 7 Mbit/s.
const FIRST_MIN_BYTES: u64 = 80_000;
/// The minimum per window never drops below this, just over 100 bytes per second.
const LOWEST_MIN_BYTES: u64 = 512;

/// The window for API responses. It is long, because S3 sends only white space while it joins the
/// parts of an object, which may take minutes.
const DOCUMENT_WINDOW: Duration = Duration::from_mins(5);
const DOCUMENT_MIN_BYTES: u64 = 100_000;

/// The minimum bytes per window that the connections of one transfer must deliver. It halves
/// whenever a connection falls short, so one bad connection is soon replaced, while a transfer over
/// a slow link still completes.
pub(crate) struct MinThroughput {
    window: Duration,
    bytes: Cell<u64>,
}

/// Fails with [`io::ErrorKind::TimedOut`] after a window with too few bytes.
pub(crate) struct MeasuredReader<'a, R> {
    inner: R,
    minimum: &'a MinThroughput,
    /// The time spent blocked in reads during this window. Time between reads is spent by the
    /// consumer, and does not count.
    waited: Duration,
    bytes: u64,
}

impl MinThroughput {
    pub(crate) fn for_download() -> Self {
        Self {
            window: DOWNLOAD_WINDOW,
            bytes: Cell::new(FIRST_MIN_BYTES),
        }
    }

    /// For a response that can't be resumed, such as a listing.
    pub(crate) fn for_document() -> Self {
        Self {
            window: DOCUMENT_WINDOW,
            bytes: Cell::new(DOCUMENT_MIN_BYTES),
        }
    }

    pub(crate) fn measure<R>(&self, inner: R) -> MeasuredReader<'_, R> {
        MeasuredReader {
            inner,
            minimum: self,
            waited: Duration::ZERO,
            bytes: 0,
        }
    }
}

impl<R> MeasuredReader<'_, R> {
    fn record(&mut self, bytes: usize, waited: Duration) {
        self.bytes += bytes as u64;
        self.waited += waited;
        // The minimum is met, so start a new window.
        if self.bytes >= self.minimum.bytes.get() {
            self.bytes = 0;
            self.waited = Duration::ZERO;
        }
    }

    fn check(&self) -> io::Result<()> {
        // `record` restarts the window as soon as the minimum is met, so a window that has run its
        // full length had too few bytes.
        if self.waited < self.minimum.window {
            return Ok(());
        }
        let lowered = self.minimum.bytes.get() / 2;
        self.minimum.bytes.set(lowered.max(LOWEST_MIN_BYTES));
        let seconds = self.waited.as_secs();
        let reason = format!(
            "the connection is too slow: {} bytes in {seconds} s",
            self.bytes
        );
        Err(io::Error::new(io::ErrorKind::TimedOut, reason))
    }
}

impl<R: Read> Read for MeasuredReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.check()?;
        let started = Instant::now();
        let bytes = self.inner.read(buffer)?;
        self.record(bytes, started.elapsed());
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a connection with this rate is kept for a minute.
    fn is_kept(minimum: &MinThroughput, bytes_per_second: usize) -> bool {
        let mut reader = minimum.measure(io::empty());
        (0..60).all(|_| {
            reader.record(bytes_per_second, Duration::from_secs(1));
            reader.check().is_ok()
        })
    }

    #[test]
    fn slow_link_is_accepted_after_some_connections_and_a_very_slow_one_never() {
        let dropped_connections = |bytes_per_second| {
            let minimum = MinThroughput::for_download();
            (0..100).position(|_| is_kept(&minimum, bytes_per_second))
        };
        assert_eq!(dropped_connections(16_000), Some(0));
        assert_eq!(dropped_connections(2_000), Some(3));
        assert_eq!(dropped_connections(1), None);
    }
}
