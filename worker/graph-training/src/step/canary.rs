//! Digests (hashes) of computations that a worker runs locally, without all-reduce. Workers compare
//! them to verify that their results are bitwise equal. A *canary* uses fixed inputs, and a shard
//! digest uses a real data shard (part of a batch).

use convoy_common::digest::StateDigest;
use convoy_common::ids::{EpochIndex, Generation, Phase, ShardIndex, StepIndex};
use convoy_common::order::{SplitMix64, mix};
use convoy_common::partition::MIN_SHARD_SAMPLES;
use convoy_common::spec::Precision;
use convoy_data::{AlignedFloats, Batch, BatchRequest, Split};
use convoy_step::counts::Counts;
use convoy_step::reduce::ReduceTag;
use convoy_step::times::Stopwatch;
use convoy_torch::{FlatBuffer, clear_autocast_cache};
use tch::Tensor;
use twox_hash::XxHash3_128;

use super::{StepWork, step_error};
use crate::backup::Backup;
use crate::error::TrainingError;
use crate::fields;
use crate::inputs::layout;
use crate::optimizer::UpdateTime;
use crate::state::FlatParameters;
use crate::trainer::Trainer;

/// Arbitrary seeds for the fixed weights, images and gradients.
const WEIGHTS_SEED: u64 = 0x243f_6a88_85a3_08d3;
const IMAGES_SEED: u64 = 0x1319_8a2e_0370_7344;
const GRADIENTS_SEED: u64 = 0xa409_3822_299f_31d0;

/// The width of the fixed weights' range, centred on 0. Small enough that no network overflows.
const WEIGHT_RANGE: f32 = 0.2;

/// Which gradient magnitudes the fixed-point scales are derived from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScaleSource {
    State,
    PreviousRun,
}

impl Trainer {
    /// Digests the result of a micro-batch of `samples` fixed images with fixed weights. Workers
    /// that compute bitwise equal results get the same digest. Leaves the state unchanged, and
    /// warms up memory and kernels so that the first step is not slow.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn canary(&mut self, samples: usize) -> Result<StateDigest, TrainingError> {
        let mut canary = self.with_fixed_weights(|trainer| trainer.fixed_batch_digest(samples))?;
        // Jobs that were stored without a loss scale for perturbing images had other bits. The
        // fixed images may not show that difference, so flip an arbitrary bit of the digest.
        let scales_adversarial_loss = self.adversary.is_some() && self.precision == Precision::F16;
        canary.0[13] ^= u8::from(scales_adversarial_loss);
        Ok(canary)
    }

    /// Like [`Trainer::canary`], but digests optimizer updates from fixed gradients; the
    /// micro-batch is only a warm-up. Used for `"fast"` on GPUs, where gradients may vary between
    /// runs and members only need to apply their sum identically.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn optimizer_canary(&mut self, samples: usize) -> Result<StateDigest, TrainingError> {
        self.with_fixed_weights(|trainer| {
            let (tag, batch) = (trainer.canary_tag(), trainer.fixed_batch(samples));
            // This is the warm-up, so its digest is discarded.
            trainer.compute_digest(tag, &batch, batch.len() as u64, ScaleSource::State)?;
            let backup = Backup::new(&trainer.optimizer_buffers());
            let digest = trainer.update_from_fixed_gradients(tag.step);
            backup.restore(&trainer.optimizer_buffers())?;
            digest
        })
    }

    fn with_fixed_weights(
        &mut self,
        compute: impl FnOnce(&mut Self) -> Result<StateDigest, TrainingError>,
    ) -> Result<StateDigest, TrainingError> {
        let backup = Backup::new(&[&self.parameters.values, &self.buffers.live]);
        let weights = random_values(WEIGHTS_SEED).map(|weight| weight * WEIGHT_RANGE);
        fill(&mut self.parameters.values, weights);
        fill(&mut self.buffers.live, std::iter::repeat(1.0));
        clear_autocast_cache()?;
        let result = compute(self);
        backup.restore(&[&self.parameters.values, &self.buffers.live])?;
        clear_autocast_cache()?;
        result.map(|digest| self.mix_in_stages(digest))
    }

    /// Includes the stage boundaries, because members that split the network differently can't sum
    /// their gradients.
    fn mix_in_stages(&self, mut digest: StateDigest) -> StateDigest {
        let pieces = self.parameters.layout.pieces();
        // Skip one stage, so that an unsplit network's digest stays unchanged.
        let other_stages = pieces.iter().skip(1);
        let cuts = other_stages.fold(0, |hash, (_, elements)| mix(hash ^ *elements as u64));
        for (byte, cut) in digest.0.iter_mut().zip(cuts.to_le_bytes()) {
            *byte ^= cut;
        }
        digest
    }

    fn optimizer_buffers(&self) -> Vec<&FlatBuffer> {
        self.optimizer.states().map(|(_, state)| state).collect()
    }

    /// Digests one shard's contribution to the gradients and buffers, in a step of `batch_samples`
    /// samples. Leaves the state unchanged. In `"bitwise"` mode all members get the same digest.
    ///
    /// # Errors
    /// If libtorch fails or the group broke.
    pub fn shard_digest(
        &mut self,
        tag: ReduceTag,
        batch: &Batch,
        batch_samples: u64,
    ) -> Result<StateDigest, TrainingError> {
        self.compute_digest(tag, batch, batch_samples, ScaleSource::State)
    }

    fn canary_tag(&self) -> ReduceTag {
        ReduceTag {
            generation: Generation(0),
            step: self.representative_step(),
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
        // Run two updates, so that the second has non-zero optimizer state and learning rate.
        for updates in 0..2 {
            fill(gradients, random_values(GRADIENTS_SEED + updates));
            let step = step.0 + updates;
            let time = UpdateTime { step, updates };
            self.optimizer.update(time, 1.0, values, gradients)?;
        }
        // Norms rely on zero padding between the parameters.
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

    fn fixed_batch_digest(&mut self, samples: usize) -> Result<StateDigest, TrainingError> {
        let tag = self.canary_tag();
        // Fixed-point scales come from earlier gradients, so first measure them on the smallest
        // possible batch.
        let small_batch = self.fixed_batch(MIN_SHARD_SAMPLES as usize);
        self.compute_digest(
            tag,
            &small_batch,
            small_batch.len() as u64,
            ScaleSource::State,
        )?;
        let batch = self.fixed_batch(samples);
        self.compute_digest(tag, &batch, batch.len() as u64, ScaleSource::PreviousRun)
    }

    /// Computes one shard and digests its local sums.
    fn compute_digest(
        &mut self,
        tag: ReduceTag,
        batch: &Batch,
        batch_samples: u64,
        scale_source: ScaleSource,
    ) -> Result<StateDigest, TrainingError> {
        self.enter_step(tag.step);
        let scale = self.loss_scale;
        // A retry is what makes `begin_run` take its scales from the previous run.
        let is_retry = scale_source == ScaleSource::PreviousRun;
        self.begin_run(is_retry, scale).map_err(step_error)?;
        let work = StepWork {
            tag,
            shards: 1,
            batch_samples,
        };
        let (mut counts, mut stopwatch) = (Counts::default(), Stopwatch::start());
        // Pass `is_last = false`, so that nothing is reduced.
        let computed = self.compute_shard(batch, work, scale, false, &mut counts, &mut stopwatch);
        self.gradients.complete();
        self.buffers.restore().map_err(step_error)?;
        computed?;
        self.read_back_step(&mut counts)?;
        let mut hasher = XxHash3_128::new();
        self.gradients
            .read(&self.parameters.gradients, |sums| hasher.write(sums));
        let buffers = &self.buffers.sum;
        let summed_len = if self.sums_head_only() {
            0
        } else {
            buffers.len()
        };
        buffers.read(0..summed_len, |sums: &[i64]| {
            hasher.write(bytemuck::cast_slice(sums));
        });
        Ok(StateDigest(hasher.finish_128().to_be_bytes()))
    }

    fn fixed_batch(&self, samples: usize) -> Batch {
        let images =
            Vec::from_iter(random_values(IMAGES_SEED).take(samples * self.inputs.shape.values()));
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
            fields: fields::dummy_values(self.task(), samples),
            samples: Vec::new(),
            sample_hash_sum: 0,
            skipped: 0,
        }
    }
}

fn clear(memory: &FlatBuffer) -> Result<(), TrainingError> {
    let clear = |part: &Tensor| part.shallow_clone().f_zero_().map(drop);
    memory.tensors().try_for_each(clear).map_err(step_error)
}

fn fill(memory: &mut FlatBuffer, mut values: impl Iterator<Item = f32>) {
    for chunk in Vec::from_iter(memory.chunks()) {
        memory.write(chunk, |target: &mut [f32]| {
            target
                .iter_mut()
                .zip(&mut values)
                .for_each(|(old, new)| *old = new);
        });
    }
}

/// Numbers from -0.5 to 0.5, exact in 24 bits, so that they are the same everywhere.
fn random_values(seed: u64) -> impl Iterator<Item = f32> {
    const STEPS: f32 = 16_777_216.0;
    let mut random = SplitMix64::new(seed);
    std::iter::repeat_with(move || (random.draw() >> 40) as f32 / STEPS - 0.5)
}
