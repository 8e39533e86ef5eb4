//! Attributes a worker's wall time to activities for the goodput report, without gaps or double
//! counting.

use std::time::{Duration, Instant, SystemTime};

use convoy_common::goodput::{Activity, TimeAccount};

use super::training::Training;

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

impl Training {
    /// Attributes the time since the last lap to `activity`.
    pub(super) fn record_time(&mut self, activity: Activity) {
        let elapsed = self.stopwatch.lap();
        self.progress.time.record(activity, elapsed);
    }

    /// Called when a generation starts. Opens a time account if the job is new or was restored. All
    /// members use the same start time, which identifies the account whichever member reports it.
    pub(super) fn start_time_account(&mut self, formed_unix_ms: u64) {
        self.record_time(Activity::Recovery);
        if !self.progress.time.has_started() {
            self.progress.time = TimeAccount::starting_at(formed_unix_ms);
        }
    }
}

/// This machine's Unix time in milliseconds; at least 1.
pub(super) fn unix_ms() -> i64 {
    let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let unix_ms = unix.map_or(1, |since| since.as_millis());
    i64::try_from(unix_ms).unwrap_or(i64::MAX).max(1)
}
