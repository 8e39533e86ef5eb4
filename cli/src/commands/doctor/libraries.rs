//! libtorch, driver, GPUs and NCCL, as a real worker finds them.

use convoy_cli::worker_program::WorkerProgram;
use convoy_setup::libtorch::{self, CURE, VERSION};
use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;
use serde_json::Value;

use super::Report;

const DRIVER: &str =
    "install NVIDIA's driver 580 or newer (CUDA 13), until `nvidia-smi` lists the GPUs";
/// As the driver counts CUDA 13.0, which libtorch is built for.
const LEAST_CUDA: i32 = 13_000;

pub(super) fn check(report: &mut Report) {
    match ask_worker(&["--check"]) {
        Ok(_) => {
            let place = libtorch::find()
                .ok()
                .flatten()
                .map(|found| format!("in {}", found.folder.display()));
            report.fine(
                "libtorch",
                &format!(
                    "{VERSION}, {}",
                    place.as_deref().unwrap_or("found by the dynamic linker")
                ),
            );
        }
        Err(reason) => report.problem("libtorch", &reason, CURE),
    }
    match Nvml::init().and_then(|driver| gpus(report, &driver)) {
        Ok(()) => match ask_worker(&["--check", "--gpu"]) {
            Ok(facts) => report.fine("NCCL", facts["gpu"].as_str().unwrap_or_default()),
            Err(reason) => report.problem("NCCL", &reason, "`pip install 'convoy-train[torch]'` brings CUDA and NCCL; or name a torch for CUDA in CONVOY_LIBTORCH"),
        },
        Err(NvmlError::LibloadingError(_)) => report.note("GPUs", "no NVIDIA driver: jobs train on processors, without NCCL", &format!("for GPUs, {DRIVER}")),
        Err(error) => report.problem("driver", &error.to_string(), DRIVER),
    }
}

fn gpus(report: &mut Report, driver: &Nvml) -> Result<(), NvmlError> {
    let cuda = driver.sys_cuda_driver_version()?;
    let found = format!(
        "{}, for CUDA up to {}.{}",
        driver.sys_driver_version()?,
        cuda / 1_000,
        cuda % 1_000 / 10
    );
    match cuda >= LEAST_CUDA {
        true => report.fine("driver", &found),
        false => report.problem("driver", &found, DRIVER),
    }
    for index in 0..driver.device_count()? {
        let gpu = driver.device_by_index(index)?;
        let memory = gpu
            .memory_info()
            .map(|memory| format!(", {} of {} MiB free", memory.free >> 20, memory.total >> 20));
        report.fine(
            &format!("GPU {index}"),
            &(gpu.name()? + &memory.unwrap_or_default()),
        );
    }
    Ok(())
}

fn ask_worker(arguments: &[&str]) -> Result<Value, String> {
    let worker = WorkerProgram::find().map_err(|error| format!("{error:#}"))?;
    if worker.lacks_libtorch() {
        return Err(format!("libtorch {VERSION} was not found"));
    }
    let ran = worker
        .command()
        .args(arguments)
        .output()
        .map_err(|error| error.to_string())?;
    serde_json::from_slice(&ran.stdout).map_err(|_| {
        format!(
            "a test worker failed ({}): {}",
            ran.status,
            String::from_utf8_lossy(&ran.stderr).trim()
        )
    })
}
