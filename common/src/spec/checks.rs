//! The job spec's `[checks]` table: periodic checks for silent corruption on a worker.

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{JobSpec, Reproducibility};

/// How often workers verify that their states and results match. If one differs from the majority,
/// its node is excluded from the job, and the job rolls back to the latest checkpoint before the
/// mismatch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ChecksSpec {
    /// Steps between comparisons of all workers' full state: weights, optimizer, averages. 0
    /// disables the periodic check.
    #[garde(range(min = 0, max = 1_000_000_000))]
    pub digest_every_steps: u32,
    /// Every this many steps, a second worker recomputes one data shard, and the results are
    /// compared before the update. This needs two workers and
    /// `training.reproducibility = "bitwise"`. 0 disables the check. A script's data loaders are
    /// then compared only on their first batch, and a mismatch is a warning instead of an error.
    #[garde(range(min = 0, max = 1_000_000_000))]
    pub recompute_every_steps: u32,
}

impl Default for ChecksSpec {
    fn default() -> Self {
        Self {
            digest_every_steps: 100,
            recompute_every_steps: 1_000,
        }
    }
}

impl JobSpec {
    /// The effective recompute interval: 0 if disabled, or if results are not bitwise reproducible.
    #[must_use]
    pub fn recompute_every_steps(&self) -> u64 {
        match self.training.reproducibility {
            Reproducibility::Fast => 0,
            Reproducibility::Bitwise => self.checks.recompute_every_steps.into(),
        }
    }
}
