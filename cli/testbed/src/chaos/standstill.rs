//! Gives a job up that stands still for longer than any fault of its scenario explains. Pure.

use std::time::Duration;

use anyhow::bail;
use convoy_cli::formatting::{duration, one_line};
use convoy_proto::v1;
use convoy_status::JobState;
use tokio::time::Instant;

use super::schedule::Planned;

/// To load large data, and to go on after a fault.
const LIMIT: Duration = Duration::from_secs(15 * 60);

pub(super) struct Standstill {
    limit: Duration,
    /// Completed steps, those that were done again included.
    steps: usize,
    since: Instant,
}

impl Standstill {
    pub(super) fn of(schedule: &[Planned], now: Instant) -> Self {
        let lasting = schedule.iter().map(|planned| planned.fault.duration_ms());
        let longest = Duration::from_millis(lasting.max().unwrap_or(0));
        Self {
            limit: longest + LIMIT,
            steps: 0,
            since: now,
        }
    }

    /// # Errors
    /// If there were just as many steps for too long, with what the job waits for.
    pub(super) fn check(
        &mut self,
        steps: usize,
        now: Instant,
        job: &v1::JobView,
    ) -> anyhow::Result<()> {
        if steps != self.steps {
            (self.steps, self.since) = (steps, now);
        }
        if now - self.since < self.limit {
            return Ok(());
        }
        let (state, limit) = (JobState::from(job.state()), duration(self.limit));
        bail!(
            "the job made no step for {limit}; it is {state}: {}",
            one_line(&job.reason)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_is_given_up_once_it_stands_still_for_too_long() {
        let began = Instant::now();
        let mut standstill = Standstill::of(&[], began);
        let job = v1::JobView {
            reason: "it waits for a slot".to_owned(),
            ..Default::default()
        };
        let mut check = |steps, after| standstill.check(steps, began + after, &job);
        check(0, LIMIT / 2).unwrap();
        check(7, LIMIT).unwrap();
        check(7, LIMIT + LIMIT / 2).unwrap();
        let error = check(7, 2 * LIMIT).unwrap_err().to_string();
        assert!(error.contains("it waits for a slot"), "{error}");
    }
}
