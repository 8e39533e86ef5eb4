//! What a replica makes of a micro-batch by itself, to be compared with what others make of it.

use convoy_common::digest::StateDigest;
use convoy_common::ids::{EpochIndex, Generation, Phase, ShardIndex, StepIndex};
use convoy_common::order::SplitMix64;
use convoy_common::partition::MIN_SHARD_SAMPLES;
use convoy_data::{AlignedFloats, Batch, BatchRequest, Split};
use convoy_torch::forget_casts;
use twox_hash::XxHash3_128;

use super::{Part, step_failure};
use crate::counts::Counts;
use crate::error::TrainingError;
use crate::fields;
use crate::inputs::layout;
use crate::reduce::ReduceTag;
use crate::times::Stopwatch;
use crate::trainer::Trainer;

/// Seeds of the fixed weights and images; they mean nothing.
const WEIGHTS: u64 = 0x243f_6a88_85a3_08d3;
const IMAGES: u64 = 0x1319_8a2e_0370_7344;

/// Weights are drawn from half as much on both sides of 0: small enough that no network overflows.
const WEIGHT_RANGE: f32 = 0.2;

impl Trainer {
    /// The digest of what this replica makes of a micro-batch of so many fixed images with fixed weights: it is the same wherever a
    /// job's results have the same bits. The replica stays what it was. Afterwards memory and kernels are there, so that its
    /// first step takes no longer than the next.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn canary(&mut self, samples: usize) -> Result<StateDigest, TrainingError> {
        let mut weights = drawn(self.parameters.values.len(), WEIGHTS);
        weights
            .iter_mut()
            .for_each(|weight| *weight *= WEIGHT_RANGE);
        let mut buffers = vec![1.0; self.buffers.live.len()];
        self.exchange_model(&mut weights, &mut buffers)?;
        let made = self.make_of_fixed_images(samples);
        self.exchange_model(&mut weights, &mut buffers)?;
        made
    }

    /// The digest of what this replica makes of one shard of a step with `batch_samples` samples: of its part of the gradients and
    /// buffers. The replica stays what it was. In `"bitwise"` it is the same for all members.
    ///
    /// # Errors
    /// If libtorch fails or the group broke.
    pub fn shard_digest(
        &mut self,
        tag: ReduceTag,
        batch: &Batch,
        batch_samples: u64,
    ) -> Result<StateDigest, TrainingError> {
        self.make_of(tag, batch, batch_samples, false)
    }

    fn make_of_fixed_images(&mut self, samples: usize) -> Result<StateDigest, TrainingError> {
        let tag = ReduceTag {
            generation: Generation(0),
            step: self.most_trained(),
            phase: Phase::Train,
        };
        // Scales of integers follow from gradients before: here from those of as few samples as can be.
        let few = self.fixed_batch(MIN_SHARD_SAMPLES as usize);
        self.make_of(tag, &few, few.len() as u64, false)?;
        let batch = self.fixed_batch(samples);
        self.make_of(tag, &batch, batch.len() as u64, true)
    }

    fn make_of(
        &mut self,
        tag: ReduceTag,
        batch: &Batch,
        batch_samples: u64,
        again: bool,
    ) -> Result<StateDigest, TrainingError> {
        self.enter(tag.step);
        let scale = self.loss_scale;
        self.begin(again, scale).map_err(step_failure)?;
        let part = Part {
            tag,
            shards: 1,
            batch_samples,
        };
        let (mut counts, mut watch) = (Counts::default(), Stopwatch::start());
        // Not the last of a step, so that nothing is reduced.
        let computed = self.shard(batch, (part, scale), false, &mut counts, &mut watch);
        self.gradients.complete();
        self.buffers.restore().map_err(step_failure)?;
        computed?;
        self.read_step(&mut counts)?;
        let mut hasher = XxHash3_128::new();
        self.gradients
            .read(&self.parameters.gradients, |sums| hasher.write(sums));
        let buffers = &self.buffers.sum;
        let summed = if self.sums_head_only() {
            0
        } else {
            buffers.len()
        };
        buffers.read(0..summed, |sums: &[i64]| {
            hasher.write(bytemuck::cast_slice(sums));
        });
        Ok(StateDigest(hasher.finish_128().to_be_bytes()))
    }

    /// The same again undoes it.
    fn exchange_model(
        &mut self,
        weights: &mut [f32],
        buffers: &mut [f32],
    ) -> Result<(), TrainingError> {
        self.parameters
            .values
            .with_f32(|live| live.swap_with_slice(weights));
        self.buffers
            .live
            .with_f32(|live| live.swap_with_slice(buffers));
        Ok(forget_casts()?)
    }

    fn fixed_batch(&self, samples: usize) -> Batch {
        let images = drawn(samples * self.inputs.shape.values(), IMAGES);
        let classes = self.task().classes.max(1) as usize;
        Batch {
            request: BatchRequest {
                split: Split::Train,
                epoch: EpochIndex(0),
                step: StepIndex(0),
                shard: ShardIndex(0),
                positions: 0..samples as u64,
            },
            images: AlignedFloats::from(images.as_slice()),
            stored: None,
            layout: layout(self.parameters.format),
            labels: (0..samples)
                .map(|sample| (sample % classes) as i64)
                .collect(),
            fields: fields::fixed(self.task(), samples),
            samples: Vec::new(),
            sample_hash_sum: 0,
        }
    }
}

/// So many numbers from -0.5 to 0.5, exact in 24 bits, so that they are the same everywhere.
fn drawn(count: usize, seed: u64) -> Vec<f32> {
    const STEPS: f32 = 16_777_216.0;
    let mut draws = SplitMix64::new(seed);
    let numbers = std::iter::repeat_with(|| (draws.draw() >> 40) as f32 / STEPS - 0.5);
    numbers.take(count).collect()
}
