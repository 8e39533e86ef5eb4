//! Decides when a checkpoint is due under `checkpoints.every_minutes`.
//!
//! In each step, every worker reports whether it knows of a recent checkpoint, and the group saves
//! when no worker does. The workers' clocks therefore need not agree, and a new worker needs no
//! history.

use std::time::{Duration, Instant};

use convoy_common::spec::CheckpointSpec;
use convoy_step::report::StepReport;

/// How much earlier a checkpoint starts if it goes to a bucket, since it protects against the loss
/// of all machines only once it is uploaded. This is enough to write 20 GB and upload it at 10
/// Gbit/s.
const UPLOAD_ALLOWANCE: Duration = Duration::from_secs(60);

/// The default of `checkpoints.every_minutes`.
const DEFAULT_MINUTES: f64 = 10.0;

pub(super) struct CheckpointTimer {
    interval: Duration,
    /// When this member last had a state that is known to be saved.
    saved_at: Option<Instant>,
    /// The start time of a checkpoint that some worker may still be writing.
    pending_since: Option<Instant>,
}

impl CheckpointTimer {
    /// Like [`Self::new`], but under `convoy run` the interval is that of the latest launch.
    pub(super) fn for_this_launch(spec: &CheckpointSpec) -> Self {
        let mut spec = spec.clone();
        if let Ok(minutes) = std::env::var(CheckpointSpec::MINUTES_VARIABLE) {
            spec.every_minutes = minutes.parse().ok();
        }
        Self::new(&spec)
    }

    fn new(spec: &CheckpointSpec) -> Self {
        let minutes = spec.every_minutes.unwrap_or(DEFAULT_MINUTES);
        let interval = Duration::try_from_secs_f64(60.0 * minutes).unwrap_or(Duration::MAX);
        let allowance = match spec.bucket {
            Some(_) => UPLOAD_ALLOWANCE,
            None => Duration::ZERO,
        };
        Self {
            interval: interval - allowance.min(interval / 2),
            saved_at: None,
            pending_since: None,
        }
    }

    /// Call when a group is formed anew, for example after a worker was lost, which may have left
    /// the pending checkpoint incomplete. `is_saved` is true if the group starts from a checkpoint
    /// or from the start of the job.
    pub(super) fn on_group_formed(&mut self, is_saved: bool, now: Instant) {
        self.pending_since = None;
        if is_saved {
            self.saved_at = Some(now);
        }
    }

    pub(super) fn on_checkpoint_started(&mut self, now: Instant) {
        self.pending_since = Some(now);
    }

    /// Whether this worker knows of a checkpoint within the interval. It reports this in each step.
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        let last = self.pending_since.or(self.saved_at);
        last.is_some_and(|last| now.duration_since(last) < self.interval)
    }

    pub(super) fn on_step_completed(&mut self, report: &StepReport) {
        // Once no worker is writing any more, the pending checkpoint counts as saved.
        if report.writers == 0 {
            self.saved_at = self.pending_since.take().or(self.saved_at);
        }
    }

    /// Whether the group saves after this step. All members get the same answer.
    pub(super) fn is_due(&self, report: &StepReport) -> bool {
        report.recent_checkpoints == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn timer(every_minutes: Option<f64>) -> CheckpointTimer {
        let spec = serde_json::json!({"folder": "a", "every_minutes": every_minutes});
        CheckpointTimer::new(&serde_json::from_value(spec).unwrap())
    }

    fn report(writers: u64, recent_checkpoints: u64) -> StepReport {
        StepReport {
            samples: 8,
            correct: None,
            loss: 1.0,
            skipped: false,
            runs: 1,
            writers,
            recent_checkpoints,
            next_generation_sum: 0,
        }
    }

    #[test]
    fn interval_counts_from_the_start_and_then_from_any_checkpoint() {
        let start = Instant::now();
        let mut timer = timer(Some(2.5));
        timer.on_group_formed(true, start);
        assert!(timer.is_recent(start + 2 * MINUTE));
        assert!(!timer.is_recent(start + 3 * MINUTE));
        timer.on_checkpoint_started(start + MINUTE);
        assert!(timer.is_recent(start + 3 * MINUTE));
    }

    #[test]
    fn checkpoint_for_a_bucket_begins_early_enough_for_its_upload() {
        for (minutes, expected) in [(10.0, 9 * MINUTE), (1.0, MINUTE / 2)] {
            let spec =
                serde_json::json!({"folder": "a", "bucket": "s3://b", "every_minutes": minutes});
            let timer = CheckpointTimer::new(&serde_json::from_value(spec).unwrap());
            assert_eq!(timer.interval, expected);
        }
    }

    #[test]
    fn checkpoint_counts_after_a_loss_only_if_all_members_had_written_it() {
        let start = Instant::now();
        for writers in [0, 1] {
            let mut timer = timer(Some(2.0));
            timer.on_group_formed(true, start);
            timer.on_checkpoint_started(start + 2 * MINUTE);
            timer.on_step_completed(&report(writers, 2));
            timer.on_group_formed(false, start + 3 * MINUTE);
            assert_eq!(timer.is_recent(start + 3 * MINUTE), writers == 0);
        }
    }

    #[test]
    fn new_member_leaves_the_decision_to_the_others() {
        let start = Instant::now();
        let mut timer = timer(Some(2.0));
        timer.on_group_formed(false, start);
        assert!(!timer.is_recent(start));
        assert!(!timer.is_due(&report(0, 1)));
        assert!(timer.is_due(&report(0, 0)));
    }

    #[test]
    fn job_without_an_interval_saves_every_ten_minutes() {
        let start = Instant::now();
        let mut timer = timer(None);
        timer.on_group_formed(true, start);
        assert!(timer.is_recent(start + 9 * MINUTE));
        assert!(!timer.is_recent(start + 10 * MINUTE));
    }
}
