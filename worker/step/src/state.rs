//! The counters in the training state, which is identical on all workers of a job, and the check
//! that each epoch uses every sample exactly once.

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::EpochIndex;
use convoy_common::sample_plan::SamplePlan;
use convoy_common::timeline::BestEvaluation;

/// The scalar part of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateCounts {
    /// Optimizer updates that were applied.
    pub updates: u64,
    /// The samples consumed in the current epoch.
    pub accounting: Accounting,
    /// The best evaluation so far; the default value without early stopping.
    pub best: BestEvaluation,
    /// The encoded loss scale; 0 if the loss is not scaled.
    pub loss_scale: u64,
}

/// The samples that all workers together have consumed in the current epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Accounting {
    pub samples: u64,
    /// The wrapping sum of their [`convoy_common::order::sample_hash`].
    pub hash_sum: u64,
}

impl Accounting {
    /// The sums of a complete epoch.
    pub fn planned(plan: &SamplePlan, epoch: EpochIndex) -> Self {
        Self {
            samples: plan.epoch_samples(epoch),
            hash_sum: plan.epoch_hash_sum(epoch),
        }
    }

    pub fn add(&mut self, samples: u64, hash_sum: u64) {
        self.samples += samples;
        self.hash_sum = self.hash_sum.wrapping_add(hash_sum);
    }

    /// Checks a complete epoch against the dataset's own count and sum.
    pub fn check(self, epoch: EpochIndex, expected: Self) -> Result<(), AccountingError> {
        if self == expected {
            Ok(())
        } else {
            Err(AccountingError {
                epoch,
                found: self,
                expected,
            })
        }
    }
}

/// A sample was missed or used twice in an epoch.
#[derive(Debug, thiserror::Error)]
#[error("{}", Diagnostic::bug(format!(
    "epoch {epoch} skipped or repeated samples: trained on {} samples (checksum {:016x}), but the \
     dataset has {} (checksum {:016x})",
    found.samples, found.hash_sum, expected.samples, expected.hash_sum
)))]
pub struct AccountingError {
    epoch: EpochIndex,
    /// What was trained on.
    found: Accounting,
    /// What the dataset holds.
    expected: Accounting,
}
