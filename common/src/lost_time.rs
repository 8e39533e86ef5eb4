//! Divides a job's time into productive time and time that was lost, by cause.
//!
//! Unlike [goodput](crate::goodput), this includes the start-up, and counts the waits inside a step
//! as lost.

use std::ops::{Index, IndexMut};

use serde::{Deserialize, Serialize};

use crate::goodput::TimeAccount;

/// Why a job did not train at full speed. The order is that of the stored [`LostTime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostTimeCause {
    /// From getting slots until the first step begins, also after a pause.
    Startup,
    /// Steps waited for batches.
    DataWait,
    /// Steps waited for workers that were slower than the typical one.
    SlowWorkers,
    /// Steps took longer because the job had fewer workers than before.
    MissingWorkers,
    Evaluation,
    /// Training was blocked by a checkpoint.
    Checkpoints,
    /// From the loss of a worker to the next generation.
    Recovery,
    /// The job had too few workers to train, or was stalled.
    Waiting,
    /// Steps that were rolled back.
    Rework,
    /// From the workers' last recorded report until the job was stopped.
    Other,
}

impl LostTimeCause {
    pub const ALL: [Self; 10] = [
        Self::Startup,
        Self::DataWait,
        Self::SlowWorkers,
        Self::MissingWorkers,
        Self::Evaluation,
        Self::Checkpoints,
        Self::Recovery,
        Self::Waiting,
        Self::Rework,
        Self::Other,
    ];

    /// The name in messages, JSON and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Startup => "startup",
            Self::DataWait => "data_wait",
            Self::SlowWorkers => "slow_workers",
            Self::MissingWorkers => "missing_workers",
            Self::Evaluation => "evaluation",
            Self::Checkpoints => "checkpoints",
            Self::Recovery => "recovery",
            Self::Waiting => "waiting",
            Self::Rework => "rework",
            Self::Other => "other",
        }
    }

    /// The name for people.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Startup => "start-up",
            Self::DataWait => "waiting for data",
            Self::SlowWorkers => "slow workers",
            Self::MissingWorkers => "missing workers",
            Self::Evaluation => "evaluation",
            Self::Checkpoints => "checkpoints",
            Self::Recovery => "recovery",
            Self::Waiting => "waiting for workers",
            Self::Rework => "repeated steps",
            Self::Other => "other",
        }
    }
}

/// Milliseconds by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LostTime([u64; LostTimeCause::ALL.len()]);

impl LostTime {
    pub fn from_fn(ms: impl FnMut(LostTimeCause) -> u64) -> Self {
        Self(LostTimeCause::ALL.map(ms))
    }

    #[must_use]
    pub fn total_ms(&self) -> u64 {
        self.0.into_iter().fold(0, u64::saturating_add)
    }

    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        Self::from_fn(|cause| self[cause].saturating_add(other[cause]))
    }

    /// No cause goes below 0.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        Self::from_fn(|cause| self[cause].saturating_sub(other[cause]))
    }
}

impl Index<LostTimeCause> for LostTime {
    type Output = u64;

    fn index(&self, cause: LostTimeCause) -> &u64 {
        &self.0[cause as usize]
    }
}

impl IndexMut<LostTimeCause> for LostTime {
    fn index_mut(&mut self, cause: LostTimeCause) -> &mut u64 {
        &mut self.0[cause as usize]
    }
}

/// A period of a job. Its length is the sum of its parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeBreakdown {
    /// The time that the steps in the job's history need at full speed, with their all-reduces.
    pub productive_ms: u64,
    pub lost: LostTime,
}

impl TimeBreakdown {
    /// Divides the time of a worker's account.
    #[must_use]
    pub fn from_account(account: &TimeAccount) -> Self {
        let (spent, waits) = (account.spent, account.waits);
        // The account comes from a worker, so don't trust that its waits fit into its steps.
        let mut productive_us = spent.steps_us;
        let mut take_from_steps = |us: u64| {
            let taken = us.min(productive_us);
            productive_us -= taken;
            taken
        };
        let store_us = waits.store_us.min(spent.waiting_us);
        let lost = LostTime::from_fn(|cause| {
            let us = match cause {
                LostTimeCause::DataWait => take_from_steps(waits.data_us).saturating_add(store_us),
                LostTimeCause::SlowWorkers => take_from_steps(waits.slow_workers_us),
                LostTimeCause::MissingWorkers => take_from_steps(waits.missing_workers_us),
                LostTimeCause::Evaluation => spent.evaluation_us,
                LostTimeCause::Checkpoints => spent.checkpoints_us,
                LostTimeCause::Recovery => spent.recovery_us,
                LostTimeCause::Waiting => spent.waiting_us - store_us,
                LostTimeCause::Rework => spent.rework_us,
                LostTimeCause::Startup | LostTimeCause::Other => 0,
            };
            us / 1_000
        });
        Self {
            productive_ms: productive_us / 1_000,
            lost,
        }
    }

    #[must_use]
    pub fn total_ms(&self) -> u64 {
        self.productive_ms.saturating_add(self.lost.total_ms())
    }

    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        Self {
            productive_ms: self.productive_ms.saturating_add(other.productive_ms),
            lost: self.lost.plus(&other.lost),
        }
    }

    /// No part goes below 0.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        Self {
            productive_ms: self.productive_ms.saturating_sub(other.productive_ms),
            lost: self.lost.minus(&other.lost),
        }
    }

    /// The same proportions in a period of `length_ms`.
    #[must_use]
    pub fn scaled_to(&self, length_ms: u64) -> Self {
        let scale = |ms| scale(ms, length_ms, self.total_ms());
        Self {
            productive_ms: scale(self.productive_ms),
            lost: LostTime::from_fn(|cause| scale(self.lost[cause])),
        }
    }
}

/// `value * numerator / denominator`, without overflow. A denominator of 0 counts as 1.
#[must_use]
pub fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::goodput::Activity;

    fn ten_seconds_of_steps() -> TimeAccount {
        let mut account = TimeAccount::starting_at(1);
        account.record_step(2, 100, Duration::from_secs(10));
        account
    }

    #[test]
    fn causes_are_listed_in_their_stored_order() {
        let lost = LostTime::from_fn(|cause| cause as u64);
        assert_eq!(lost.0, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
    }

    #[test]
    fn waits_are_lost_time_and_leave_the_goodput_as_it_was() {
        let mut account = ten_seconds_of_steps();
        account.waits.data_us = 4_000_000;
        account.waits.slow_workers_us = 1_000_000;
        account.record(Activity::Store, Duration::from_secs(7));
        account.record(Activity::Waiting, Duration::from_secs(3));
        let time = TimeBreakdown::from_account(&account);
        assert_eq!((time.productive_ms, time.total_ms()), (5_000, 20_000));
        assert_eq!(time.lost[LostTimeCause::DataWait], 11_000);
        assert_eq!(time.lost[LostTimeCause::SlowWorkers], 1_000);
        assert_eq!(time.lost[LostTimeCause::Waiting], 3_000);
        assert_eq!(account.goodput(100).share, Some(0.5));
        assert_eq!(account.spent.waiting_us, 10_000_000);
    }

    #[test]
    fn impossible_waits_add_no_time() {
        let mut account = ten_seconds_of_steps();
        account.waits.data_us = u64::MAX;
        account.waits.missing_workers_us = u64::MAX;
        account.waits.store_us = u64::MAX;
        let time = TimeBreakdown::from_account(&account);
        assert_eq!((time.productive_ms, time.total_ms()), (0, 10_000));
    }
}
