//! Computes the *canary*: a digest of the results of training on one micro-batch of fixed input,
//! taken when a worker has loaded its model. Workers with equal canaries compute bit-identical
//! results, and so can train together. The computation also warms the worker up, so that its first
//! step does not delay the others.

use std::time::Instant;

use convoy_collective::{CollectiveError, describe_gpu};
use convoy_common::digest::{NUMERICS_VERSION, StateDigest};
use convoy_common::order::mix;
use convoy_common::spec::{DataFiles, Reproducibility};
use convoy_engine::numerics::{NumericsClass, cpu_model};
use convoy_graph_training::TrainingError;

use crate::GraphEngine;

/// Like [`NUMERICS_VERSION`], but for GPUs only. It also covers the layout of the all-reduced data,
/// which NCCL does not check, so workers with different versions must never train together.
const GPU_STEP_VERSION: u8 = 3;

/// The byte offsets in the canary at which two flags and [`GPU_STEP_VERSION`] are XORed in. All
/// other properties are XORed in at offset 0.
const GPU_NORM_OFFSET: usize = 12;
const FEATURE_CACHE_OFFSET: usize = 14;
const GPU_STEP_OFFSET: usize = 15;

/// Added to the description, which the coordinators display when canaries differ.
const NONDETERMINISM_HINT: &str = "the model's gradients vary from run to run on this GPU: set training.reproducibility = \"fast\"";

/// Computes the canary and describes the worker's hardware and settings. This is needed even with
/// `reproducibility = "fast"`, because each worker applies the updates itself and all must end up
/// with the same weights.
pub(super) fn numerics_class(engine: &mut GraphEngine) -> Result<NumericsClass, TrainingError> {
    let gpu = engine.trainer.device_type().is_gpu().then(describe_gpu);
    numerics_class_on(engine, gpu)
}

/// `gpu` is the description of the worker's GPU, if it computes on one.
pub fn numerics_class_on(
    engine: &mut GraphEngine,
    gpu: Option<Result<String, CollectiveError>>,
) -> Result<NumericsClass, TrainingError> {
    let started_at = Instant::now();
    // `Some` on any GPU, with an empty name if the GPU could not be described.
    let gpu_model = gpu.as_ref().map(|gpu| gpu.as_deref().unwrap_or_default());
    let (mut canary, is_nondeterministic) = compute_canary(engine, gpu_model)?;
    // The versions cover changes that the computation can't detect, such as in augmentation.
    // Subtracting 1 makes version 1 leave the digest unchanged, as in builds without versions.
    mix_in(&mut canary, 0, (NUMERICS_VERSION - 1).to_le_bytes());
    if gpu.is_some() {
        mix_in(&mut canary, GPU_STEP_OFFSET, [GPU_STEP_VERSION - 1]);
    }
    let uses_gpu_norm = gpu.is_some() && convoy_torch::uses_gpu_norm();
    mix_in(&mut canary, GPU_NORM_OFFSET, [u8::from(uses_gpu_norm)]);
    if let DataFiles::Images(_) = engine.readers.data.files {
        // Different image decoding would lead to different weights.
        mix_in(&mut canary, 0, convoy_data::decoding_digest());
    }
    let training = &engine.spec.training;
    let device = match &gpu {
        None => format!(
            "{}, instruction set {}, threads {}",
            cpu_model(),
            convoy_torch::cpu_capability(),
            training.threads_per_worker
        ),
        Some(Ok(gpu)) => format!("{gpu}, GPU step {GPU_STEP_VERSION}"),
        Some(Err(error)) => format!("a GPU without NCCL: {error}, GPU step {GPU_STEP_VERSION}"),
    };
    let mut description = format!(
        "libtorch {}, Convoy's numerics {NUMERICS_VERSION}, {device}, memory format {:?}, precision {:?}",
        convoy_torch::library_version(),
        training.memory_format,
        training.precision,
    );
    if uses_gpu_norm {
        description.push_str(", Convoy's GPU kernels");
    }
    if is_nondeterministic {
        tracing::warn!("{NONDETERMINISM_HINT}");
        description = format!("{NONDETERMINISM_HINT}; {description}");
    }
    tracing::info!(declared = description, %canary, took_ms = started_at.elapsed().as_millis(), "numerics class");
    Ok(NumericsClass {
        description,
        canary,
        on_gpu: gpu.is_some(),
        script: None,
    })
}

/// Returns the digest and whether it varies between runs. Leaves libtorch configured with the job's
/// kernels.
fn compute_canary(
    engine: &mut GraphEngine,
    gpu_model: Option<&str>,
) -> Result<(StateDigest, bool), TrainingError> {
    let samples = usize::try_from(engine.plan.samples.pass.largest_shard()).unwrap_or(usize::MAX);
    let trainer = &mut engine.trainer;
    match (engine.spec.training.reproducibility, gpu_model) {
        (Reproducibility::Bitwise, _) => {
            let mut canary = trainer.canary(samples)?;
            // On a GPU, compute the canary a second time to see whether it repeats.
            let is_nondeterministic = gpu_model.is_some() && trainer.canary(samples)? != canary;
            // The feature cache pads short data shards, which may change their results, so its use
            // is part of the canary.
            let uses_cache = u8::from(trainer.caches_features_on_gpu());
            mix_in(&mut canary, FEATURE_CACHE_OFFSET, [uses_cache]);
            Ok((canary, is_nondeterministic))
        }
        // Use the job's own kernels: fused attention needs less memory, and cuDNN's autotuning
        // finishes before any group waits for this worker.
        (Reproducibility::Fast, Some(model)) => {
            let mut canary = trainer.optimizer_canary(samples)?;
            // The summation order of norms depends on the GPU model. The canary's two updates would
            // rarely reveal that, so mix in the model's name.
            let hash = model
                .bytes()
                .fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
            mix_in(&mut canary, 0, hash.to_le_bytes());
            Ok((canary, false))
        }
        (Reproducibility::Fast, None) => {
            // On a CPU, loading enabled deterministic kernels for the canary. The job doesn't need
            // them.
            let canary = trainer.canary(samples)?;
            convoy_torch::use_deterministic_kernels(false)?;
            Ok((canary, false))
        }
    }
}

/// XORs `value` into the canary at `offset`. Zeros have no effect.
fn mix_in(canary: &mut StateDigest, offset: usize, value: impl IntoIterator<Item = u8>) {
    for (byte, value) in canary.0[offset..].iter_mut().zip(value) {
        *byte ^= value;
    }
}
