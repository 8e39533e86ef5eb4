//! Reads the raw samples of a script with `python.decode`, and hands them to its loader processes.
//!
//! The thread that reads a batch also writes it to an in-memory file. The training thread only
//! passes on that file's descriptor.

use std::cell::OnceCell;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::IntoRawFd;
use std::sync::Arc;
use std::time::Duration;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Position, ShardIndex};
use convoy_common::spec::JobSpec;
use convoy_data::raw::{RawBatch, RawData, RawSample};
use convoy_data::{BatchRequest, Pipeline, Split};
use convoy_engine::{EngineError, JobPlan};
use rustix::fs::{MemfdFlags, memfd_create};

use crate::batches::{Batch, ended_early, is_next_ready, wait_for_batch};
use crate::interface::calls::{RawFields, RawParts, Runner};
use crate::interface::records::Image;

/// A thread only copies bytes, so one is enough for this many loader processes.
const PROCESSES_PER_THREAD: usize = 4;

pub(crate) struct RawSource {
    pub(crate) runner: Arc<Runner>,
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) plan: JobPlan,
    data: RawData,
    has_test_split: bool,
    threads: usize,
    /// Yields those of [`JobPlan::requests`] whose split has raw samples.
    pipeline: Option<Pipeline<RawFile>>,
    /// See [`crate::dropped_samples`].
    pub(crate) weightless_substitute: OnceCell<Batch>,
}

/// The raw samples of one batch.
pub(crate) struct RawFile {
    request: BatchRequest,
    hash_sum: u64,
    written: io::Result<(File, Vec<RawFields>)>,
}

impl RawSource {
    pub(crate) fn new(
        runner: Arc<Runner>,
        spec: Arc<JobSpec>,
        plan: JobPlan,
        data: RawData,
        loader_processes: usize,
    ) -> Self {
        Self {
            runner,
            spec,
            plan,
            has_test_split: data.fingerprint().test_samples > 0,
            data,
            threads: loader_processes.div_ceil(PROCESSES_PER_THREAD).max(1),
            pipeline: None,
            weightless_substitute: OnceCell::new(),
        }
    }

    /// Without `data.test`, the script may have a validation dataset of its own.
    pub(crate) fn has(&self, split: Split) -> bool {
        split != Split::Test || self.has_test_split
    }

    /// Starts reading the batches of `shards`, up to `depth` in advance.
    pub(crate) fn start(
        &mut self,
        shards: &[ShardIndex],
        start: Position,
        depth: usize,
    ) -> Result<(), EngineError> {
        let has_test_split = self.has_test_split;
        let is_raw = move |request: &BatchRequest| request.split != Split::Test || has_test_split;
        let requests = self.plan.requests(shards, start).filter(is_raw);
        self.pipeline = Some(self.pipeline(requests, self.threads, depth)?);
        Ok(())
    }

    /// Starts reading one batch outside the normal order.
    pub(crate) fn start_one(
        &self,
        request: BatchRequest,
    ) -> Result<Pipeline<RawFile>, EngineError> {
        let (threads, depth) = (1, 1);
        self.pipeline(std::iter::once(request), threads, depth)
    }

    fn pipeline(
        &self,
        requests: impl Iterator<Item = BatchRequest> + Send + 'static,
        threads: usize,
        depth: usize,
    ) -> Result<Pipeline<RawFile>, EngineError> {
        let (plan, seed) = (self.plan.samples, self.spec.training.seed);
        let finish = |batch| Ok(RawFile::new(batch));
        self.data
            .pipeline(plan, seed, requests, threads, depth, finish)
            .map_err(EngineError::fatal)
    }

    /// Whether [`Self::next`] would return a batch without waiting.
    pub(crate) fn is_ready(&self) -> bool {
        self.pipeline.as_ref().is_some_and(is_next_ready)
    }

    pub(crate) fn next(&self) -> Result<RawFile, EngineError> {
        wait_for_batch(self.pipeline.as_ref().ok_or_else(ended_early)?)
    }

    pub(crate) fn time_per_batch(&self) -> Duration {
        let pipeline = self.pipeline.as_ref();
        pipeline.map_or(Duration::ZERO, Pipeline::time_per_batch)
    }

    /// Hands the samples to a loader process, without waiting for it.
    pub(crate) fn decode(&self, raw: RawFile) -> Result<Batch, EngineError> {
        let size = self.fixed_size(&raw.request);
        self.decode_to_size(raw, size)
    }

    /// The size that the batch must have even if the script drops samples.
    pub(crate) fn fixed_size(&self, request: &BatchRequest) -> Option<u64> {
        let is_fixed = request.split == Split::Train && self.spec.has_equal_shards();
        is_fixed.then(|| request.samples())
    }

    pub(crate) fn decode_to_size(
        &self,
        raw: RawFile,
        size: Option<u64>,
    ) -> Result<Batch, EngineError> {
        let request = raw.request;
        let is_training = request.split == Split::Train;
        let (file, fields) = to_parts(raw.written)?;
        let indexes = Vec::from_iter(fields.iter().map(|(index, ..)| *index));
        let source =
            self.runner
                .request_decoding(is_training, request.epoch.0, (file, fields), size)?;
        Ok(Batch {
            request,
            indexes,
            hash_sum: raw.hash_sum,
            skipped: 0,
            dropped: 0,
            source,
        })
    }

    /// The name of a training sample, and its image if the script decodes it to one.
    pub(crate) fn describe_sample(
        &self,
        index: u64,
        with_image: bool,
    ) -> Result<(Option<String>, Option<Image>), EngineError> {
        let sample = self.data.sample(Split::Train, index);
        let sample = sample.map_err(EngineError::fatal)?;
        let name = Some(sample.name.clone());
        if !with_image {
            return Ok((name, None));
        }
        let parts = to_parts(write_samples(vec![sample]))?;
        Ok((name, self.runner.draw_raw_sample(parts)?))
    }
}

impl RawFile {
    fn new(batch: RawBatch) -> Self {
        Self {
            request: batch.request,
            hash_sum: batch.sample_hash_sum,
            written: write_samples(batch.samples),
        }
    }
}

/// Writes the pickles of `samples` one after the other.
fn write_samples(samples: Vec<RawSample>) -> io::Result<(File, Vec<RawFields>)> {
    let mut file = File::from(memfd_create("convoy-raw-samples", MemfdFlags::CLOEXEC)?);
    let mut fields = Vec::with_capacity(samples.len());
    for sample in samples {
        file.write_all(&sample.pickle)?;
        let length = sample.pickle.len();
        fields.push((
            sample.index,
            sample.source,
            sample.pass,
            sample.name,
            length,
        ));
    }
    Ok((file, fields))
}

/// Gives up the file, which Python must close.
fn to_parts(written: io::Result<(File, Vec<RawFields>)>) -> Result<RawParts, EngineError> {
    let (file, fields) = written.map_err(|error| {
        let headline = "cannot pass raw samples to a data loader process";
        let error = Diagnostic::error(Code::MACHINE_RESOURCES, headline).cause(error);
        EngineError::Fatal(error.hint("raise `ulimit -n`, or lower training.data_threads"))
    })?;
    Ok((file.into_raw_fd(), fields))
}
