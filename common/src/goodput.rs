//! Accounts for a job's wall time and computes its *goodput*: the fraction spent on useful training
//! steps.
//!
//! Workers keep this *time account* by their own clocks. It has no gaps: whenever an activity ends,
//! it is charged with all the time since the previous one ended. Joining workers receive the
//! account with the training state, and the coordinators record it with the job's progress.
//!
//! After a rollback to a checkpoint, no worker may be left to hand the account over. A new account
//! then starts, and is appended to the recorded one ([`TimeAccount::followed_by`]).

use std::cmp::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::StepIndex;

/// Wall time by activity, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeSpent {
    pub steps_us: u64,
    pub evaluation_us: u64,
    /// Training was blocked by a checkpoint.
    pub checkpoints_us: u64,
    /// Time lost to a worker failure: the interrupted step, detecting the failure, and forming the
    /// next generation (group of workers).
    pub recovery_us: u64,
    /// Waiting for workers that were missing or still loading.
    pub waiting_us: u64,
    /// Steps that had to be repeated after a rollback.
    pub rework_us: u64,
}

/// The parts of [`TimeSpent`] in which the workers' slots were not used well, in microseconds. They
/// don't affect the goodput; see [`crate::lost_time`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waits {
    /// Steps waited for batches.
    pub data_us: u64,
    /// Steps waited for members that were slower than the typical one.
    pub slow_workers_us: u64,
    /// Steps took longer than with the largest group so far.
    pub missing_workers_us: u64,
    /// The part of [`TimeSpent::waiting_us`] in which the store of streamed data was unavailable.
    pub store_us: u64,
}

impl Waits {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An activity other than a training step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// [`TimeSpent::evaluation_us`]
    Evaluation,
    /// [`TimeSpent::checkpoints_us`]
    Checkpoints,
    /// [`TimeSpent::recovery_us`]
    Recovery,
    /// [`TimeSpent::waiting_us`]
    Waiting,
    /// [`Waits::store_us`]
    Store,
}

/// Samples and step time of the job's largest worker group so far. Estimates the throughput without
/// failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReferenceRate {
    pub members: u32,
    pub samples: u64,
    pub steps_us: u64,
}

/// A job's wall time since its first generation or its last rollback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeAccount {
    /// Start time by a worker's clock; 0 until training starts.
    pub began_unix_ms: u64,
    pub spent: TimeSpent,
    /// The reference rate. The field is still named `pace`, because that name is in stored data.
    pub pace: ReferenceRate,
    /// Meaningful only in the account of a worker, not in a sum of accounts.
    #[serde(default, skip_serializing_if = "Waits::is_empty")]
    pub waits: Waits,
}

/// A job's goodput and a breakdown of its wall time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Goodput {
    /// Samples in the final history divided by those that the reference rate would yield in the
    /// wall time; 1 is ideal. Capped at the fraction of time spent in steps, since a smaller group
    /// can be faster when CPUs are scarce. `None` before the first step.
    pub share: Option<f64>,
    /// Wall time since the job's first generation: the sum of the fields below.
    pub wall_seconds: f64,
    /// Steps that were not rolled back.
    pub steps_seconds: f64,
    pub evaluation_seconds: f64,
    /// Training was blocked by checkpoints.
    pub checkpoints_seconds: f64,
    /// From the loss of a worker to the next generation.
    pub recovery_seconds: f64,
    /// Waiting for missing workers.
    pub waiting_seconds: f64,
    /// Steps that had to be repeated.
    pub rework_seconds: f64,
}

impl TimeSpent {
    #[must_use]
    pub fn total_us(&self) -> u64 {
        self.parts().into_iter().fold(0, u64::saturating_add)
    }

    fn parts(&self) -> [u64; 6] {
        [
            self.steps_us,
            self.evaluation_us,
            self.checkpoints_us,
            self.recovery_us,
            self.waiting_us,
            self.rework_us,
        ]
    }

    fn from_parts(parts: [u64; 6]) -> Self {
        let [
            steps_us,
            evaluation_us,
            checkpoints_us,
            recovery_us,
            waiting_us,
            rework_us,
        ] = parts;
        Self {
            steps_us,
            evaluation_us,
            checkpoints_us,
            recovery_us,
            waiting_us,
            rework_us,
        }
    }
}

impl ReferenceRate {
    /// Keeps the larger group's measurements, or sums them if the sizes are equal.
    fn merge(self, later: Self) -> Self {
        match self.members.cmp(&later.members) {
            Ordering::Greater => self,
            Ordering::Less => later,
            Ordering::Equal => Self {
                members: self.members,
                samples: self.samples.saturating_add(later.samples),
                steps_us: self.steps_us.saturating_add(later.steps_us),
            },
        }
    }
}

impl TimeAccount {
    /// An empty account for a job that starts training at `unix_ms`.
    #[must_use]
    pub fn starting_at(unix_ms: u64) -> Self {
        Self {
            began_unix_ms: unix_ms,
            ..Self::default()
        }
    }

    /// Whether the job has started training.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.began_unix_ms > 0
    }

    /// Records a training step by a group of `members` workers.
    pub fn record_step(&mut self, members: u32, samples: u64, elapsed: Duration) {
        add_micros(&mut self.spent.steps_us, elapsed);
        // Only the largest group so far sets the reference rate, so a larger one restarts it.
        if members > self.pace.members {
            self.pace = ReferenceRate {
                members,
                ..ReferenceRate::default()
            };
        }
        if members == self.pace.members {
            self.pace.samples = self.pace.samples.saturating_add(samples);
            add_micros(&mut self.pace.steps_us, elapsed);
        }
    }

    /// Records time spent outside steps. Ignored before training starts.
    pub fn record(&mut self, activity: Activity, elapsed: Duration) {
        if !self.has_started() {
            return;
        }
        let spent = &mut self.spent;
        let part = match activity {
            Activity::Evaluation => &mut spent.evaluation_us,
            Activity::Checkpoints => &mut spent.checkpoints_us,
            Activity::Recovery => &mut spent.recovery_us,
            Activity::Waiting | Activity::Store => &mut spent.waiting_us,
        };
        add_micros(part, elapsed);
        if activity == Activity::Store {
            add_micros(&mut self.waits.store_us, elapsed);
        }
    }

    /// Accounts for a rollback from step `reached` to `start`, by moving a proportional share of
    /// step time to rework.
    #[must_use]
    pub fn rolled_back(mut self, reached: StepIndex, start: StepIndex) -> Self {
        let spent = &mut self.spent;
        let repeated_steps = u128::from(reached.0.saturating_sub(start.0));
        let repeated_us =
            u128::from(spent.steps_us) * repeated_steps / u128::from(reached.0.max(1));
        let repeated_us = u64::try_from(repeated_us).unwrap_or(u64::MAX);
        spent.steps_us -= repeated_us;
        spent.rework_us = spent.rework_us.saturating_add(repeated_us);
        self
    }

    /// Appends the account that started after a rollback. The gap between the two counts as
    /// waiting.
    #[must_use]
    pub fn followed_by(&self, later: &Self) -> Self {
        let spent_ms = self.spent.total_us() / 1_000;
        let ended_unix_ms = self.began_unix_ms.saturating_add(spent_ms);
        let waited_ms = later.began_unix_ms.saturating_sub(ended_unix_ms);
        let (before, after) = (self.spent.parts(), later.spent.parts());
        let parts = std::array::from_fn(|part| before[part].saturating_add(after[part]));
        let mut spent = TimeSpent::from_parts(parts);
        let waited_us = waited_ms.saturating_mul(1_000);
        spent.waiting_us = spent.waiting_us.saturating_add(waited_us);
        Self {
            began_unix_ms: self.began_unix_ms,
            spent,
            pace: self.pace.merge(later.pace),
            waits: Waits::default(),
        }
    }

    /// Computes the goodput, given the number of samples in the job's history.
    #[must_use]
    pub fn goodput(&self, samples: u64) -> Goodput {
        let ReferenceRate {
            samples: reference_samples,
            steps_us,
            members: _,
        } = self.pace;
        let wall_us = self.spent.total_us();
        // The time that these samples would take at the reference rate; see `Goodput::share`.
        let ideal_us = samples as f64 * steps_us as f64 / reference_samples as f64;
        let ideal_us = ideal_us.min(self.spent.steps_us as f64);
        let seconds = |us: u64| us as f64 / 1e6;
        let spent = self.spent;
        Goodput {
            share: (reference_samples > 0 && wall_us > 0).then(|| ideal_us / wall_us as f64),
            wall_seconds: seconds(wall_us),
            steps_seconds: seconds(spent.steps_us),
            evaluation_seconds: seconds(spent.evaluation_us),
            checkpoints_seconds: seconds(spent.checkpoints_us),
            recovery_seconds: seconds(spent.recovery_us),
            waiting_seconds: seconds(spent.waiting_us),
            rework_seconds: seconds(spent.rework_us),
        }
    }
}

fn add_micros(part: &mut u64, elapsed: Duration) {
    let us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
    *part = part.saturating_add(us);
}

#[cfg(test)]
mod tests;
