//! `[fork]`: the past that a job shares with another.

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::JobSpec;

/// Of steps and samples: far more than any job has.
const MAX_COUNT: u64 = 1_000_000_000_000;

/// Where in another job a fork begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct ForkSpec {
    /// The id of that job.
    #[garde(length(min = 1, max = 96))]
    pub job: String,
    /// Its completed steps.
    #[garde(range(min = 1, max = MAX_COUNT))]
    pub step: u64,
    /// The epochs before that step that its audit has proven.
    #[garde(range(min = 0, max = 1_000_000))]
    pub proven_epochs: u32,
    /// Its training samples; the fork must have as many.
    #[garde(range(min = 1, max = MAX_COUNT))]
    pub samples: u64,
    /// The steps of one of its epochs; the fork must have as many.
    #[garde(range(min = 1, max = MAX_COUNT))]
    pub steps_per_epoch: u64,
}

/// A job that can't continue from where its parent was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the fork can't continue job {parent}: {reason}")]
pub struct ForkMisfit {
    parent: String,
    reason: String,
}

impl ForkSpec {
    /// `reason` continues a sentence about the fork.
    #[must_use]
    pub fn misfit(&self, reason: String) -> ForkMisfit {
        let parent = self.job.clone();
        ForkMisfit { parent, reason }
    }
}

impl JobSpec {
    /// Whether a fork has its parent's epochs, and at least its steps. Passes for other jobs.
    ///
    /// # Errors
    /// What differs, with the cure.
    pub fn check_fork(&self, samples: u64, steps_per_epoch: u64) -> Result<(), ForkMisfit> {
        let Some(fork) = &self.fork else {
            return Ok(());
        };
        if (samples, steps_per_epoch) != (fork.samples, fork.steps_per_epoch) {
            return Err(fork.misfit(format!(
                "an epoch has {samples} samples in {steps_per_epoch} steps, and had {} in {}; for other data or batches, start a new job with model.init",
                fork.samples, fork.steps_per_epoch
            )));
        }
        let begun = fork.step.div_ceil(steps_per_epoch);
        if begun > self.training.epochs.into() {
            let reason = format!(
                "step {} is in epoch {begun}: set training.epochs to at least that",
                fork.step
            );
            return Err(fork.misfit(reason));
        }
        Ok(())
    }
}
