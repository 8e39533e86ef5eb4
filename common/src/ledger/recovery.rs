//! Which epoch records a recovery of the cluster has lost.
//!
//! A recovered job adopts the newest checkpoint on any node. Only the lost cluster had recorded
//! the epochs between the recovered state and that checkpoint.

use std::ops::Range;

use super::Ledger;
use crate::limits::MAX_EVALUATIONS;

/// Begins the reason of a generation that adopted a checkpoint. It is stored, so it can't change.
pub const RECOVERY_REASON: &str = "the cluster was recovered";

impl Ledger {
    /// The epochs whose records may be missing because of a recovery.
    pub(super) fn recovery_gaps(&self, steps_per_epoch: u64) -> Vec<Range<u64>> {
        let forgotten = u64::from(self.forgotten_epochs);
        let mut gaps = Vec::new();
        // Steps that a later generation repeated were recorded again.
        let mut kept_steps = self.reached;
        let mut furthest = self.reached;
        for generation in self.generations.iter().rev() {
            kept_steps = kept_steps.min(generation.start);
            furthest = furthest.max(generation.reached.unwrap_or_default());
            let reason = generation.restored.as_deref().unwrap_or_default();
            if !reason.starts_with(RECOVERY_REASON) {
                continue;
            }
            // An epoch that ends exactly at the checkpoint is evaluated and recorded again.
            let recorded = self.ends.iter().filter(|end| end.step < kept_steps);
            let first = recorded.map(|end| u64::from(end.sums.epoch.0) + 1).max();
            let gap = first.unwrap_or(forgotten)..kept_steps.0.saturating_sub(1) / steps_per_epoch;
            // `forgotten_epochs` stops before a gap, so later records expire without being counted.
            if !gap.is_empty() && gap.start <= forgotten + 1 {
                let expired = (furthest.0 / steps_per_epoch).saturating_sub(MAX_EVALUATIONS as u64);
                gaps.push(forgotten..expired);
            }
            gaps.push(gap);
        }
        gaps
    }
}

/// One sentence about the `lost` epochs, which are in ascending order.
pub(super) fn finding(lost: &[u64]) -> Option<String> {
    let epochs = match lost {
        [] => return None,
        [only] => format!("epoch {only}"),
        [first, .., last] => format!("{} epochs (from {first} to {last})", lost.len()),
    };
    Some(format!(
        "the records of {epochs} were lost in a recovery of the cluster"
    ))
}
