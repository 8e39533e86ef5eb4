//! The body of a write, and how long sending it may take.

use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::parts::MAX_CONNECTIONS;

/// The slowest link over which uploads succeed.
const MIN_LINK_BYTES_PER_SECOND: u64 = 32_000;

/// Reading it fails once the upload is cancelled, which frees the link at once.
#[derive(Clone, Copy)]
pub(crate) struct UploadBody<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) is_cancelled: &'a dyn Fn() -> bool,
}

impl Read for UploadBody<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if (self.is_cancelled)() {
            return Err(io::Error::other("the upload was cancelled"));
        }
        self.bytes.read(buffer)
    }
}

/// A body that is slower than this is sent again on another connection. The rate halves each time,
/// because the parts of an upload may share a slow link.
pub(crate) struct MinUploadRate {
    bytes_per_second: AtomicU64,
}

impl Default for MinUploadRate {
    fn default() -> Self {
        Self {
            bytes_per_second: AtomicU64::new(MIN_LINK_BYTES_PER_SECOND),
        }
    }
}

impl MinUploadRate {
    pub(crate) fn time_for(&self, bytes: usize) -> Duration {
        Duration::from_secs(bytes as u64 / self.bytes_per_second.load(Ordering::Relaxed))
    }

    pub(crate) fn lower(&self) {
        let lowest = MIN_LINK_BYTES_PER_SECOND / MAX_CONNECTIONS as u64;
        let halve = |rate: u64| (rate > lowest).then_some(rate / 2);
        // An error only means that the rate is already at its minimum.
        let _ = (self.bytes_per_second).fetch_update(Ordering::Relaxed, Ordering::Relaxed, halve);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_that_share_the_slowest_link_get_enough_time_after_timeouts() {
        let rate = MinUploadRate::default();
        let alone = rate.time_for(32_000_000);
        assert_eq!(alone, Duration::from_secs(1_000));
        (0..100).for_each(|_| rate.lower());
        assert_eq!(rate.time_for(32_000_000), alone * MAX_CONNECTIONS as u32);
    }
}
