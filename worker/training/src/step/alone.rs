//! What a replica makes of a micro-batch by itself, to be compared with what others make of it.

use convoy_common::digest::StateDigest;
use convoy_common::ids::{EpochIndex, Generation, Phase, ShardIndex, StepIndex};
use convoy_common::order::{SplitMix64, mix};
use convoy_common::partition::MIN_SHARD_SAMPLES;
use convoy_common::spec::Precision;
use convoy_data::{AlignedFloats, Batch, BatchRequest, Split};
use convoy_torch::{FlatBuffer, clear_autocast_cache};
use tch::Tensor;
use twox_hash::XxHash3_128;

use super::{Part, step_failure};
use crate::backup::Backup;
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
            let backup = Backup::new(&trainer.optimizer_memories());
            let digest = trainer.update_from_fixed_gradients(tag.step);
            backup.restore(&trainer.optimizer_memories())?;
            digest
        })
    }

    fn with_fixed_weights(
        &mut self,
        compute: impl FnOnce(&mut Self) -> Result<StateDigest, TrainingError>,
    ) -> Result<StateDigest, TrainingError> {
        let backup = Backup::new(&[&self.parameters.values, &self.buffers.live]);
        let weights = draws(WEIGHTS).map(|weight| weight * WEIGHT_RANGE);
        fill(&mut self.parameters.values, weights);
        fill(&mut self.buffers.live, std::iter::repeat(1.0));
        clear_autocast_cache()?;
        let made = compute(self);
        backup.restore(&[&self.parameters.values, &self.buffers.live])?;
        clear_autocast_cache()?;
        made.map(|digest| self.with_stages(digest))
    }

    /// Members that cut the network in other places can't sum their gradients.
    fn with_stages(&self, mut digest: StateDigest) -> StateDigest {
        let pieces = self.parameters.layout.pieces();
        let later = pieces.iter().skip(1);
        let cuts = later.fold(0, |hash, (_, elements)| mix(hash ^ *elements as u64));
        for (byte, cut) in digest.0.iter_mut().zip(cuts.to_le_bytes()) {
            *byte ^= cut;
        }
        digest
    }

    fn optimizer_memories(&self) -> Vec<&FlatBuffer> {
        self.optimizer.states().map(|(_, state)| state).collect()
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
            fill(gradients, draws(GRADIENTS + updates));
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
            for chunk in memory.chunks() {
                memory.read(chunk, |values: &[f32]| {
                    hasher.write(bytemuck::cast_slice(values))
                });
            }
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

    fn fixed_batch(&self, samples: usize) -> Batch {
        let images = Vec::from_iter(draws(IMAGES).take(samples * self.inputs.shape.values()));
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
            pinned: None,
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
    let clear = |part: &Tensor| part.shallow_clone().f_zero_().map(drop);
    memory.tensors().try_for_each(clear).map_err(step_failure)
}

fn fill(memory: &mut FlatBuffer, mut values: impl Iterator<Item = f32>) {
    for chunk in Vec::from_iter(memory.chunks()) {
        memory.write(chunk, |room: &mut [f32]| {
            room.iter_mut()
                .zip(&mut values)
                .for_each(|(old, new)| *old = new);
        });
    }
}

/// Numbers from -0.5 to 0.5, exact in 24 bits, so that they are the same everywhere.
fn draws(seed: u64) -> impl Iterator<Item = f32> {
    const STEPS: f32 = 16_777_216.0;
    let mut random = SplitMix64::new(seed);
    std::iter::repeat_with(move || (random.draw() >> 40) as f32 / STEPS - 0.5)
}
