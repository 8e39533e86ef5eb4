//! libtorch, driver, GPUs and NCCL, as a real worker finds them.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use convoy_cli::worker_program::WorkerProgram;
use convoy_process::{STARTUP_TIMEOUT, Spawner};
use convoy_setup::libtorch::{self, SETUP_HINT, VERSION};
use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;
use serde_json::Value;
use tempfile::tempfile;

use super::Report;
use crate::checks::driver::{self, INSTALL_HINT};
use crate::checks::{Finding, spawn};

const CUDA_CURE: &str = "if CUDA or NCCL is missing, `pip install 'convoy-train[torch]'` brings them; or name a torch for CUDA in CONVOY_LIBTORCH";

/// What NVML reports.
struct Driver {
    version: Finding,
    /// A description of each.
    gpus: Vec<Result<String, NvmlError>>,
}

/// Returns how many GPUs a worker sees, if it can use the first.
pub(super) fn check(report: &mut Report, deadline: Option<Instant>) -> Option<u32> {
    let limited = |timeout: Duration| {
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        left.map_or(timeout, |left| left.min(timeout))
    };
    check_libtorch(report, limited(STARTUP_TIMEOUT.get()));
    driver(report, Driver::ask, driver::TIMEOUT)?.report(report);
    kernels(report, limited(STARTUP_TIMEOUT.get()))
}

/// The part of [`check`] that needs no GPU.
pub(super) fn check_libtorch(report: &mut Report, timeout: Duration) {
    match ask_worker(&["--check"], timeout) {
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
        Err(reason) => report.problem("libtorch", &reason, SETUP_HINT),
    }
}

/// The answer of `ask`; if there is none, it reports why. A call that hangs is left behind.
fn driver(
    report: &mut Report,
    ask: impl FnOnce() -> Result<Driver, NvmlError> + Send + 'static,
    timeout: Duration,
) -> Option<Driver> {
    match spawn(ask).recv_timeout(timeout) {
        Ok(Ok(driver)) => return Some(driver),
        Ok(Err(NvmlError::LibloadingError(_))) => report.note(
            "GPUs",
            "no NVIDIA driver: jobs train on processors, without NCCL",
            &format!("for GPUs, {INSTALL_HINT}"),
        ),
        Ok(Err(error)) => report.problem("driver", &error.to_string(), INSTALL_HINT),
        Err(_) => report.problem(
            "driver",
            &format!("no answer within {} s", timeout.as_secs()),
            "if `nvidia-smi` hangs too, reset the GPUs or restart the machine",
        ),
    }
    None
}

fn kernels(report: &mut Report, timeout: Duration) -> Option<u32> {
    match ask_worker(&["--check", "--gpu"], timeout) {
        Ok(facts) => {
            report.fine(
                "kernels",
                "of libtorch, cuBLAS, cuDNN and NVRTC run on the first GPU",
            );
            report.fine("NCCL", facts["gpu"].as_str().unwrap_or_default());
            facts["visible_gpus"].as_u64()?.try_into().ok()
        }
        Err(reason) => {
            report.problem("CUDA", &reason, CUDA_CURE);
            None
        }
    }
}

impl Driver {
    fn ask() -> Result<Self, NvmlError> {
        let nvml = Nvml::init()?;
        let describe = |index| {
            let gpu = nvml.device_by_index(index)?;
            let memory = gpu.memory_info().map(|memory| {
                format!(", {} of {} MiB free", memory.free >> 20, memory.total >> 20)
            });
            let capability = gpu
                .cuda_compute_capability()
                .map(|found| format!(", compute capability {}.{}", found.major, found.minor));
            Ok(gpu.name()? + &capability.unwrap_or_default() + &memory.unwrap_or_default())
        };
        // A GPU that is lost must not hide the driver and the others.
        let gpus = (0..nvml.device_count()?).map(describe);
        Ok(Self {
            version: driver::compare_with_torch(&nvml)?,
            gpus: gpus.collect(),
        })
    }

    fn report(&self, report: &mut Report) {
        report.extend([self.version.clone()]);
        for (index, gpu) in self.gpus.iter().enumerate() {
            let name = format!("GPU {index}");
            match gpu {
                Ok(found) => report.fine(&name, found),
                Err(error) => report.problem(&name, &error.to_string(), INSTALL_HINT),
            }
        }
        // Under Slurm, the other GPUs belong to other jobs.
        let visible = std::env::var_os("CUDA_VISIBLE_DEVICES");
        if let (Some(visible), None) = (visible, crate::allocation::Step::from_env()) {
            report.note(
                "GPUs",
                &format!("only those of CUDA_VISIBLE_DEVICES={visible:?} are tried"),
                "unset it to try all",
            );
        }
    }
}

fn ask_worker(arguments: &[&str], timeout: Duration) -> Result<Value, String> {
    let worker = WorkerProgram::find().map_err(|error| format!("{error:#}"))?;
    if worker.lacks_libtorch() {
        return Err(format!("libtorch {VERSION} was not found"));
    }
    let ran = || -> anyhow::Result<Value> {
        let (mut answer, mut errors) = (tempfile()?, tempfile()?);
        let mut command = worker.command();
        command.args(arguments);
        command
            .stdout(answer.try_clone()?)
            .stderr(errors.try_clone()?);
        let child = Spawner::start()?.spawn(command, |_| {})?;
        let Some(exit) = child.wait_timeout(timeout) else {
            child.begin_stop(Duration::ZERO);
            bail!(
                "a test worker gave no answer within {} s; if libraries load slowly here, raise {}",
                timeout.as_secs(),
                STARTUP_TIMEOUT.name
            );
        };
        // CUDA's libraries may log to the same stream.
        let (answer, errors) = (read(&mut answer)?, read(&mut errors)?);
        let facts = answer
            .lines()
            .find_map(|line| serde_json::from_str(line).ok());
        facts.with_context(|| format!("a test worker failed ({exit}): {}", errors.trim()))
    };
    ran().map_err(|error| format!("{error:#}"))
}

fn read(file: &mut File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn driver_that_hangs_is_a_problem_and_is_not_waited_for() {
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let hang = move || {
            let _ = released.recv();
            Err(NvmlError::Unknown)
        };
        let mut report = Report::default();
        assert!(driver(&mut report, hang, Duration::from_millis(1)).is_none());
        assert_eq!(report.problems, 1);
        let lines = report.lines.borrow();
        assert!(lines.starts_with("PROBLEM driver    no answer"), "{lines}");
        assert!(lines.contains("reset the GPUs"), "{lines}");
    }
}
