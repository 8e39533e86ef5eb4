//! The GPUs that this process may use.

use anyhow::{Context, ensure};
use convoy_common::limits::MAX_SLOTS;
use nvml_wrapper::Nvml;

use crate::run::VISIBLE_GPUS as VISIBLE;

/// One of them.
#[derive(Clone, Debug)]
pub(super) struct Gpu {
    /// As `CUDA_VISIBLE_DEVICES` names it in this process.
    pub(super) name: String,
    /// The same in all processes, also where cgroups show each task its own GPU as number 0.
    pub(super) uuid: String,
}

/// Whether Slurm has given this task any.
pub(super) fn are_granted() -> bool {
    std::env::var(VISIBLE).is_ok_and(|list| !matches!(list.as_str(), "" | "-1" | "NoDevFiles"))
}

/// The UUIDs of all that the driver lets this process open, whatever `CUDA_VISIBLE_DEVICES` says.
pub(super) fn accessible() -> Option<Vec<String>> {
    let nvml = Nvml::init().ok()?;
    let uuid = |index| nvml.device_by_index(index).ok()?.uuid().ok();
    Some((0..nvml.device_count().ok()?).filter_map(uuid).collect())
}

/// The first `wanted` of them, or all.
pub(super) fn visible(wanted: Option<u32>) -> anyhow::Result<Vec<Gpu>> {
    let nvml = Nvml::init().with_context(|| {
        format!("the NVIDIA driver can't be used: `convoy doctor` says more; to train on CPUs, leave --gpus out and unset {VISIBLE}")
    })?;
    let found = convoy_process::gpus::visible(&nvml, std::env::var(VISIBLE).ok().as_deref())?;
    // As CUDA does, which ignores all from the first invalid entry on.
    let gpus = found.into_iter().map_while(|gpu| {
        let uuid = gpu.uuid.ok()?;
        let name = gpu
            .index
            .map_or_else(|| uuid.clone(), |index| index.to_string());
        Some(Gpu { name, uuid })
    });
    let gpus = Vec::from_iter(gpus.take(wanted.unwrap_or(MAX_SLOTS) as usize));
    ensure!(
        !gpus.is_empty(),
        "this process sees no GPU: check {VISIBLE}, or ask for GPUs, as with `srun --gpus-per-node N`"
    );
    ensure!(
        wanted.is_none_or(|wanted| wanted as usize == gpus.len()),
        "--nproc-per-node asks for more than the {} GPUs that this process sees: leave it out",
        gpus.len()
    );
    Ok(gpus)
}
