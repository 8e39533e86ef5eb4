//! The interface through which training steps and evaluations read from the data pipeline.

use convoy_data::{Batch, DataError, Pipeline};
use convoy_step::reduce::ReduceError;

use crate::error::TrainingError;

/// Supplies batches in the order in which steps consume them.
pub trait BatchSource {
    /// The next batch.
    ///
    /// # Errors
    /// If it could not be read, or if there is none.
    fn next_batch(&mut self) -> Result<Batch, TrainingError>;

    /// Calls `visit` with the next batch if that is ready, without taking it.
    fn peek(&self, _visit: &mut dyn FnMut(&Batch)) {}

    /// Returns a batch's memory for reuse.
    fn recycle(&mut self, batch: Batch);
}

impl BatchSource for Pipeline {
    fn next_batch(&mut self) -> Result<Batch, TrainingError> {
        let next = convoy_step::activity::during("waiting for a batch", || self.next());
        match next.ok_or(TrainingError::NoMoreBatches)? {
            Err(DataError::Interrupted(reason)) => Err(TrainingError::Reduce(ReduceError(reason))),
            batch => batch.map_err(TrainingError::Data),
        }
    }

    fn peek(&self, visit: &mut dyn FnMut(&Batch)) {
        Pipeline::peek(self, visit);
    }

    fn recycle(&mut self, batch: Batch) {
        Pipeline::recycle(self, batch);
    }
}
