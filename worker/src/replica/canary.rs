//! The last part of loading: one micro-batch of fixed input. It says whether this worker computes the same bits as others, and after it
//! the worker's first step takes no longer than the next, so that nobody waits for a newcomer.

use std::time::Instant;

use convoy_collective::describe_gpu;
use convoy_common::digest::{NUMERICS_VERSION, StateDigest};
use convoy_common::order::mix;
use convoy_common::spec::{DataFiles, Reproducibility};
use convoy_torch::Processor;
use convoy_training::TrainingError;

use super::load::Loaded;

/// As [`NUMERICS_VERSION`] for GPUs alone. It also covers what they reduce, of which NCCL checks
/// nothing: workers that differ in it must never form a group.
const GPU_STEP_VERSION: u8 = 2;

/// Part of the description, since the coordinators show that when canaries differ.
const VARIES: &str = "the network's gradients vary from run to run on this GPU: set training.reproducibility = \"fast\"";

/// What decides about the last bits of a worker's results.
#[derive(Clone, Debug)]
pub(crate) struct NumericsClass {
    /// In words.
    pub(crate) declared: String,
    /// Of what the worker made of fixed input.
    pub(crate) canary: StateDigest,
    pub(crate) on_gpu: bool,
}

/// Computes the canary. With `"fast"` too: updates are each member's own, and must leave all with the same weights.
pub(super) fn numerics_class(loaded: &mut Loaded) -> Result<NumericsClass, TrainingError> {
    let began = Instant::now();
    let (mut canary, varies) = compute(loaded)?;
    // For changes that no canary shows, as of augmentations. The first version leaves it as it is.
    canary
        .0
        .iter_mut()
        .zip((NUMERICS_VERSION - 1).to_le_bytes())
        .for_each(|(byte, version)| *byte ^= version);
    if loaded.trainer.processor().is_gpu() {
        canary.0[15] ^= GPU_STEP_VERSION - 1;
    }
    if let DataFiles::Images(_) = loaded.spec.data.files {
        // Pixels that differ make weights that differ.
        let pixels = convoy_data::decoding_digest();
        canary
            .0
            .iter_mut()
            .zip(pixels)
            .for_each(|(byte, pixels)| *byte ^= pixels);
    }
    let training = &loaded.spec.training;
    let processor = match loaded.trainer.processor() {
        Processor::Cpu => format!(
            "{}, instruction set {}, threads {}",
            cpu_model(),
            convoy_torch::cpu_capability(),
            training.threads_per_worker
        ),
        Processor::Gpu => {
            let gpu = describe_gpu().unwrap_or_else(|error| format!("a GPU without NCCL: {error}"));
            format!("{gpu}, GPU step {GPU_STEP_VERSION}")
        }
    };
    let mut declared = format!(
        "libtorch {}, Convoy's numerics {NUMERICS_VERSION}, {processor}, memory format {:?}, precision {:?}",
        convoy_torch::library_version(),
        training.memory_format,
        training.precision,
    );
    if varies {
        tracing::warn!("{VARIES}");
        declared = format!("{VARIES}; {declared}");
    }
    tracing::info!(declared, %canary, took_ms = began.elapsed().as_millis(), "numerics class");
    Ok(NumericsClass {
        declared,
        canary,
        on_gpu: loaded.trainer.processor().is_gpu(),
    })
}

/// The digest, and whether it turned out to differ from run to run. Leaves libtorch with the kernels
/// that the job trains with.
fn compute(loaded: &mut Loaded) -> Result<(StateDigest, bool), TrainingError> {
    let samples = usize::try_from(loaded.plan.largest_shard()).unwrap_or(usize::MAX);
    let trainer = &mut loaded.trainer;
    let on_gpu = trainer.processor().is_gpu();
    match loaded.spec.training.reproducibility {
        Reproducibility::Bitwise => {
            let mut canary = trainer.canary(samples)?;
            let varies = on_gpu && trainer.canary(samples)? != canary;
            // The cache pads short shards, which may change their bits.
            canary.0[14] ^= u8::from(trainer.caches_features_on_gpu());
            Ok((canary, varies))
        }
        // With the job's own kernels: fused attention needs less memory, and cuDNN's search for
        // the fastest convolutions is over before a group waits for this worker.
        Reproducibility::Fast if on_gpu => {
            let mut canary = trainer.update_canary(samples)?;
            // The order in which norms are summed depends on the model, and two updates rarely show it.
            let model = describe_gpu().unwrap_or_default();
            let hash = model
                .bytes()
                .fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
            let bytes = canary.0.iter_mut().zip(hash.to_le_bytes());
            bytes.for_each(|(byte, hash)| *byte ^= hash);
            Ok((canary, false))
        }
        Reproducibility::Fast => {
            let canary = trainer.canary(samples)?;
            convoy_torch::use_deterministic_kernels(false)?;
            Ok((canary, false))
        }
    }
}

/// CPUs of two vendors with the same instruction set compute other bits, so people need the model.
fn cpu_model() -> String {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let line = info.lines().find(|line| line.starts_with("model name"));
    let model = line.and_then(|line| line.split_once(':'));
    model.map_or("a CPU", |(_, name)| name.trim()).to_owned()
}
