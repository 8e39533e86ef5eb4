//! Reads the *raw samples* of tar shards and Parquet files, which a script decodes itself.
//!
//! Each shard has an `index` that cuts it into runs of samples. A `source` joins the runs of its
//! shards into blocks, and `batches` draws from the sources in the order of streamed data. Blocks
//! come from the node's cache or from local files, and are parsed only in the worker.
//!
//! **Invariant:** the order is the same for local and streamed files, and nothing in memory has an
//! entry for each sample of the dataset.

mod batches;
pub(crate) mod index;
mod parquet;
mod pickle;
mod shard;
mod shard_names;
mod source;
mod tar;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_common::sample_plan::SamplePlan;
use convoy_common::spec::RawSpec;

use self::batches::RawMaker;
use self::index::RawIndex;
pub use self::shard::parse_shard;
pub(crate) use self::source::no_shards;
use self::source::{Source, SourceOpener};
use crate::images::ImagesError;
use crate::{BatchRequest, DataError, Files, Fingerprint, Pipeline, Split};

/// Thousands of shards may all have the same flaw.
const MAX_NOTES: usize = 5;

/// A micro-batch of raw samples.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawBatch {
    pub request: BatchRequest,
    pub samples: Vec<RawSample>,
    /// See [`Batch::sample_hash_sum`](crate::Batch::sample_hash_sum). With several sources, it
    /// covers the draws.
    pub sample_hash_sum: u64,
}

/// The members of one key in a tar shard, or one row of a Parquet file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawSample {
    /// The index in its split, in which the sources follow each other.
    pub index: u64,
    /// Its source's position in `data.sources`, or 0.
    pub source: usize,
    /// The pass over its source; 0 in an evaluation.
    pub pass: u32,
    /// Its file, and its key or row.
    pub name: String,
    /// The sample as a dict, in Python's pickle format.
    pub pickle: Vec<u8>,
}

/// The splits of a dataset with `format = "raw"`. Clones share them.
#[derive(Clone)]
pub struct RawData(Arc<Splits>);

struct Splits {
    files: Files,
    train: Vec<Source>,
    /// The weight of each source; empty if the spec has `data.train`.
    weights: Vec<f64>,
    test: Source,
    validation: Source,
    notes: Vec<String>,
    index_hash: [u8; 32],
}

/// Is called with the path and the index of each shard.
pub(crate) type IndexVisitor<'a> = dyn FnMut(&Path, &RawIndex) -> Result<(), ImagesError> + 'a;

impl Files {
    /// Opens the splits of `spec`. Reads no shard whose index is pinned.
    ///
    /// # Errors
    /// If a file is missing or damaged, or a split has no samples.
    pub fn open_raw(&self, spec: &RawSpec) -> Result<RawData, DataError> {
        self.open_raw_visiting(spec, &mut |_, _| Ok(()))
    }

    pub(crate) fn open_raw_visiting(
        &self,
        spec: &RawSpec,
        visit: &mut IndexVisitor<'_>,
    ) -> Result<RawData, DataError> {
        let mut spec = spec.clone();
        self.replace_roots(spec.locations_mut());
        let mut hasher = blake3::Hasher::new_derive_key("convoy 2027 raw dataset fingerprint v1");
        let mut notes = Notes::default();
        let mut opener = SourceOpener {
            files: self,
            spec: &spec,
            visit: &mut |path, index| {
                index.hash(&mut hasher);
                for warning in &index.warnings {
                    notes.add(path, warning);
                }
                visit(path, index)
            },
        };
        let mut train = Vec::new();
        let total_weight: f64 = spec.sources.iter().map(|source| source.weight).sum();
        for source in &spec.sources {
            let share = source.weight / total_weight;
            train.push(opener.open(&source.name, "data.sources.train", &source.train, share)?);
        }
        let mut open = |key, paths: &[PathBuf]| opener.open(key, key, paths, 1.0);
        if train.is_empty() {
            train.push(open("data.train", &spec.train)?);
        }
        let test = open("data.test", &spec.test)?;
        let validation = open("data.validation", &spec.validation)?;
        for (file, reason) in self.ignored_indexes() {
            notes.add(&file, &format!("it is ignored, because it is {reason}"));
        }
        if let Some(stream) = &self.streamed {
            stream.hash(&mut hasher);
        }
        Ok(RawData(Arc::new(Splits {
            files: self.clone(),
            train,
            weights: spec.sources.iter().map(|source| source.weight).collect(),
            test,
            validation,
            notes: notes.finish(),
            index_hash: *hasher.finalize().as_bytes(),
        })))
    }
}

impl RawData {
    /// A missing test split has 0 samples.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint {
            train_samples: self.0.train.iter().map(Source::samples).sum(),
            test_samples: self.0.test.samples(),
            index_hash: self.0.index_hash,
        }
    }

    /// Like [`Dataset::order_hash`](crate::Dataset::order_hash). The samples' names are not known,
    /// so any change of a shard counts.
    #[must_use]
    pub fn order_hash(&self) -> [u8; 32] {
        match self.0.files.is_streamed() {
            true => self.0.index_hash,
            false => self.0.files.hash_with_contents(self.0.index_hash),
        }
    }

    /// 0 if there is no validation split.
    #[must_use]
    pub fn validation_samples(&self) -> u64 {
        self.0.validation.samples()
    }

    /// The size of a whole split, extrapolated if a command has scanned only some of its shards.
    #[must_use]
    pub fn estimated_samples(&self, split: Split) -> u64 {
        let sources = self.0.sources(split).iter();
        sources.map(|source| source.estimated_samples).sum()
    }

    /// What the windows of one data shard take in the cache. `None` if the files are local.
    #[must_use]
    pub fn window_bytes(&self) -> Option<u64> {
        let windows = self.0.train.iter().map(|Source { blocks, .. }| {
            blocks.per_window.min(blocks.count()) * blocks.mean_bytes()
        });
        self.0.files.is_streamed().then(|| windows.sum())
    }

    /// Warnings about the shards, one sentence each.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        self.0.notes.clone()
    }

    /// The name and the [estimated](Self::estimated_samples) size of each training source.
    pub fn sources(&self) -> impl Iterator<Item = (&str, u64)> {
        let sources = self.0.train.iter();
        sources.map(|source| (source.name.as_str(), source.estimated_samples))
    }

    /// Leaves all but the named columns out of Parquet rows, so that they are neither downloaded
    /// nor decoded. `columns_of` gets the number of each source of `split`, and returns `None` to
    /// keep all. Call this before reading samples; only the first selection counts.
    ///
    /// # Errors
    /// Those of `columns_of`.
    pub fn select_columns<E>(
        &self,
        split: Split,
        columns_of: impl Fn(usize) -> Result<Option<Vec<String>>, E>,
    ) -> Result<(), E> {
        for (number, source) in self.0.sources(split).iter().enumerate() {
            if let Some(columns) = columns_of(number)? {
                source.columns.get_or_init(|| columns);
            }
        }
        Ok(())
    }

    /// Starts `threads` threads that prefetch up to `depth` batches, and pass each to `finish`.
    /// The `requests` must follow `plan`.
    ///
    /// # Errors
    /// If a source is too small for the data shards, or a thread can't be spawned.
    pub fn pipeline<B: Send + 'static>(
        &self,
        plan: SamplePlan,
        seed: u64,
        requests: impl Iterator<Item = BatchRequest> + Send + 'static,
        threads: usize,
        depth: usize,
        finish: impl Fn(RawBatch) -> Result<B, DataError> + Send + Sync + 'static,
    ) -> Result<Pipeline<B>, DataError> {
        let maker = RawMaker::new(Arc::clone(&self.0), plan, seed, Box::new(finish))?;
        Pipeline::start_with(Arc::new(maker), Box::new(requests), threads, depth)
    }

    /// The audit's hash sum over the steps of an epoch that precede `step`. Reads no sample, but
    /// takes time in proportion to their number.
    ///
    /// # Errors
    /// If a source is too small for the data shards.
    pub fn hash_sum_before(
        &self,
        plan: SamplePlan,
        seed: u64,
        step: StepIndex,
    ) -> Result<u64, DataError> {
        let maker = RawMaker::new(Arc::clone(&self.0), plan, seed, Box::new(Ok))?;
        let epoch_start = step.0 - step.0 % plan.steps_per_epoch();
        let mut sum = 0u64;
        for step in (epoch_start..step.0).map(StepIndex) {
            for shard in (0..plan.pass.data_shards()).map(ShardIndex) {
                sum = sum.wrapping_add(maker.hash_sum(&BatchRequest::training(&plan, step, shard)));
            }
        }
        Ok(sum)
    }

    /// Reads one sample, which takes as long as parsing its whole block.
    ///
    /// # Errors
    /// If there is no such sample, or it can't be read.
    pub fn sample(&self, split: Split, index: u64) -> Result<RawSample, DataError> {
        let mut first = 0;
        for (number, source) in self.0.sources(split).iter().enumerate() {
            let sample = index - first;
            if sample < source.samples() {
                let block = source.open_block(source.blocks.block_of(sample))?;
                let (name, pickle) = source.read(&block, sample)?;
                return Ok(RawSample {
                    index,
                    source: number,
                    pass: 0,
                    name,
                    pickle,
                });
            }
            first += source.samples();
        }
        Err(DataError::NoSuchSample {
            index: index as usize,
            samples: first as usize,
        })
    }
}

impl Splits {
    fn sources(&self, split: Split) -> &[Source] {
        match split {
            Split::Train => &self.train,
            Split::Test => std::slice::from_ref(&self.test),
            Split::Validation => std::slice::from_ref(&self.validation),
        }
    }
}

#[derive(Default)]
struct Notes {
    first: Vec<String>,
    omitted: u64,
}

impl Notes {
    fn add(&mut self, file: &Path, warning: &str) {
        if self.first.len() < MAX_NOTES {
            self.first.push(format!("{file:?}: {warning}"));
        } else {
            self.omitted += 1;
        }
    }

    fn finish(mut self) -> Vec<String> {
        if self.omitted > 0 {
            let summary = format!("further warnings about shards: {}", self.omitted);
            self.first.push(summary);
        }
        self.first
    }
}
