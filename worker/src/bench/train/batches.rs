//! Batch sources for the training benchmark: synthetic batches in memory, or a real dataset.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use anyhow::Context;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::partition::{EpochPlan, part};
use convoy_common::spec::DataSpec;
use convoy_data::{
    AlignedFloats, Batch, BatchRequest, Pipeline, SampleOrdering, Split, Splits, Transform,
    training_requests,
};
use convoy_engine::{BATCHES_AHEAD_PER_SHARD, DATA_THREADS};
use convoy_graph_training::{BatchSource, TrainingError};

use super::{Config, FORMAT};
use crate::bench::arguments::MemberArguments;

/// More epochs than a benchmark can finish, so that the data never runs out.
const EPOCHS: u32 = 1_000_000;
const SEED: u64 = 1;

/// Where batches come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// A few in-memory batches, reused in every step.
    Fixed,
    /// The data pipeline that jobs use.
    Dataset,
}

/// One member's batch sources, created on first use.
pub(super) struct Batches {
    rank: u32,
    world: u32,
    config: Config,
    dataset: Option<(DataSpec, Splits)>,
    /// By source and total number of data shards.
    sources: BTreeMap<(Source, u32), Box<dyn BatchSource>>,
}

impl Batches {
    pub(super) fn new(
        member: &MemberArguments,
        config: Config,
        dataset: Option<(DataSpec, Splits)>,
    ) -> Self {
        let MemberArguments { rank, world, .. } = *member;
        Self {
            rank,
            world,
            config,
            dataset,
            sources: BTreeMap::new(),
        }
    }

    pub(super) fn global_batch(&self) -> u64 {
        self.config.batch
    }

    /// The batch source for this member's share of `shards` data shards.
    pub(super) fn get(
        &mut self,
        source: Source,
        shards: u32,
    ) -> anyhow::Result<&mut dyn BatchSource> {
        if !self.sources.contains_key(&(source, shards)) {
            let batches: Box<dyn BatchSource> = match source {
                Source::Fixed => Box::new(self.fixed(shards)),
                Source::Dataset => Box::new(self.pipeline(shards)?),
            };
            self.sources.insert((source, shards), batches);
        }
        let batches = self.sources.get_mut(&(source, shards));
        Ok(batches
            .ok_or_else(|| Diagnostic::bug("the batch source is missing"))?
            .as_mut())
    }

    fn assigned_shards(&self, shards: u32) -> Vec<ShardIndex> {
        let assigned = part(shards.into(), self.world.into(), self.rank.into());
        // The cast is lossless: each index is below `shards`.
        assigned.map(|shard| ShardIndex(shard as u32)).collect()
    }

    fn fixed(&self, shards: u32) -> FixedBatches {
        let values_per_image = self.config.shape().values() as u64;
        let batch = |shard: ShardIndex| {
            let samples = part(self.config.batch, shards.into(), shard.0.into());
            let images: Vec<f32> = (samples.start * values_per_image
                ..samples.end * values_per_image)
                .map(pixel)
                .collect();
            let classes = u64::from(self.config.model.outputs());
            Batch {
                request: BatchRequest {
                    split: Split::Train,
                    epoch: EpochIndex(0),
                    step: StepIndex(0),
                    shard,
                    positions: samples.clone(),
                },
                images: AlignedFloats::from(images.as_slice()),
                stored: None,
                pinned: None,
                layout: convoy_graph_training::layout(FORMAT),
                labels: samples.map(|sample| (sample % classes) as i64).collect(),
                samples: Vec::new(),
                fields: Vec::new(),
                sample_hash_sum: 0,
                skipped: 0,
            }
        };
        FixedBatches(
            self.assigned_shards(shards)
                .into_iter()
                .map(batch)
                .collect(),
        )
    }

    /// Starts the pipeline as a job's worker would, but without evaluation batches.
    fn pipeline(&self, shards: u32) -> anyhow::Result<Pipeline> {
        let (spec, splits) = self.dataset.as_ref().context("no dataset was given")?;
        let assigned = self.assigned_shards(shards);
        let train = Arc::clone(&splits.train);
        let plan = EpochPlan::new(train.len() as u64, self.config.batch, shards)?;
        let (mean, std, augment) = (&spec.mean, &spec.std, &spec.augment);
        let transform = Transform::training(train.shape(), mean, std, augment, SEED)?
            .with_layout(convoy_graph_training::layout(FORMAT));
        let epochs = EpochIndex(0)..EpochIndex(EPOCHS);
        let requests = training_requests(&plan, epochs, &assigned, StepIndex(0));
        let ordering = SampleOrdering::Shuffled { seed: SEED };
        let depth = BATCHES_AHEAD_PER_SHARD * assigned.len();
        Ok(Pipeline::start(
            train,
            transform,
            ordering,
            requests,
            DATA_THREADS,
            depth,
        )?)
    }
}

/// Deterministic noise in -1..1 for the pixel at `index`. The Python baseline uses the same
/// formula.
fn pixel(index: u64) -> f32 {
    // Knuth's multiplicative hash.
    let mixed = index.wrapping_mul(2_654_435_761) & 0xffff_ffff;
    (mixed as f64 / f64::from(1u32 << 31) - 1.0) as f32
}

/// Cycles through a fixed set of batches.
struct FixedBatches(VecDeque<Batch>);

impl BatchSource for FixedBatches {
    fn next_batch(&mut self) -> Result<Batch, TrainingError> {
        self.0.pop_front().ok_or(TrainingError::NoMoreBatches)
    }

    fn recycle(&mut self, batch: Batch) {
        self.0.push_back(batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pixels_are_noise_around_zero() {
        let pixels: Vec<f32> = (0..10_000).map(pixel).collect();
        let mean = pixels.iter().sum::<f32>() / 10_000.0;
        assert!(mean.abs() < 0.02, "{mean}");
        assert_eq!(pixels[0], -1.0);
        assert!(pixels.iter().all(|pixel| pixel.abs() <= 1.0));
    }
}
