//! The library checks of `convoy doctor`: libtorch, the NVIDIA driver, GPUs and NCCL. A real worker
//! process is started to load the libraries.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use convoy_cli::failure::error_text;
use convoy_cli::worker_program::WorkerProgram;
use convoy_launch::checks::driver::{self, INSTALL_HINT};
use convoy_launch::checks::{Finding, spawn};
use convoy_process::{STARTUP_TIMEOUT, Spawner};
use convoy_setup::libtorch::{self, SETUP_HINT, VERSION};
use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;
use serde_json::Value;
use tempfile::tempfile;

use super::DoctorReport;

const CUDA_HINT: &str = "if CUDA or NCCL is missing, run `convoy setup --gpus`, or point CONVOY_LIBTORCH to a CUDA build of torch";

/// What NVML reports.
struct DriverInfo {
    version: Finding,
    /// A description of each GPU.
    gpus: Vec<Result<String, NvmlError>>,
}

/// Returns the number of GPUs that a worker sees, or `None` if it can't use the first one.
pub(super) fn check(report: &mut DoctorReport, deadline: Option<Instant>) -> Option<u32> {
    let cap_to_deadline = |timeout: Duration| {
        let remaining = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        remaining.map_or(timeout, |remaining| remaining.min(timeout))
    };
    check_libtorch(report, cap_to_deadline(STARTUP_TIMEOUT.get()));
    query_driver(report, DriverInfo::query, driver::TIMEOUT)?.report(report);
    check_kernels(report, cap_to_deadline(STARTUP_TIMEOUT.get()))
}

/// The part of [`check`] that needs no GPU.
pub(super) fn check_libtorch(report: &mut DoctorReport, timeout: Duration) {
    match query_worker(&["--check"], timeout) {
        Ok(_) => {
            let location = libtorch::find()
                .ok()
                .flatten()
                .map(|installation| format!("in {}", installation.folder.display()));
            report.ok(
                "libtorch",
                &format!(
                    "{VERSION}, {}",
                    location.as_deref().unwrap_or("found by the dynamic linker")
                ),
            );
        }
        Err(reason) => report.problem("libtorch", &reason, SETUP_HINT),
    }
}

/// Runs `query` on a thread and reports an error or timeout. A hung thread is abandoned.
fn query_driver(
    report: &mut DoctorReport,
    query: impl FnOnce() -> Result<DriverInfo, NvmlError> + Send + 'static,
    timeout: Duration,
) -> Option<DriverInfo> {
    match spawn(query).recv_timeout(timeout) {
        Ok(Ok(driver)) => return Some(driver),
        Ok(Err(NvmlError::LibloadingError(_))) => report.note(
            "GPUs",
            "no NVIDIA driver: jobs train on CPUs, without NCCL",
            &format!("for GPUs, {INSTALL_HINT}"),
        ),
        Ok(Err(error)) => report.problem("driver", &error.to_string(), INSTALL_HINT),
        Err(_) => report.problem(
            "driver",
            &format!("no response within {} s", timeout.as_secs()),
            "if `nvidia-smi` hangs too, reset the GPUs or restart the machine",
        ),
    }
    None
}

fn check_kernels(report: &mut DoctorReport, timeout: Duration) -> Option<u32> {
    match query_worker(&["--check", "--gpu"], timeout) {
        Ok(info) => {
            report.ok(
                "kernels",
                "libtorch, cuBLAS, cuDNN and NVRTC kernels run on the first GPU",
            );
            report.ok("NCCL", info["gpu"].as_str().unwrap_or_default());
            info["visible_gpus"].as_u64()?.try_into().ok()
        }
        Err(reason) => {
            report.problem("CUDA", &reason, CUDA_HINT);
            None
        }
    }
}

/// Tries Convoy's own GPU kernels. A failure is no problem, since jobs don't use them by default.
pub(super) fn try_own_kernels(report: &DoctorReport) {
    match query_worker(&["try-kernels"], STARTUP_TIMEOUT.get()) {
        Ok(times) => {
            let ms = |key: &str| times[key].as_f64().unwrap_or_default();
            let message = format!(
                "Convoy's own kernels pass, and sum gradients in {:.2} ms instead of {:.2}; \
                 to use them, set CONVOY_GPU_KERNELS=1",
                ms("kernels_ms"),
                ms("plain_ms")
            );
            report.ok("fused", &message);
        }
        Err(reason) => report.note(
            "fused",
            &reason,
            "don't set CONVOY_GPU_KERNELS on this machine, and report a bug",
        ),
    }
}

impl DriverInfo {
    fn query() -> Result<Self, NvmlError> {
        let nvml = Nvml::init()?;
        let describe = |index| {
            let gpu = nvml.device_by_index(index)?;
            let memory = gpu.memory_info().map(|memory| {
                format!(", {} of {} MiB free", memory.free >> 20, memory.total >> 20)
            });
            let capability = gpu
                .cuda_compute_capability()
                .map(|version| format!(", compute capability {}.{}", version.major, version.minor));
            Ok(gpu.name()? + &capability.unwrap_or_default() + &memory.unwrap_or_default())
        };
        // One failed GPU must not hide the results for the driver and the other GPUs.
        let gpus = (0..nvml.device_count()?).map(describe);
        Ok(Self {
            version: driver::compare_with_torch(&nvml)?,
            gpus: gpus.collect(),
        })
    }

    fn report(&self, report: &mut DoctorReport) {
        report.extend([self.version.clone()]);
        for (index, gpu) in self.gpus.iter().enumerate() {
            let name = format!("GPU {index}");
            match gpu {
                Ok(description) => report.ok(&name, description),
                Err(error) => report.problem(&name, &error.to_string(), INSTALL_HINT),
            }
        }
        // Under Slurm, the other GPUs belong to other jobs.
        let visible = std::env::var_os("CUDA_VISIBLE_DEVICES");
        if let (Some(visible), None) = (visible, convoy_launch::allocation::SlurmStep::from_env()) {
            report.note(
                "GPUs",
                &format!("only the GPUs in CUDA_VISIBLE_DEVICES={visible:?} are checked"),
                "unset it to check all GPUs",
            );
        }
    }
}

fn query_worker(arguments: &[&str], timeout: Duration) -> Result<Value, String> {
    let worker = WorkerProgram::find().map_err(|error| error_text(&error))?;
    if worker.lacks_libtorch() {
        return Err(format!(
            "libtorch {VERSION} was not found; only built-in and exported networks need it"
        ));
    }
    let run = || -> anyhow::Result<Value> {
        let (mut stdout, mut stderr) = (tempfile()?, tempfile()?);
        let mut command = worker.command();
        command.args(arguments);
        command
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?);
        let child = Spawner::start()?.spawn(command, |_| {})?;
        let Some(exit) = child.wait_timeout(timeout) else {
            child.begin_stop(Duration::ZERO);
            bail!(
                "a test worker did not respond within {} s; if libraries load slowly here, raise {}",
                timeout.as_secs(),
                STARTUP_TIMEOUT.name
            );
        };
        // CUDA's libraries may log to the same stream.
        let (stdout, stderr) = (read_from_start(&mut stdout)?, read_from_start(&mut stderr)?);
        let info = stdout
            .lines()
            .find_map(|line| serde_json::from_str(line).ok());
        info.with_context(|| format!("a test worker failed ({exit}): {}", stderr.trim()))
    };
    run().map_err(|error| error_text(&error))
}

fn read_from_start(file: &mut File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_driver_times_out_and_is_reported() {
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let hang = move || {
            let _ = released.recv();
            Err(NvmlError::Unknown)
        };
        let mut report = DoctorReport::default();
        assert!(query_driver(&mut report, hang, Duration::from_millis(1)).is_none());
        assert_eq!(report.problems, 1);
        let lines = report.transcript.borrow();
        assert!(
            lines.starts_with("PROBLEM driver    no response"),
            "{lines}"
        );
        assert!(lines.contains("reset the GPUs"), "{lines}");
    }
}
