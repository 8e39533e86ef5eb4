//! The body of an upload request to a bucket, and the time limit for sending it.

use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::parts::MAX_CONNECTIONS;

/// The speed of the slowest link over which uploads should still succeed.
const MIN_LINK_BYTES_PER_SECOND: u64 = 32_000;

/// A request body. Reading it fails once the upload is cancelled, which ends the request at once.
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

/// The minimum upload rate. A body that is sent more slowly times out, and is sent again on another
/// connection. The rate halves after each timeout, because the parts of an upload may share a slow
/// link.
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
        let _ = (self.bytes_per_second).try_update(Ordering::Relaxed, Ordering::Relaxed, halve);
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
