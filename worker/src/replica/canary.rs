//! The last part of loading: one micro-batch of fixed input. It says whether this worker computes the same bits as others, and after it
//! the worker's first step takes no longer than the next, so that nobody waits for a newcomer.

use std::time::Instant;

use convoy_collective::{CollectiveError, describe_gpu};
use convoy_common::digest::{NUMERICS_VERSION, StateDigest};
use convoy_common::order::mix;
use convoy_common::spec::{DataFiles, Reproducibility};
use convoy_training::TrainingError;

use super::load::Loaded;

/// As [`NUMERICS_VERSION`] for GPUs alone. It also covers what they reduce, of which NCCL checks
/// nothing: workers that differ in it must never form a group.
const GPU_STEP_VERSION: u8 = 2;

/// The bytes of the canary that these facts change. Those of all other facts begin at 0.
const FEATURE_CACHE_OFFSET: usize = 14;
const GPU_STEP_OFFSET: usize = 15;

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
    let gpu = loaded.trainer.device_type().is_gpu().then(describe_gpu);
    numerics_class_on(loaded, gpu)
}

/// `gpu` is the description of the worker's GPU, if it computes on one.
pub(super) fn numerics_class_on(
    loaded: &mut Loaded,
    gpu: Option<Result<String, CollectiveError>>,
) -> Result<NumericsClass, TrainingError> {
    let began = Instant::now();
    let gpu_model = gpu.as_ref().map(|gpu| gpu.as_deref().unwrap_or_default());
    let (mut canary, varies) = compute(loaded, gpu_model)?;
    // For changes that no canary shows, as of augmentations. The first version leaves it as it is.
    xor(&mut canary, 0, (NUMERICS_VERSION - 1).to_le_bytes());
    if gpu.is_some() {
        xor(&mut canary, GPU_STEP_OFFSET, [GPU_STEP_VERSION - 1]);
    }
    if let DataFiles::Images(_) = loaded.spec.data.files {
        // Pixels that differ make weights that differ.
        xor(&mut canary, 0, convoy_data::decoding_digest());
    }
    let training = &loaded.spec.training;
    let processor = match &gpu {
        None => format!(
            "{}, instruction set {}, threads {}",
            cpu_model(),
            convoy_torch::cpu_capability(),
            training.threads_per_worker
        ),
        Some(Ok(gpu)) => format!("{gpu}, GPU step {GPU_STEP_VERSION}"),
        Some(Err(error)) => format!("a GPU without NCCL: {error}, GPU step {GPU_STEP_VERSION}"),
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
        on_gpu: gpu.is_some(),
    })
}

/// The digest, and whether it turned out to differ from run to run. Leaves libtorch with the kernels
/// that the job trains with.
fn compute(
    loaded: &mut Loaded,
    gpu_model: Option<&str>,
) -> Result<(StateDigest, bool), TrainingError> {
    let samples = usize::try_from(loaded.plan.largest_shard()).unwrap_or(usize::MAX);
    let trainer = &mut loaded.trainer;
    match (loaded.spec.training.reproducibility, gpu_model) {
        (Reproducibility::Bitwise, _) => {
            let mut canary = trainer.canary(samples)?;
            let varies = gpu_model.is_some() && trainer.canary(samples)? != canary;
            // The cache pads short shards, which may change their bits.
            let caches = u8::from(trainer.caches_features_on_gpu());
            xor(&mut canary, FEATURE_CACHE_OFFSET, [caches]);
            Ok((canary, varies))
        }
        // With the job's own kernels: fused attention needs less memory, and cuDNN's search for
        // the fastest convolutions is over before a group waits for this worker.
        (Reproducibility::Fast, Some(model)) => {
            let mut canary = trainer.optimizer_canary(samples)?;
            // The order in which norms are summed depends on the model, and two updates rarely show it.
            let hash = model
                .bytes()
                .fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
            xor(&mut canary, 0, hash.to_le_bytes());
            Ok((canary, false))
        }
        (Reproducibility::Fast, None) => {
            let canary = trainer.canary(samples)?;
            convoy_torch::use_deterministic_kernels(false)?;
            Ok((canary, false))
        }
    }
}

/// Makes the canary depend on a fact. Zeros leave it as it is.
fn xor(canary: &mut StateDigest, offset: usize, fact: impl IntoIterator<Item = u8>) {
    for (byte, fact) in canary.0[offset..].iter_mut().zip(fact) {
        *byte ^= fact;
    }
}

/// CPUs of two vendors with the same instruction set compute other bits, so people need the model.
fn cpu_model() -> String {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let line = info.lines().find(|line| line.starts_with("model name"));
    let model = line.and_then(|line| line.split_once(':'));
    model.map_or("a CPU", |(_, name)| name.trim()).to_owned()
}
