//! The clocks of the training thread.

use std::time::{Duration, Instant, SystemTime};

/// Measures the time between calls of `lap`.
pub(super) struct Stopwatch(Instant);

impl Stopwatch {
    pub(super) fn start() -> Self {
        Self(Instant::now())
    }

    pub(super) fn lap(&mut self) -> Duration {
        let previous = std::mem::replace(&mut self.0, Instant::now());
        self.0.duration_since(previous)
    }
}

/// This machine's Unix time in milliseconds; at least 1.
pub(super) fn unix_ms() -> i64 {
    let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let unix_ms = unix.map_or(1, |since| since.as_millis());
    i64::try_from(unix_ms).unwrap_or(i64::MAX).max(1)
}
