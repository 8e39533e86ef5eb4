//! Attributes a worker's wall time to activities such as steps, checkpoints and recovery, without
//! gaps or double counting. The totals form the job's *time account*, which the goodput report
//! shows.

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

    /// Records the latest step for the search for stragglers. A step with a validation is left out,
    /// since the members' shares of that may differ, and so is one that a profile slows down.
    pub(super) fn record_speed(&self, shards: usize, has_cache_grown: bool) {
        let engine = &self.loaded.engine;
        if engine.validation_time().is_some() || self.profiler.is_recording() {
            return;
        }
        self.liveness
            .record_step(engine.times(), shards, has_cache_grown);
        self.liveness.record_loading(engine.loading_time());
    }

    /// Returns the time of the latest step, less any validation in it, which counts as evaluation.
    pub(super) fn take_step_time(&mut self) -> Duration {
        let elapsed = self.stopwatch.lap();
        let validation = self.loaded.engine.validation_time().unwrap_or_default();
        let validation = validation.min(elapsed);
        self.progress.time.record(Activity::Evaluation, validation);
        elapsed.saturating_sub(validation)
    }

    /// Call when a group of workers starts training. Opens a time account if the job is new or was
    /// restored. All workers use the group's formation time as its start, so that it identifies the
    /// account no matter which worker reports it.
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
