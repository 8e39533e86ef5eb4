//! The job's time as this member lives through it: nothing of it is left out, and nothing counted twice.

use std::time::{Duration, Instant, SystemTime};

use convoy_common::goodput::{Activity, TimeAccount};

use super::training::Training;

/// Tells the time since it was last asked.
pub(super) struct Stopwatch(Instant);

impl Stopwatch {
    pub(super) fn start() -> Self {
        Self(Instant::now())
    }

    pub(super) fn lap(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.0, Instant::now());
        self.0.duration_since(before)
    }
}

impl Training {
    /// What went by since the last entry of the account was spent on this.
    pub(super) fn spent_on(&mut self, activity: Activity) {
        let took = self.stopwatch.lap();
        self.progress.time.record(activity, took);
    }

    /// A generation begins. The account does too, if the job has none or went back to a checkpoint: for all members at the same moment, by
    /// which it is known whoever reports it.
    pub(super) fn account_begins(&mut self, met_unix_ms: u64) {
        self.spent_on(Activity::Recovery);
        if !self.progress.time.has_started() {
            self.progress.time = TimeAccount::starting_at(met_unix_ms);
        }
    }
}

/// The time by this machine's clock; at least 1.
pub(super) fn unix_ms() -> i64 {
    let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let unix_ms = unix.map_or(1, |since| since.as_millis());
    i64::try_from(unix_ms).unwrap_or(i64::MAX).max(1)
}
