//! The asynchronous all-reduce interface that the training step uses: reductions are submitted
//! early and awaited late.

use std::sync::Arc;
use std::time::Duration;

use convoy_common::ids::{Generation, Phase, StepIndex};

/// Identifies the step or evaluation that a reduction belongs to. Workers with different tags must
/// not combine their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReduceTag {
    /// The number of the current set of workers.
    pub generation: Generation,
    /// Completed optimizer updates.
    pub step: StepIndex,
    /// Training or evaluation.
    pub phase: Phase,
}

/// A reduction failed: the group is broken, or was aborted.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ReduceError(pub String);

/// All-reduces *regions* (buffers) across the members, or workers, of a group. A region is
/// identified by its index in the list with which the reducer was created.
pub trait Reducer: Send + Sync {
    /// Starts the reduction of a region, which the caller must not touch until `wait` returns.
    /// Every member submits the same regions in the same order.
    ///
    /// # Errors
    /// If the group is broken.
    fn submit(&self, region: usize, tag: ReduceTag) -> Result<(), ReduceError>;

    /// Waits until a submitted region holds the result. After this returns, even with an error, the
    /// reducer no longer touches the region.
    ///
    /// # Errors
    /// If the group broke or was aborted.
    fn wait(&self, region: usize) -> Result<(), ReduceError>;

    /// Lets later work on the GPU use the submitted regions in GPU memory, without waiting for the
    /// GPU. `wait` must still be called.
    ///
    /// # Errors
    /// If the group broke or was aborted.
    fn wait_on_gpu(&self) -> Result<(), ReduceError> {
        Ok(())
    }

    /// How long [`Reducer::wait_on_gpu`] has held up the GPU in total.
    fn gpu_stall_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether a step's reductions are known to be valid only once its counters have been reduced
    /// too, as with NCCL. If so, submit the counters after all other reductions are complete.
    fn needs_confirmation(&self) -> bool {
        false
    }

    /// Checks that the group is intact, as far as this worker knows. Called several times per step,
    /// so that a worker that must leave its group does not finish the step in vain.
    ///
    /// # Errors
    /// If the group broke or was aborted.
    fn check(&self) -> Result<(), ReduceError> {
        Ok(())
    }
}

/// A reducer that does nothing, for a single worker, whose values are already the result.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoopReducer;

impl Reducer for NoopReducer {
    fn submit(&self, _region: usize, _tag: ReduceTag) -> Result<(), ReduceError> {
        Ok(())
    }

    fn wait(&self, _region: usize) -> Result<(), ReduceError> {
        Ok(())
    }
}

/// The reducer of a worker that has no peers.
#[must_use]
pub fn noop_reducer() -> Arc<dyn Reducer> {
    Arc::new(NoopReducer)
}
