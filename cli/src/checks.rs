//! Quick checks of a node. `convoy doctor` prints all findings, and `convoy run` the warnings.

pub(crate) mod driver;
mod finding;

use std::io;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

use convoy_cli::formatting::{count, size};
use convoy_process::nccl;
use nvml_wrapper::Nvml;

pub(crate) use finding::{Finding, Severity, merge};

/// Space for a few checkpoints of a ResNet-50.
const LOW_SPACE_BYTES: u64 = 1_000_000_000;
/// One each for launching kernels, for NCCL and for loading data.
const MIN_CPUS_PER_GPU: u32 = 3;
/// An estimate for CUDA's libraries, prefetched batches and the copy that a checkpoint takes.
const MIN_BYTES_PER_GPU: u64 = 6_000_000_000;

/// The checks that don't depend on other tasks.
pub(crate) fn node(work_dir: &Path, on_gpus: bool) -> Vec<Finding> {
    let mut findings = Vec::from_iter(free_space(work_dir));
    findings.extend(locks(work_dir));
    if on_gpus {
        // The agent reports a driver that is missing or broken.
        let driver = spawn(|| driver::compare_with_torch(&Nvml::init().ok()?).ok());
        findings.extend(driver.recv_timeout(driver::TIMEOUT).ok().flatten());
        findings.push(match nccl::raise_locked_memory() {
            Ok(found) => Finding::new("memlock", found),
            Err(found) => Finding::new("memlock", found).note(nccl::LOCKED_MEMORY_HINT),
        });
    }
    findings
}

/// None if no file can be created there, which callers check by themselves.
pub(crate) fn locks(work_dir: &Path) -> Option<Finding> {
    let work_dir = std::path::absolute(work_dir).ok()?;
    let existing = work_dir.ancestors().find(|folder| folder.is_dir())?;
    let shown = work_dir.display();
    Some(match tempfile::tempfile_in(existing).ok()?.try_lock() {
        Ok(()) => Finding::new("locks", format!("files in {shown} can be locked")),
        Err(error) => {
            let error = io::Error::from(error);
            Finding::new("locks", format!("cannot lock files in {shown}: {error}"))
                .problem("name a folder on a file system that supports flock with --work-dir")
        }
    })
}

pub(crate) fn free_space(folder: &Path) -> Option<Finding> {
    let bytes = convoy_files::free_bytes(folder)?;
    let found = format!("{} free in {}", size(bytes), folder.display());
    let finding = Finding::new("space", found);
    let hint = "make room, for example with `convoy prune --older-than 7d`, or give runs another --work-dir";
    Some(match bytes {
        0 => finding.problem(hint),
        1..LOW_SPACE_BYTES => finding.note(hint),
        LOW_SPACE_BYTES.. => finding,
    })
}

/// Checks the CPUs and the memory of one slot.
pub(crate) fn slot(cpus: u32, bytes: u64, on_gpus: bool) -> [Finding; 2] {
    let slot = if on_gpus { "GPU" } else { "worker" };
    let shown = match cpus {
        0 => "less than 1 CPU".to_owned(),
        _ => count(cpus.into(), "CPU"),
    };
    let mut cpu = Finding::new("CPUs", format!("{shown} for each {slot}"));
    if on_gpus && cpus < MIN_CPUS_PER_GPU {
        cpu = cpu.note("GPUs may wait for data: ask Slurm for --cpus-per-gpu=8, raise the container's CPU limit, or use fewer GPUs");
    }
    let mut memory = Finding::new("memory", format!("{} of RAM for each {slot}", size(bytes)));
    if on_gpus && bytes < MIN_BYTES_PER_GPU {
        memory = memory.note("workers may be killed: ask Slurm for --mem-per-gpu=32G, raise the container's memory limit, or use fewer GPUs");
    }
    [cpu, memory]
}

/// Runs a check that may hang on a thread of its own, which the caller can leave behind.
pub(crate) fn spawn<T: Send + 'static>(
    check: impl FnOnce() -> T + Send + 'static,
) -> mpsc::Receiver<T> {
    let (sender, result) = mpsc::channel();
    thread::spawn(move || sender.send(check()));
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpu_with_one_core_and_its_memory_gets_the_flags_to_ask_for_more() {
        let hints = |cpus, gib: u64, on_gpus| slot(cpus, gib << 30, on_gpus).map(|one| one.hint);
        let [cpus, memory] = hints(1, 4, true);
        assert!(cpus.contains("--cpus-per-gpu") && memory.contains("--mem-per-gpu"));
        assert_eq!(hints(3, 8, true), ["", ""]);
        assert_eq!(hints(1, 4, false), ["", ""]);
    }
}
