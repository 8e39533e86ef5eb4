//! Measures how long a job with a time limit has held slots.

use serde::{Deserialize, Serialize};

use super::Job;

/// How long a job has held slots since its submission, or since the last `convoy resume`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningTime {
    /// The time before the job's last preemption.
    earlier_ms: u64,
    /// When the job got its slots; `None` while it has none.
    since_unix_ms: Option<u64>,
}

impl RunningTime {
    fn total_ms(self, now_unix_ms: u64) -> u64 {
        let since = self.since_unix_ms.unwrap_or(now_unix_ms);
        self.earlier_ms
            .saturating_add(now_unix_ms.saturating_sub(since))
    }
}

impl Job {
    /// How much longer the job may hold slots; `None` without a limit.
    #[must_use]
    pub fn time_to_limit_ms(&self, now_unix_ms: u64) -> Option<u64> {
        let limit_ms = self.request.time_limit_s?.saturating_mul(1_000);
        Some(limit_ms.saturating_sub(self.running_time.total_ms(now_unix_ms)))
    }

    /// Updates the running time after the job's size has changed. `size` is `None` if the job is
    /// paused or has ended, which resets the time.
    pub(crate) fn measure_running_time(&mut self, size: Option<u32>, unix_ms: u64) {
        if self.request.time_limit_s.is_none() {
            return;
        }
        self.running_time = match size {
            None => RunningTime::default(),
            Some(size) => RunningTime {
                earlier_ms: self.running_time.total_ms(unix_ms),
                since_unix_ms: (size > 0).then_some(unix_ms),
            },
        };
    }
}
