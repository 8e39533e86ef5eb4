//! Finds the GPUs that this node of a run may use, through NVML and `CUDA_VISIBLE_DEVICES`.

use anyhow::{bail, ensure};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::limits::MAX_SLOTS;
use nvml_wrapper::Nvml;

/// The environment variable that selects the GPUs that a process may use.
pub(super) const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";

#[derive(Clone, Debug)]
pub(super) struct Gpu {
    /// The index or UUID that selects this GPU in this process's `CUDA_VISIBLE_DEVICES`.
    pub(super) name: String,
    /// The UUID is the same in all processes, even if cgroups show each task its own GPU as number
    /// 0.
    pub(super) uuid: String,
}

/// Whether Slurm has granted this task any GPUs.
pub(super) fn are_granted_by_slurm() -> bool {
    // These three values all mean "no GPU".
    std::env::var(VISIBLE_GPUS).is_ok_and(|list| !matches!(list.as_str(), "" | "-1" | "NoDevFiles"))
}

/// The UUIDs of all GPUs that the driver lets this process open, ignoring `CUDA_VISIBLE_DEVICES`.
pub(super) fn accessible() -> Option<Vec<String>> {
    let nvml = Nvml::init().ok()?;
    let uuid = |index| nvml.device_by_index(index).ok()?.uuid().ok();
    Some((0..nvml.device_count().ok()?).filter_map(uuid).collect())
}

/// The first `count` visible GPUs, or all of them.
pub(super) fn visible(count: Option<u32>) -> anyhow::Result<Vec<Gpu>> {
    let nvml = Nvml::init().map_err(|error| {
        Diagnostic::error(Code::NO_GPU, "the NVIDIA driver can't be used")
            .cause(error)
            .hint("run `convoy doctor` for details")
            .hint(format!(
                "to train on CPUs, omit --gpus and unset {VISIBLE_GPUS}"
            ))
    })?;
    let entries =
        convoy_process::gpus::visible(&nvml, std::env::var(VISIBLE_GPUS).ok().as_deref())?;
    // Like CUDA, stop at the first invalid entry.
    let gpus = entries.into_iter().map_while(|gpu| {
        let uuid = gpu.uuid.ok()?;
        let name = gpu
            .index
            .map_or_else(|| uuid.clone(), |index| index.to_string());
        Some(Gpu { name, uuid })
    });
    let gpus = Vec::from_iter(gpus.take(count.unwrap_or(MAX_SLOTS) as usize));
    ensure!(
        !gpus.is_empty(),
        Diagnostic::error(Code::NO_GPU, "this process sees no GPU").hint(format!(
            "check {VISIBLE_GPUS}, or request GPUs, for example with `srun --gpus-per-node N`"
        ))
    );
    let needed = count.unwrap_or_default() as usize;
    if needed > gpus.len() {
        let headline = format!(
            "{needed} GPUs are needed, but this process sees {}",
            gpus.len()
        );
        let hint = "lower --workers and --spares, or --nproc-per-node if you set it";
        bail!(Diagnostic::error(Code::NO_GPU, headline).hint(hint));
    }
    Ok(gpus)
}
