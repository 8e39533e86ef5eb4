//! Defines `Batches`, which supplies batches in the order in which a worker needs them.
//!
//! A *data shard* is one of the fixed parts of each batch. A *probe* recomputes a data shard as a
//! consistency check, so its batch is loaded outside the normal order.

use std::time::Duration;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{Position, ShardIndex};
use convoy_data::{BatchRequest, DataError, Pipeline, Split};
use convoy_engine::EngineError;
use convoy_replay::inspection::{InspectedSample, SampleDescription};
use convoy_step::activity;
use convoy_step::counts::Counts;
use convoy_step::reduce::ReduceError;

use crate::interface::calls::BatchSource;

/// A batch that is ready or being loaded.
#[derive(Clone)]
pub(crate) struct Batch {
    pub(crate) request: BatchRequest,
    /// Each sample's index in its split.
    pub(crate) indexes: Vec<u64>,
    /// See [`convoy_data::Batch::sample_hash_sum`].
    pub(crate) hash_sum: u64,
    /// Broken samples that were replaced by blank ones.
    pub(crate) skipped: u64,
    /// Samples that the script's `decode` has left out; see [`crate::dropped_samples`].
    pub(crate) dropped: u64,
    pub(crate) source: BatchSource,
}

impl Batch {
    /// The samples that were drawn, including dropped ones.
    pub(crate) fn samples(&self) -> u64 {
        self.request.samples()
    }

    pub(crate) fn kept_samples(&self) -> u64 {
        self.samples() - self.dropped
    }

    /// Counts the batch as trained on, with this mean loss.
    pub(crate) fn add_to(&self, counts: &mut Counts, loss: f64) {
        counts.samples += self.samples();
        counts.hash_sum = counts.hash_sum.wrapping_add(self.hash_sum);
        counts.skipped_samples += self.skipped + self.dropped;
        counts.add_loss(loss * self.kept_samples() as f64);
    }

    /// The activity that `convoy stack` shows.
    pub(crate) fn describe(&self) -> String {
        let shard = self.request.shard;
        format!("working on data shard {shard} with {}", self.list_samples())
    }

    pub(crate) fn list_samples(&self) -> String {
        activity::list_samples(self.request.split == Split::Train, &self.indexes)
    }
}

pub(crate) trait Batches {
    /// Starts loading [`convoy_engine::JobPlan::requests`].
    fn prefetch(&mut self, shards: &[ShardIndex], start: Position) -> Result<(), EngineError>;

    /// The next of the prefetched batches. Python starts reading the one after it.
    fn next(&mut self) -> Result<Batch, EngineError>;

    /// Has Python read up to `count` of the next batches in the background.
    fn read_ahead(&mut self, count: usize) -> Result<(), EngineError>;

    /// See [`convoy_engine::Engine::loading_time`].
    fn time_per_batch(&self) -> Duration;

    /// Loads any batch, regardless of the prefetch order.
    fn load(&self, request: BatchRequest) -> Result<Batch, EngineError>;

    /// Starts loading a batch that [`Batches::load`] is about to be asked for.
    fn start_probe(&self, request: BatchRequest) -> Result<(), EngineError>;

    /// Discards the batches that were loaded for probes, since a group failure may have interrupted
    /// their loading.
    fn drop_probes(&mut self);

    /// Describes a sample of the training split.
    fn describe_sample(
        &self,
        index: u64,
        with_picture: bool,
    ) -> Result<SampleDescription, EngineError>;

    /// Adds the boxes and masks of Convoy's readers to the pictures of a batch's samples.
    fn annotate(&self, _: &Batch, _: &mut [InspectedSample]) -> Result<(), EngineError> {
        Ok(())
    }

    /// The class names in label order; empty if the dataset has none.
    fn class_names(&self) -> Result<Vec<String>, EngineError>;

    /// Offers the batches of an interrupted step to the next [`Batches::prefetch`].
    fn put_back(&mut self, _batches: Vec<Batch>) {}

    /// Does one-time setup now, so that the first batches are not slower than later ones.
    fn warm_up(&self) -> Result<(), EngineError> {
        Ok(())
    }
}

/// A wait for streamed data ends early if the group fails or has to change.
pub(crate) fn wait_for_batch<B: Send + 'static>(pipeline: &Pipeline<B>) -> Result<B, EngineError> {
    let next = activity::during("waiting for a batch", || pipeline.next());
    match next.ok_or_else(ended_early)? {
        Err(DataError::Interrupted(reason)) => Err(ReduceError(reason).into()),
        batch => batch.map_err(EngineError::fatal),
    }
}

pub(crate) fn is_next_ready<B: Send + 'static>(pipeline: &Pipeline<B>) -> bool {
    let mut is_ready = false;
    pipeline.peek(|_| is_ready = true);
    is_ready
}

pub(crate) fn ended_early() -> EngineError {
    EngineError::fatal(Diagnostic::bug("the data pipeline ended early"))
}
