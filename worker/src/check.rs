//! `--check`: whether the program can run here, before a job depends on it.

use convoy_output::print_line;
use convoy_torch::DeviceType;
use serde_json::json;

/// The version that the sessions exchange.
pub(crate) const BUILD: &str = env!("CARGO_PKG_VERSION");

/// Has libtorch loaded with all that this processor needs. Comes before everything else of libtorch.
///
/// # Errors
/// If it is not the one that the program was built for, or finds no GPU where one is needed.
pub(crate) fn library(processor: DeviceType) -> anyhow::Result<()> {
    if processor == DeviceType::Gpu
        && let Err(error) = convoy_torch::load_cuda()
    {
        // Without a driver, no other libtorch would help.
        convoy_collective::check_driver()?;
        return Err(error.into());
    }
    Ok(convoy_torch::check_library()?)
}

/// Prints one line of JSON: build, protocol, and the libtorch and GPU that were found.
///
/// # Errors
/// As [`library`], and if the GPU runs no kernels or there is no NCCL that connects it to others.
pub(crate) fn check(processor: DeviceType) -> anyhow::Result<()> {
    library(processor)?;
    if processor.is_gpu() {
        convoy_torch::check_kernels(processor.device())?;
    }
    let gpu = match processor {
        DeviceType::Cpu => None,
        DeviceType::Gpu => Some(convoy_collective::describe_gpu()?),
    };
    let facts = json!({
        "gpu": gpu,
        "visible_gpus": processor.is_gpu().then(tch::Cuda::device_count),
        "build": BUILD,
        "protocol_version": convoy_proto::PROTOCOL_VERSION,
        "libtorch": convoy_torch::library_version(),
    });
    print_line(facts);
    Ok(())
}
