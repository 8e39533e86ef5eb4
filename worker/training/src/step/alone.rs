//! What a replica makes of a micro-batch by itself, to be compared with what others make of it.

use convoy_common::digest::StateDigest;
use convoy_common::ids::{EpochIndex, Generation, Phase, ShardIndex, StepIndex};
use convoy_common::order::SplitMix64;
use convoy_common::partition::MIN_SHARD_SAMPLES;
use convoy_common::spec::Precision;
use convoy_data::{AlignedFloats, Batch, BatchRequest, Split};
use convoy_torch::{FlatBuffer, forget_casts};
use tch::Tensor;
use twox_hash::XxHash3_128;

use super::{Part, step_failure};
use crate::counts::Counts;
use crate::error::TrainingError;
use crate::fields;
use crate::inputs::layout;
use crate::optimizer::UpdateTime;
use crate::reduce::ReduceTag;
use crate::state::FlatParameters;
use crate::times::Stopwatch;
use crate::trainer::Trainer;

/// Seeds of the fixed weights, images and gradients; they mean nothing.
const WEIGHTS: u64 = 0x243f_6a88_85a3_08d3;
const IMAGES: u64 = 0x1319_8a2e_0370_7344;
const GRADIENTS: u64 = 0xa409_3822_299f_31d0;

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
        let mut canary =
            self.with_fixed_weights(|trainer| trainer.make_of_fixed_images(samples))?;
        // Older builds attack with the unscaled loss, which fixed images need not show.
        canary.0[13] ^= u8::from(self.adversary.is_some() && self.precision == Precision::F16);
        Ok(canary)
    }

    /// As [`Trainer::canary`], but the digest is that of optimizer updates from fixed gradients,
    /// and the micro-batch only warms up. It is for `"fast"` on GPUs: there gradients may differ
    /// from run to run, and members must only apply their sum alike.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn update_canary(&mut self, samples: usize) -> Result<StateDigest, TrainingError> {
        self.with_fixed_weights(|trainer| {
            let (tag, batch) = (trainer.canary_tag(), trainer.fixed_batch(samples));
            trainer.make_of(tag, &batch, batch.len() as u64, false)?;
            // On the host, since the GPU may have no memory for a second state.
            let states = trainer.optimizer.states();
            let copy = |state: &FlatBuffer| state.read(0..state.len(), Tensor::from_slice::<f32>);
            let kept = Vec::from_iter(states.map(|(_, state)| copy(state)));
            let digest = trainer.update_from_fixed_gradients(tag.step);
            for ((_, state), kept) in trainer.optimizer.states().zip(&kept) {
                let restored = state.tensor().shallow_clone().f_copy_(kept);
                restored.map_err(step_failure)?;
            }
            digest
        })
    }

    fn with_fixed_weights(
        &mut self,
        compute: impl FnOnce(&mut Self) -> Result<StateDigest, TrainingError>,
    ) -> Result<StateDigest, TrainingError> {
        let mut weights = drawn(self.parameters.values.len(), WEIGHTS);
        weights
            .iter_mut()
            .for_each(|weight| *weight *= WEIGHT_RANGE);
        let mut buffers = vec![1.0; self.buffers.live.len()];
        self.exchange_model(&mut weights, &mut buffers)?;
        let made = compute(self);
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

    fn canary_tag(&self) -> ReduceTag {
        ReduceTag {
            generation: Generation(0),
            step: self.most_trained(),
            phase: Phase::Train,
        }
    }

    /// Overwrites the weights and the optimizer's state, and returns their digest.
    fn update_from_fixed_gradients(
        &mut self,
        step: StepIndex,
    ) -> Result<StateDigest, TrainingError> {
        let FlatParameters {
            values, gradients, ..
        } = &mut self.parameters;
        for (_, state) in self.optimizer.states() {
            clear(state)?;
        }
        // The second update begins with a state, and with a learning rate above 0.
        for updates in 0..2 {
            let fixed = drawn(gradients.len(), GRADIENTS + updates);
            gradients.write(0..fixed.len(), |all: &mut [f32]| {
                all.copy_from_slice(&fixed)
            });
            let step = step.0 + updates;
            let time = UpdateTime { step, updates };
            self.optimizer.update(time, 1.0, values, gradients)?;
        }
        // Norms count on zeros between the parameters.
        clear(gradients)?;
        let mut hasher = XxHash3_128::new();
        for memory in self
            .optimizer
            .states()
            .map(|(_, state)| state)
            .chain([&*values])
        {
            memory.read(0..memory.len(), |all: &[f32]| {
                hasher.write(bytemuck::cast_slice(all));
            });
        }
        Ok(StateDigest(hasher.finish_128().to_be_bytes()))
    }

    fn make_of_fixed_images(&mut self, samples: usize) -> Result<StateDigest, TrainingError> {
        let tag = self.canary_tag();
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
            skipped: 0,
        }
    }
}

fn clear(memory: &FlatBuffer) -> Result<(), TrainingError> {
    let cleared = memory.tensor().shallow_clone().f_zero_();
    cleared.map(drop).map_err(step_failure)
}

/// So many numbers from -0.5 to 0.5, exact in 24 bits, so that they are the same everywhere.
fn drawn(count: usize, seed: u64) -> Vec<f32> {
    const STEPS: f32 = 16_777_216.0;
    let mut draws = SplitMix64::new(seed);
    let numbers = std::iter::repeat_with(|| (draws.draw() >> 40) as f32 / STEPS - 0.5);
    numbers.take(count).collect()
}
