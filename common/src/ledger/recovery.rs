//! Finds the epoch records that a cluster recovery lost, so that the audit does not count them as
//! violations.
//!
//! A recovered job adopts the latest checkpoint on any node. The epochs between the recovered state
//! and that checkpoint were recorded only by the lost cluster.

use std::ops::Range;

use super::Ledger;
use crate::limits::MAX_EVALUATIONS;

/// Prefix of the rollback reason of a generation that adopted a checkpoint. It is persisted and
/// must not change.
pub const RECOVERY_REASON: &str = "the cluster was recovered";

impl Ledger {
    /// The epochs whose records may be missing because of a recovery.
    pub(super) fn recovery_gaps(&self, steps_per_epoch: u64) -> Vec<Range<u64>> {
        let pruned_epochs = u64::from(self.forgotten_epochs);
        let mut gaps = Vec::new();
        // Steps that a later generation repeated were recorded again.
        let mut retained_steps = self.reached;
        let mut furthest = self.reached;
        for generation in self.generations.iter().rev() {
            retained_steps = retained_steps.min(generation.start);
            furthest = furthest.max(generation.reached.unwrap_or_default());
            let reason = generation.restored.as_deref().unwrap_or_default();
            if !reason.starts_with(RECOVERY_REASON) {
                continue;
            }
            // An epoch that ends exactly at the checkpoint is evaluated and recorded again.
            let recorded = self.ends.iter().filter(|end| end.step < retained_steps);
            let first_missing = recorded.map(|end| u64::from(end.sums.epoch.0) + 1).max();
            let gap = first_missing.unwrap_or(pruned_epochs)
                ..retained_steps.0.saturating_sub(1) / steps_per_epoch;
            // `forgotten_epochs` stops before a gap, so later records expire without being counted.
            if !gap.is_empty() && gap.start <= pruned_epochs + 1 {
                let expired = (furthest.0 / steps_per_epoch).saturating_sub(MAX_EVALUATIONS as u64);
                gaps.push(pruned_epochs..expired);
            }
            gaps.push(gap);
        }
        gaps
    }
}

/// `lost` must be in ascending order.
pub(super) fn describe_lost_epochs(lost: &[u64]) -> Option<String> {
    let epochs = match lost {
        [] => return None,
        [only] => format!("epoch {only}"),
        [first_missing, .., last] => {
            format!("{} epochs (from {first_missing} to {last})", lost.len())
        }
    };
    Some(format!(
        "the records of {epochs} were lost in a recovery of the cluster"
    ))
}
