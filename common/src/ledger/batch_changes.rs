//! Limits what the audit of a fork claims, if it or an ancestor has changed the batches.

use std::collections::BTreeSet;

use super::{Audit, Ledger};
use crate::ids::EpochIndex;
use crate::sample_plan::SamplePlan;

impl Ledger {
    /// Whether the number of draws is unknown for some epochs, because they had other batches.
    #[must_use]
    pub fn has_uncounted_draws(&self) -> bool {
        let mut forks = self.fork.iter();
        self.batching.counts_draws() && forks.any(|fork| !fork.batch_changes.is_empty())
    }

    /// Removes the epochs in which a change has repeated or omitted samples from the proven ones.
    /// Their sums prove only that the steps after the change took their planned draws.
    pub(super) fn discount_batch_changes(&self, plan: &SamplePlan, audit: &mut Audit) {
        let Some(fork) = &self.fork else {
            return;
        };
        let Some(latest) = fork.batch_changes.last() else {
            return;
        };
        let inexact = BTreeSet::from_iter(fork.inexact_changes().map(|change| change.epoch()));
        let checked_epochs = std::mem::take(&mut audit.proven_epochs);
        audit.proven_samples = 0;
        for epoch in (0..checked_epochs).map(EpochIndex) {
            if inexact.contains(&epoch) {
                audit.inexact_epochs += 1;
                continue;
            }
            audit.proven_epochs += 1;
            if plan.epoch_steps(epoch).start >= latest.new_step || !self.has_uncounted_draws() {
                audit.proven_samples += plan.epoch_samples(epoch);
            }
        }
        if inexact.contains(&EpochIndex(checked_epochs)) {
            audit.cut_epoch_samples = 0;
        }
    }
}
