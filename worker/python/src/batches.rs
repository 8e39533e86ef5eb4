//! Defines `Batches`, which supplies batches in the order in which a worker needs them, and
//! implements it for a script's own datasets. Python loads the samples. Rust counts them, and also
//! chooses their order unless the script has a sampler.
//!
//! A *data shard* is one of the fixed parts of each batch. A *probe* recomputes a data shard as a
//! consistency check, so its batch is loaded outside the normal order.

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{EpochIndex, Phase, Position, ShardIndex, StepIndex};
use convoy_common::order::{SampleOrder, sample_hash};
use convoy_data::{BatchRequest, Split};
use convoy_engine::{BATCHES_AHEAD_PER_SHARD, EngineError, JobPlan, ProbesAhead};
use convoy_replay::inspection::{InspectedSample, SampleDescription};
use convoy_step::activity;
use convoy_step::counts::Counts;

use crate::interface::calls::{self, BatchSource, Replica};
use crate::interface::records::Image;

/// Limits prefetching, because each batch that is loaded ahead may hold a file descriptor.
const MAX_BATCHES_AHEAD: usize = 64;

/// A batch that is ready or being loaded.
pub(crate) struct Batch {
    pub(crate) request: BatchRequest,
    /// Each sample's index in its split.
    pub(crate) indexes: Vec<u64>,
    /// See [`convoy_data::Batch::sample_hash_sum`].
    pub(crate) hash_sum: u64,
    /// Broken samples that were replaced by blank ones.
    pub(crate) skipped: u64,
    pub(crate) source: BatchSource,
}

impl Batch {
    pub(crate) fn samples(&self) -> u64 {
        self.request.samples()
    }

    /// Counts the batch as trained on, with this mean loss.
    pub(crate) fn add_to(&self, counts: &mut Counts, loss: f64) {
        counts.samples += self.samples();
        counts.hash_sum = counts.hash_sum.wrapping_add(self.hash_sum);
        counts.skipped_samples += self.skipped;
        counts.add_loss(loss * self.samples() as f64);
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

type Requests = Peekable<Box<dyn Iterator<Item = BatchRequest>>>;

pub(crate) fn requests(all: impl Iterator<Item = BatchRequest> + 'static) -> Requests {
    let boxed: Box<dyn Iterator<Item = BatchRequest>> = Box::new(all);
    boxed.peekable()
}

pub(crate) trait Batches {
    /// Starts loading [`JobPlan::requests`].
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

/// The script's own datasets, read by loader processes.
pub(crate) struct ScriptBatches {
    pub(crate) replica: Arc<Replica>,
    pub(crate) plan: JobPlan,
    pub(crate) seed: u64,
    /// The size of the training set to shuffle; `None` if the script's sampler chooses the order.
    pub(crate) shuffled_samples: Option<u64>,
    pub(crate) processes: usize,
    pub(crate) requests: Requests,
    /// The last epoch whose batches may be loaded ahead. Saving a checkpoint needs a batch too, so
    /// a loader that hung on the next epoch could otherwise cost the work of this epoch.
    pub(crate) open_epoch: EpochIndex,
    pub(crate) ahead: VecDeque<Batch>,
    /// Batches that were loaded ahead for the previous group of workers, and may be reused.
    pub(crate) earlier: Vec<Batch>,
    /// The number of data shards whose batches are being loaded.
    pub(crate) shards: usize,
    pub(crate) probes: ProbesAhead<Batch>,
}

impl ScriptBatches {
    /// The number of batches to load ahead.
    fn depth(&self) -> usize {
        let depth = (BATCHES_AHEAD_PER_SHARD * self.shards).max(2 * self.processes);
        depth.min(MAX_BATCHES_AHEAD)
    }

    /// Allows the batches of `epoch` to be loaded, and fills the prefetch queue at once.
    fn open(&mut self, epoch: EpochIndex) -> Result<(), EngineError> {
        if epoch <= self.open_epoch {
            return Ok(());
        }
        self.open_epoch = epoch;
        (self.ahead.len()..self.depth()).try_for_each(|_| self.request_next())
    }

    /// Starts loading the next batch, unless it belongs to an epoch after `open_epoch`.
    fn request_next(&mut self) -> Result<(), EngineError> {
        let is_open = |request: &BatchRequest| request.epoch <= self.open_epoch;
        let Some(request) = self.requests.next_if(is_open) else {
            return Ok(());
        };
        let batch = match self
            .earlier
            .iter()
            .position(|batch| batch.request == request)
        {
            Some(index) => self.earlier.swap_remove(index),
            None => self.submit(request)?,
        };
        // If a probe is scheduled for this step, start loading its batch too.
        if batch.request.split == Split::Train {
            self.probes
                .start(batch.request.step, |probe| self.submit(probe))?;
        }
        self.ahead.push_back(batch);
        Ok(())
    }

    fn submit(&self, request: BatchRequest) -> Result<Batch, EngineError> {
        let (source, indexes) = self.start_loading(&request)?;
        let hash = |(position, index): (u64, &u64)| {
            sample_hash(
                self.plan
                    .samples
                    .audited_entry(request.step, position, *index),
            )
        };
        // `hash_sum` needs one entry per planned position. A sampler's batch may have fewer samples
        // than positions, so `cycle` repeats them. Which sample is paired with a position matters
        // only if the audit hashes samples instead of draws.
        let entries = request.positions.clone().zip(indexes.iter().cycle());
        Ok(Batch {
            hash_sum: entries.map(hash).fold(0, u64::wrapping_add),
            skipped: 0,
            source,
            indexes,
            request,
        })
    }

    /// Returns the Python function that yields the batch, and the indexes of its samples.
    fn start_loading(
        &self,
        request: &BatchRequest,
    ) -> Result<(BatchSource, Vec<u64>), EngineError> {
        let is_training = request.split == Split::Train;
        let positions = request.positions.clone();
        let indexes = match self.shuffled_samples {
            _ if !is_training => Vec::from_iter(positions),
            Some(samples) => {
                let order = SampleOrder::new(self.seed, request.epoch, samples);
                Vec::from_iter(positions.map(|position| order.sample_at(position)))
            }
            None => {
                let (epoch, samples) = (request.epoch.0, request.samples());
                return self.replica.request_draws(epoch, positions.start, samples);
            }
        };
        let source = self
            .replica
            .request_batch(is_training, request.epoch.0, &indexes)?;
        Ok((source, indexes))
    }
}

impl Batches for ScriptBatches {
    fn prefetch(&mut self, shards: &[ShardIndex], start: Position) -> Result<(), EngineError> {
        self.earlier = self.ahead.drain(..).collect();
        self.requests = requests(self.plan.requests(shards, start));
        // An evaluation belongs to the epoch of the step before it.
        let earlier_steps = u64::from(start.phase == Phase::Evaluate);
        let step = StepIndex(start.step.0.saturating_sub(earlier_steps));
        self.open_epoch = self.plan.samples.pass_of(step);
        self.shards = shards.len();
        // Request only the first step's batches, because loading more would delay a recovery.
        (0..self.shards.min(MAX_BATCHES_AHEAD)).try_for_each(|_| self.request_next())
    }

    fn next(&mut self) -> Result<Batch, EngineError> {
        // An empty queue may mean that the next batch belongs to an epoch that is not open yet. It
        // is needed now, so open that epoch.
        if self.ahead.is_empty()
            && let Some(epoch) = self.requests.peek().map(|request| request.epoch)
        {
            self.open(epoch)?;
        }
        // Until the queue is full, request two batches for each one that is taken.
        if self.ahead.len() < self.depth() {
            self.request_next()?;
        } else {
            // The queue is full again, so the batches of the previous group that were not reused
            // are no longer needed.
            self.earlier.clear();
        }
        self.request_next()?;
        let batch = self.ahead.pop_front().ok_or_else(ended_early)?;
        if batch.request.split == Split::Train {
            self.probes.drop_before(batch.request.step);
        }
        // Once the evaluation that follows a checkpoint has begun, the next epoch may be loaded.
        let follows_checkpoint =
            batch.request.split != Split::Train && !self.plan.timeline.evaluates_first();
        if follows_checkpoint {
            self.open(batch.request.epoch.next())?;
        }
        self.read_ahead(1)?;
        Ok(batch)
    }

    fn read_ahead(&mut self, count: usize) -> Result<(), EngineError> {
        // Without loader processes, this would run the script's dataset on another thread.
        if self.processes == 0 {
            return Ok(());
        }
        for batch in self.ahead.iter().take(count) {
            self.replica.start_reading(&batch.source)?;
        }
        Ok(())
    }

    fn time_per_batch(&self) -> Duration {
        // The time only informs the search for slow workers, so an error must not fail the step.
        let nanoseconds = self.replica.nanoseconds_per_batch().unwrap_or(0);
        Duration::from_nanos(nanoseconds)
    }

    fn load(&self, request: BatchRequest) -> Result<Batch, EngineError> {
        match self.probes.take(&request) {
            Some(batch) => Ok(batch),
            None => self.submit(request),
        }
    }

    fn start_probe(&self, request: BatchRequest) -> Result<(), EngineError> {
        self.probes
            .start_unscheduled(request, |probe| self.submit(probe))
    }

    fn drop_probes(&mut self) {
        self.probes.clear();
    }

    fn describe_sample(
        &self,
        index: u64,
        with_picture: bool,
    ) -> Result<SampleDescription, EngineError> {
        let (file, image) = self.replica.describe_sample(index, with_picture)?;
        let picture = image.and_then(Image::into_picture);
        Ok(SampleDescription {
            index,
            file,
            picture,
        })
    }

    fn class_names(&self) -> Result<Vec<String>, EngineError> {
        self.replica.class_names()
    }

    fn put_back(&mut self, batches: Vec<Batch>) {
        // `prefetch` moves all of `ahead` to `earlier`, where the order does not matter.
        self.ahead.extend(batches);
    }

    /// Loads one batch per loader process, since datasets often open their files on first use.
    fn warm_up(&self) -> Result<(), EngineError> {
        let load = |_| self.load(self.plan.request(StepIndex(0), ShardIndex(0)));
        for batch in (0..self.processes).map(load).collect::<Vec<_>>() {
            calls::wait_for_batch(&batch?.source)?;
        }
        Ok(())
    }
}

pub(crate) fn ended_early() -> EngineError {
    EngineError::fatal(Diagnostic::bug("the data pipeline ended early"))
}
