//! Supplies the batches that a script makes in its loader processes: from its own datasets, or
//! from raw samples with `python.decode`. Rust counts the samples, and also chooses their order
//! unless the script has a sampler.

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use convoy_common::ids::{EpochIndex, Phase, Position, ShardIndex, StepIndex};
use convoy_common::order::{SampleOrder, sample_hash};
use convoy_common::spec::JobSpec;
use convoy_data::{BatchRequest, Pipeline, Split};
use convoy_engine::{BATCHES_AHEAD_PER_SHARD, EngineError, JobPlan, ProbesAhead};
use convoy_replay::inspection::SampleDescription;

use crate::batches::{Batch, Batches, ended_early, wait_for_batch};
use crate::interface::calls::{self, BatchSource, Runner};
use crate::interface::records::Image;
use crate::raw_source::{RawFile, RawSource};

/// Limits prefetching, because each batch that is loaded ahead may hold two file descriptors.
const MAX_BATCHES_AHEAD: usize = 64;

type Requests = Peekable<Box<dyn Iterator<Item = BatchRequest>>>;

fn requests(all: impl Iterator<Item = BatchRequest> + 'static) -> Requests {
    let boxed: Box<dyn Iterator<Item = BatchRequest>> = Box::new(all);
    boxed.peekable()
}

/// A batch that was requested outside the normal order.
enum Probe {
    /// A loader process has the request.
    Loading(Batch),
    /// Its raw samples are being read.
    Reading(Pipeline<RawFile>),
}

pub(crate) struct ScriptBatches {
    runner: Arc<Runner>,
    plan: JobPlan,
    seed: u64,
    /// The size of the training set to shuffle; `None` if the script's sampler chooses the order.
    shuffled_samples: Option<u64>,
    processes: usize,
    requests: Requests,
    /// The last epoch whose batches may be loaded ahead. Saving a checkpoint needs a batch too, so
    /// a loader that hung on the next epoch could otherwise cost the work of this epoch.
    open_epoch: EpochIndex,
    ahead: VecDeque<Batch>,
    /// Batches that were loaded ahead for the previous group of workers, and may be reused.
    earlier: Vec<Batch>,
    /// The number of data shards whose batches are being loaded.
    shards: usize,
    probes: ProbesAhead<Probe>,
    /// Set with `python.decode`.
    raw: Option<RawSource>,
}

impl ScriptBatches {
    pub(crate) fn new(
        runner: Arc<Runner>,
        spec: &JobSpec,
        plan: JobPlan,
        train_samples: u64,
        processes: usize,
        raw: Option<RawSource>,
    ) -> Self {
        let mut probes = ProbesAhead::new(plan, spec.recompute_every_steps());
        if spec.has_decode() {
            // See `checks::CheckBatches`.
            probes = probes.except_for_checkpoints();
        }
        Self {
            runner,
            plan,
            seed: spec.training.seed,
            shuffled_samples: (!spec.has_sampler()).then_some(train_samples),
            processes,
            requests: requests(std::iter::empty()),
            open_epoch: EpochIndex(0),
            ahead: VecDeque::new(),
            earlier: Vec::new(),
            shards: 0,
            probes,
            raw,
        }
    }

    /// `None` if the batch comes from one of the script's own datasets.
    fn raw_source(&self, request: &BatchRequest) -> Option<&RawSource> {
        self.raw.as_ref().filter(|raw| raw.has(request.split))
    }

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

    /// Starts loading the next batch, unless it belongs to an epoch after `open_epoch`, or its raw
    /// samples have not arrived.
    fn request_next(&mut self) -> Result<(), EngineError> {
        let Some(request) = self.requests.peek().cloned() else {
            return Ok(());
        };
        let is_ready = self.raw_source(&request).is_none_or(RawSource::is_ready);
        if request.epoch > self.open_epoch || !is_ready {
            return Ok(());
        }
        self.force_next()
    }

    /// Starts loading the next batch, after waiting for its raw samples if necessary.
    fn force_next(&mut self) -> Result<(), EngineError> {
        let request = self.requests.peek().cloned().ok_or_else(ended_early)?;
        let file = self.raw_source(&request).map(RawSource::next).transpose()?;
        let decoding = self.raw.as_ref().zip(file);
        let is_same = |batch: &Batch| batch.request == request;
        let batch = match (self.earlier.iter().position(is_same), decoding) {
            (Some(index), _) => self.earlier.swap_remove(index),
            (None, Some((source, file))) => source.decode(file)?,
            (None, None) => self.submit(request)?,
        };
        self.requests.next();
        // If a probe is scheduled for this step, start loading its batch too.
        if batch.request.split == Split::Train {
            self.probes
                .start(batch.request.step, |probe| self.start_one(probe))?;
        }
        self.ahead.push_back(batch);
        Ok(())
    }

    fn start_one(&self, request: BatchRequest) -> Result<Probe, EngineError> {
        match self.raw_source(&request) {
            Some(raw) => raw.start_one(request).map(Probe::Reading),
            None => self.submit(request).map(Probe::Loading),
        }
    }

    /// With raw samples, waits until they are decoded, and accounts for those that were dropped.
    fn finish(&self, batch: Batch) -> Result<Batch, EngineError> {
        match self.raw_source(&batch.request) {
            Some(raw) => raw.account_for_drops(batch),
            None => Ok(batch),
        }
    }

    /// Requests a batch from one of the script's own datasets.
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
        // Only training is audited. The positions of an evaluation are not those of its step.
        let hash_sum = match request.split == Split::Train {
            true => entries.map(hash).fold(0, u64::wrapping_add),
            false => 0,
        };
        Ok(Batch {
            hash_sum,
            skipped: 0,
            dropped: 0,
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
                return self.runner.request_draws(epoch, positions.start, samples);
            }
        };
        let source = self
            .runner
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
        let depth = self.depth();
        if let Some(raw) = &mut self.raw {
            raw.start(shards, start, depth)?;
        }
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
        if self.ahead.is_empty() {
            self.force_next()?;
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
        self.finish(batch)
    }

    fn read_ahead(&mut self, count: usize) -> Result<(), EngineError> {
        // Without loader processes, this would run the script's dataset on another thread.
        if self.processes == 0 {
            return Ok(());
        }
        for batch in self.ahead.iter().take(count) {
            self.runner.start_reading(&batch.source)?;
        }
        Ok(())
    }

    fn time_per_batch(&self) -> Duration {
        // The time only informs the search for slow workers, so an error must not fail the step.
        let nanoseconds = self.runner.nanoseconds_per_batch().unwrap_or(0);
        let reading = self.raw.as_ref().map(RawSource::time_per_batch);
        Duration::from_nanos(nanoseconds).max(reading.unwrap_or_default())
    }

    fn load(&self, request: BatchRequest) -> Result<Batch, EngineError> {
        let probe = match self.probes.take(&request) {
            Some(probe) => probe,
            None => self.start_one(request)?,
        };
        match probe {
            Probe::Loading(batch) => Ok(batch),
            Probe::Reading(pipeline) => {
                let raw = self.raw.as_ref().ok_or_else(ended_early)?;
                raw.account_for_drops(raw.decode(wait_for_batch(&pipeline)?)?)
            }
        }
    }

    fn start_probe(&self, request: BatchRequest) -> Result<(), EngineError> {
        self.probes
            .start_unscheduled(request, |probe| self.start_one(probe))
    }

    fn drop_probes(&mut self) {
        self.probes.clear();
    }

    fn describe_sample(
        &self,
        index: u64,
        with_picture: bool,
    ) -> Result<SampleDescription, EngineError> {
        let (file, image) = match &self.raw {
            Some(raw) => raw.describe_sample(index, with_picture)?,
            None => self.runner.describe_sample(index, with_picture)?,
        };
        let picture = image.and_then(Image::into_picture);
        Ok(SampleDescription {
            index,
            file,
            picture,
        })
    }

    fn class_names(&self) -> Result<Vec<String>, EngineError> {
        self.runner.class_names()
    }

    fn put_back(&mut self, batches: Vec<Batch>) {
        // Drops must be accounted for only once, so a batch that had any is decoded again.
        let is_whole = |batch: &Batch| batch.dropped == 0;
        // `prefetch` moves all of `ahead` to `earlier`, where the order does not matter.
        self.ahead.extend(batches.into_iter().filter(is_whole));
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
