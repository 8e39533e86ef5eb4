//! Implements `convoy-worker --check`, which tests that the worker can run on this machine before a
//! job depends on it.

use convoy_output::print_line;
use convoy_runtime::BUILD;
use convoy_torch::DeviceType;
use serde_json::json;

/// Loads libtorch with the libraries for this device type. Must precede any other use of libtorch.
///
/// # Errors
/// If libtorch is not the version that this program was built for, or a required GPU is missing.
pub(crate) fn load_libtorch(device_type: DeviceType) -> anyhow::Result<()> {
    if device_type == DeviceType::Gpu
        && let Err(error) = convoy_torch::load_cuda()
    {
        // Report a missing driver first, since a different libtorch would not fix that.
        convoy_collective::check_driver()?;
        return Err(error.into());
    }
    Ok(convoy_torch::check_library()?)
}

/// Prints one line of JSON: build, protocol, and the libtorch and GPU that were found.
///
/// # Errors
/// If [`load_libtorch`] fails, the GPU can't run kernels, or NCCL is unavailable.
pub(crate) fn check(device_type: DeviceType) -> anyhow::Result<()> {
    load_libtorch(device_type)?;
    if device_type.is_gpu() {
        convoy_torch::check_kernels(device_type.device())?;
    }
    let gpu = match device_type {
        DeviceType::Cpu => None,
        DeviceType::Gpu => Some(convoy_collective::describe_gpu()?),
    };
    let info = json!({
        "gpu": gpu,
        "visible_gpus": device_type.is_gpu().then(tch::Cuda::device_count),
        "build": BUILD,
        "protocol_version": convoy_proto::PROTOCOL_VERSION,
        "libtorch": convoy_torch::library_version(),
    });
    print_line(info);
    Ok(())
}

/// `convoy-worker try-kernels`: prints one line of JSON, with the time that gradient sums take with
/// Convoy's own GPU kernels and without them.
///
/// # Errors
/// If the kernels fail, their sums differ from libtorch's, or their BatchNorm is less exact.
pub(crate) fn try_kernels() -> anyhow::Result<()> {
    load_libtorch(DeviceType::Gpu)?;
    let times = convoy_torch::try_gpu_sums()?;
    convoy_torch::try_gpu_norm()?;
    print_line(json!({
        "plain_ms": times.plain.as_secs_f64() * 1e3,
        "kernels_ms": times.kernels.as_secs_f64() * 1e3,
    }));
    Ok(())
}
