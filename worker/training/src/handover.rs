//! The replicated state on its way to another member.
//!
//! Who holds the state lends its live memory, nothing is copied on that side. Who receives it does so into its own, after it has
//! made a [`StateBackup`]: a sender that dies halfway leaves the receiver what it was.
//!
//! **Invariant:** the memories of two trainers of one job have the same lengths in the same order; they follow from model, optimizer,
//! reproducibility and stages alone.

use std::sync::Arc;

use convoy_common::timeline::BestEvaluation;
use convoy_torch::{FlatBuffer, Region};

use crate::backup::Backup;
use crate::error::TrainingError;
use crate::gradients::GradientSums;
use crate::state::Accounting;
use crate::trainer::Trainer;

/// What belongs to the replicated state beside its floats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateCounts {
    /// Optimizer updates that were applied.
    pub updates: u64,
    /// The samples of the running epoch.
    pub accounting: Accounting,
    /// See [`Trainer::best_evaluation`].
    pub best: BestEvaluation,
    /// What the loss is multiplied by, in its own form; 0 where it is not.
    pub loss_scale: u64,
}

/// What a replica held before it received another state.
pub struct StateBackup {
    values: Backup,
    counts: StateCounts,
}

impl Trainer {
    /// The memory of everything that members hold alike, to be lent. While it is lent the trainer can't be used.
    #[must_use]
    pub fn state_regions(&self) -> Vec<Arc<Region>> {
        let memories = self.state_memories().into_iter();
        let regions = memories.flat_map(|memory| memory.ranges().map(|range| memory.region(range)));
        regions.collect()
    }

    /// What belongs to the state beside that.
    #[must_use]
    pub fn state_counts(&self) -> StateCounts {
        StateCounts {
            updates: self.updates,
            accounting: self.accounting,
            best: self.best_evaluation(),
            loss_scale: self.loss_scale.number().unwrap_or_default(),
        }
    }

    /// To be made before [`Trainer::state_regions`] are written.
    #[must_use]
    pub fn back_up_state(&self) -> StateBackup {
        StateBackup {
            values: Backup::new(&self.state_memories()),
            counts: self.state_counts(),
        }
    }

    /// Makes the replica what it was when it made the backup.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn put_state_back(&mut self, backup: &StateBackup) -> Result<(), TrainingError> {
        backup.values.restore(&self.state_memories())?;
        self.adopt_state(backup.counts)
    }

    /// [`Trainer::state_regions`] now hold the state that has these counts.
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
        self.best = self.best.map(|_| best);
        self.loss_scale.set(loss_scale);
        self.forget_computed()
    }

    fn state_memories(&self) -> Vec<&FlatBuffer> {
        let mut memories = vec![&self.parameters.values, &self.buffers.live];
        if let Some(average) = &self.average {
            memories.extend([&average.parameters, &average.buffers]);
        }
        memories.extend(self.optimizer.states().map(|(_, memory)| memory));
        if let GradientSums::Integers(fixed) = &self.gradients {
            memories.push(&fixed.magnitudes);
        }
        memories.retain(|memory| !memory.is_empty());
        memories
    }
}
