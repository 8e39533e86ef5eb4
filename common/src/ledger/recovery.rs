//! Finds the epoch records that were lost when a cluster was recovered after losing its
//! coordinators, so that `convoy audit` does not count them as violations.
//!
//! A recovered job adopts the latest checkpoint on any node. The epochs between the recovered state
//! and that checkpoint were recorded only by the lost cluster.

use std::ops::Range;

use super::Ledger;
use crate::limits::MAX_EVALUATIONS;

impl Ledger {
    /// The epochs whose records may be missing because of a recovery.
    pub(super) fn recovery_gaps(&self, steps_per_epoch: u64) -> Vec<Range<u64>> {
        let pruned_epochs = u64::from(self.forgotten_epochs);
        let mut gaps = Vec::new();
        // Walk the generations from newest to oldest. `retained_steps` is the earliest start seen
        // so far: all steps after it were trained and recorded again, so they leave no gap.
        // `furthest_step` is the most that the job is known to have reached.
        let mut retained_steps = self.reached;
        let mut furthest_step = self.reached;
        for generation in self.generations.iter().rev() {
            retained_steps = retained_steps.min(generation.start);
            furthest_step = furthest_step.max(generation.reached.unwrap_or_default());
            if !generation.is_recovery {
                continue;
            }
            // The gap runs from the last recorded epoch to the adopted checkpoint. It excludes an
            // epoch that ends exactly at the checkpoint, which is evaluated and recorded again.
            let recorded = self.ends.iter().filter(|end| end.step < retained_steps);
            let first_missing = recorded.map(|end| u64::from(end.sums.epoch.0) + 1).max();
            let gap = first_missing.unwrap_or(pruned_epochs)
                ..retained_steps.0.saturating_sub(1) / steps_per_epoch;
            // Only the latest `MAX_EVALUATIONS` records are retained. `forgotten_epochs` counts the
            // dropped ones only up to the first gap, so those dropped after it are missing too.
            // A gap that starts at most one epoch after the pruned ones counts as the first gap.
            if !gap.is_empty() && gap.start <= pruned_epochs + 1 {
                let expired =
                    (furthest_step.0 / steps_per_epoch).saturating_sub(MAX_EVALUATIONS as u64);
                gaps.push(pruned_epochs..expired);
            }
            gaps.push(gap);
        }
        gaps
    }
}

/// The audit finding about the `lost` epochs, if there are any. They must be in ascending order.
pub(super) fn describe_lost_epochs(lost: &[u64]) -> Option<String> {
    let epochs = match lost {
        [] => return None,
        [only] => format!("epoch {only}"),
        [first, .., last] => {
            format!("{} epochs (from {first} to {last})", lost.len())
        }
    };
    Some(format!(
        "the records of {epochs} were lost in a recovery of the cluster"
    ))
}
