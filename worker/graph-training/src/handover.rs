//! The trainer's side of a *handover*, which copies the training state from one worker to another,
//! such as a replacement for a failed worker.
//!
//! The sender lends its live buffers without copying. The receiver writes directly into its own,
//! after taking a [`StateBackup`], so that it can roll back if the sender dies halfway.
//!
//! **Invariant:** all trainers of a job have state buffers of the same lengths in the same order.
//! These depend only on the model, the optimizer, the reproducibility mode and how the model is
//! split across GPUs.

use std::sync::Arc;

use convoy_step::state::StateCounts;
use convoy_torch::{FlatBuffer, Region};

use crate::backup::Backup;
use crate::error::TrainingError;
use crate::gradients::GradientSums;
use crate::trainer::Trainer;

/// A trainer's state from before a handover.
pub struct StateBackup {
    values: Backup,
    counts: StateCounts,
}

impl Trainer {
    /// Regions that cover all replicated buffers. The trainer can't be used while they are lent.
    #[must_use]
    pub fn state_regions(&self) -> Vec<Arc<Region>> {
        let buffers = self.state_buffers().into_iter();
        let regions = buffers.flat_map(|buffer| buffer.ranges().map(|range| buffer.region(range)));
        regions.collect()
    }

    /// The part of the state that is not in [`Trainer::state_regions`].
    #[must_use]
    pub fn state_counts(&self) -> StateCounts {
        StateCounts {
            updates: self.updates,
            accounting: self.accounting,
            best: self.best_evaluation(),
            loss_scale: self.loss_scale.encode().unwrap_or_default(),
        }
    }

    /// Must be called before [`Trainer::state_regions`] are overwritten.
    #[must_use]
    pub fn back_up_state(&self) -> StateBackup {
        StateBackup {
            values: Backup::new(&self.state_buffers()),
            counts: self.state_counts(),
        }
    }

    /// Rolls the trainer back to `backup`.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn restore_backup(&mut self, backup: &StateBackup) -> Result<(), TrainingError> {
        backup.values.restore(&self.state_buffers())?;
        self.adopt_state(backup.counts)
    }

    /// Completes a handover: call it with the sender's `counts` once [`Trainer::state_regions`] are
    /// filled.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn adopt_state(&mut self, counts: StateCounts) -> Result<(), TrainingError> {
        let StateCounts {
            updates,
            accounting,
            best,
            loss_scale,
        } = counts;
        self.updates = updates;
        self.accounting = accounting;
        // Only a job with early stopping tracks its best evaluation.
        if self.best.is_some() {
            self.best = Some(best);
        }
        self.loss_scale.restore(loss_scale);
        self.invalidate_caches()
    }

    fn state_buffers(&self) -> Vec<&FlatBuffer> {
        let mut buffers = vec![&self.parameters.values, &self.buffers.live];
        if let Some(average) = &self.average {
            buffers.extend([&average.parameters, &average.buffers]);
        }
        buffers.extend(self.optimizer.states().map(|(_, buffer)| buffer));
        if let GradientSums::Integers(fixed) = &self.gradients {
            buffers.push(&fixed.magnitudes);
        }
        buffers.retain(|buffer| !buffer.is_empty());
        buffers
    }
}
