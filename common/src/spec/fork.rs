//! The job spec's `[fork]` table. A *fork* is a job that starts from the full checkpointed state of
//! a parent job.

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BatchChange, JobSpec};
use crate::diagnostic::{Code, Diagnostic};

/// Upper bound for step and sample counts, far above any real job.
pub(super) const MAX_COUNT: u64 = 1_000_000_000_000;
/// The limit on `earlier_code`. A longer chain of forks drops its oldest entries.
pub const MAX_EARLIER_CODE: usize = 100;
/// The limit on `batch_changes`, which keeps a spec small.
const MAX_BATCH_CHANGES: usize = 100;

/// The point in the parent job at which a fork starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct ForkSpec {
    /// The parent job's id.
    #[garde(length(min = 1, max = 96))]
    pub job: String,
    /// The completed steps at the fork point, counted in the fork's batches.
    #[garde(range(min = 0, max = MAX_COUNT))]
    pub step: u64,
    /// Number of epochs before `step` that passed the parent's audit.
    #[garde(range(min = 0, max = 1_000_000))]
    pub proven_epochs: u32,
    /// The number of training samples that the fork must have.
    #[garde(range(min = 1, max = MAX_COUNT))]
    pub samples: u64,
    /// The steps per epoch that the fork must have.
    #[garde(range(min = 1, max = MAX_COUNT))]
    pub steps_per_epoch: u64,
    /// For a script, the code that trained the steps up to `step`, oldest first. Default: the
    /// fork's own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = MAX_EARLIER_CODE), dive)]
    pub earlier_code: Vec<EarlierCode>,
    /// Where this fork and its ancestors have changed the batches, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = MAX_BATCH_CHANGES), dive)]
    pub batch_changes: Vec<BatchChange>,
}

/// The code of a job from which a fork descends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct EarlierCode {
    /// That job's id.
    #[garde(length(min = 1, max = 96))]
    pub job: String,
    /// The first step that this code trained, counted from 1.
    #[garde(range(min = 1, max = MAX_COUNT))]
    pub first_step: u64,
    /// The digest of its code, as `convoy describe` shows it.
    #[garde(length(min = 1, max = 64))]
    pub digest: String,
}

/// A fork is incompatible with its parent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub struct ForkMismatch {
    parent: String,
    reason: String,
    hint: Option<String>,
}

impl ForkMismatch {
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let Self {
            parent,
            reason,
            hint,
        } = self;
        let headline = format!("the fork can't continue job {parent}: {reason}");
        Diagnostic::error(Code::INVALID_VALUE, headline).hints(hint)
    }

    fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl ForkSpec {
    /// Builds an error that names the parent job.
    #[must_use]
    pub fn mismatch(&self, reason: String) -> ForkMismatch {
        let parent = self.job.clone();
        ForkMismatch {
            parent,
            reason,
            hint: None,
        }
    }
}

impl JobSpec {
    /// Checks that a fork's epochs have the size that its parent's imply, and that it trains at
    /// least up to the fork point. Always passes for other jobs.
    ///
    /// # Errors
    /// The mismatch, with a hint.
    pub fn check_fork(&self, samples: u64, steps_per_epoch: u64) -> Result<(), ForkMismatch> {
        let Some(fork) = &self.fork else {
            return Ok(());
        };
        if (samples, steps_per_epoch) != (fork.samples, fork.steps_per_epoch) {
            let reason = format!(
                "an epoch has {samples} samples in {steps_per_epoch} steps, but the fork point \
                 is for {} samples in {} steps",
                fork.samples, fork.steps_per_epoch
            );
            let hint = "to change the number of samples, start a new job with model.init";
            return Err(fork.mismatch(reason).hint(hint));
        }
        let step = fork.step;
        if let Some(steps) = self.training.steps
            && step > steps.into()
        {
            let reason = format!("it would start after step {step}, but end at step {steps}");
            let hint = format!("set training.steps to at least {step}");
            return Err(fork.mismatch(reason).hint(hint));
        }
        let started_epochs = step.div_ceil(steps_per_epoch);
        if started_epochs > self.training.epochs.into() {
            let reason = format!("step {step} is in epoch {started_epochs}");
            let hint = format!("set training.epochs to at least {started_epochs}");
            return Err(fork.mismatch(reason).hint(hint));
        }
        Ok(())
    }
}
