//! Fails a chaos run whose job stalls for longer than any of its faults can explain. Does no I/O.

use std::time::Duration;

use anyhow::bail;
use convoy_cli::formatting::{duration, one_line};
use convoy_proto::v1;
use convoy_status::JobState;
use tokio::time::Instant;

use super::schedule::ScheduledFault;

/// Added to the longest fault, to allow for loading large datasets and for recovery.
const GRACE_PERIOD: Duration = Duration::from_secs(15 * 60);

pub(super) struct StallDetector {
    timeout: Duration,
    /// Completed steps, including repeated ones.
    steps: usize,
    last_progress: Instant,
}

impl StallDetector {
    pub(super) fn new(schedule: &[ScheduledFault], now: Instant) -> Self {
        let durations = schedule
            .iter()
            .map(|scheduled_fault| scheduled_fault.fault.duration_ms());
        let longest = Duration::from_millis(durations.max().unwrap_or(0));
        Self {
            timeout: longest + GRACE_PERIOD,
            steps: 0,
            last_progress: now,
        }
    }

    /// # Errors
    /// If `steps` has not changed within the timeout. The error includes the job's status.
    pub(super) fn check(
        &mut self,
        steps: usize,
        now: Instant,
        job: &v1::JobView,
    ) -> anyhow::Result<()> {
        if steps != self.steps {
            (self.steps, self.last_progress) = (steps, now);
        }
        if now - self.last_progress < self.timeout {
            return Ok(());
        }
        let (state, timeout) = (JobState::from(job.state()), duration(self.timeout));
        bail!(
            "the job completed no steps for {timeout}; it is {state}: {}",
            one_line(&job.reason)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_job_fails_after_the_timeout() {
        let start = Instant::now();
        let mut detector = StallDetector::new(&[], start);
        let job = v1::JobView {
            reason: "it waits for a slot".to_owned(),
            ..Default::default()
        };
        let mut check = |steps, after| detector.check(steps, start + after, &job);
        check(0, GRACE_PERIOD / 2).unwrap();
        check(7, GRACE_PERIOD).unwrap();
        check(7, GRACE_PERIOD + GRACE_PERIOD / 2).unwrap();
        let error = check(7, 2 * GRACE_PERIOD).unwrap_err().to_string();
        assert!(error.contains("it waits for a slot"), "{error}");
    }
}
