//! The all-reduce buffers of a script's gradients, for a script without ranks. An *idle* bucket is
//! a group of parameters of which none has a gradient, such as those of a frozen backbone. It has
//! no memory and is not reduced.
//!
//! A script may unfreeze a layer at any time, so a step can't know in advance which buckets are
//! idle. It assumes the same ones as in the previous *run* (one attempt at a step), and in a
//! group's first run those that were frozen when the model was built. If a skipped bucket turns out
//! to have a gradient, it is reduced late.
//!
//! **Invariant:** all workers agree on the idle buckets, because they derive them only from the
//! initial model and from all-reduced values.

use std::sync::Arc;

use convoy_engine::EngineError;

use crate::interface::calls::Runner;
use crate::slot::Slot;

/// The default has no buckets, which suits a script with ranks.
#[derive(Default)]
pub(crate) struct GradientBuckets {
    /// The parameter indexes in each bucket.
    members: Vec<Vec<usize>>,
    /// **Invariant:** a filled slot holds the tensor in which Python sums the bucket.
    slots: Vec<Arc<Slot>>,
    idle: Vec<usize>,
}

impl GradientBuckets {
    /// Has Python divide the parameters. The buckets that started frozen are idle.
    pub(crate) fn arrange(runner: &Runner) -> Result<Self, EngineError> {
        let (members, idle) = runner.arrange_buckets()?;
        Ok(Self {
            slots: members.iter().map(|_| Arc::default()).collect(),
            members,
            idle,
        })
    }

    pub(crate) fn slots(&self) -> &[Arc<Slot>] {
        &self.slots
    }

    pub(crate) fn idle(&self) -> &[usize] {
        &self.idle
    }

    /// Makes the slots match Python's buckets. Call after `begin_run` has released the idle ones.
    pub(crate) fn prepare_run(&self, runner: &Runner) -> Result<(), EngineError> {
        for &bucket in &self.idle {
            self.slots[bucket].clear();
        }
        for bucket in 0..self.slots.len() {
            if !self.idle.contains(&bucket) {
                self.allocate(runner, bucket)?;
            }
        }
        Ok(())
    }

    /// Makes a bucket ready to be submitted.
    pub(crate) fn allocate(&self, runner: &Runner, bucket: usize) -> Result<(), EngineError> {
        let slot = &self.slots[bucket];
        if !slot.is_filled() {
            slot.fill(Arc::new(runner.allocate_bucket(bucket)?));
        }
        Ok(())
    }

    /// The buckets that were skipped although some worker has a gradient for them.
    pub(crate) fn resumed(&self, magnitudes: &[i32]) -> Vec<usize> {
        let mut resumed = self.idle.clone();
        resumed.retain(|bucket| self.has_gradient(*bucket, magnitudes));
        resumed
    }

    /// Recomputes the idle buckets. Call after a run, with its all-reduced gradient magnitudes.
    pub(crate) fn update_idle(&mut self, magnitudes: &[i32]) {
        let buckets = 0..self.members.len();
        self.idle =
            Vec::from_iter(buckets.filter(|bucket| !self.has_gradient(*bucket, magnitudes)));
    }

    /// Whether any parameter of `bucket` has a gradient. A missing gradient has a negative
    /// magnitude.
    fn has_gradient(&self, bucket: usize, magnitudes: &[i32]) -> bool {
        let mut parameters = self.members[bucket].iter();
        parameters.any(|parameter| magnitudes[*parameter] >= 0)
    }
}
