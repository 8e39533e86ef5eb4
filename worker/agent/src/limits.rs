//! Gives each slot its share of the node, and finds the worker that exceeds it.
//!
//! With a delegated cgroup, the kernel enforces memory and processes, and divides the CPUs
//! (`cgroup`). Without one, only a configured memory limit is polled (`crate::memory`). Disks are
//! always polled (`disk_filling`).

mod cgroup;
mod disk_filling;

use std::path::PathBuf;
use std::time::Duration;

use convoy_common::config::AgentConfig;
use convoy_common::exit::{ExitCause, MemoryLimit};
use tokio::task::spawn_blocking;

use crate::memory;

pub(crate) use cgroup::{Cgroups, OOM_COUNTER_FILES, WorkerCgroup, read_oom_kills};
pub(crate) use disk_filling::{DiskHistories, DiskMonitor, reserve_bytes};

/// A worker that allocates or writes 1 GB/s is caught within 200 MB. A poll takes tens of
/// microseconds.
const POLL_PERIOD: Duration = Duration::from_millis(200);

/// The agent and the system keep 1/N of the node's memory and processes, where N is this value.
const RESERVE_DIVISOR: u64 = 20;

/// The limits that this node sets.
#[derive(Debug)]
pub(crate) struct NodeLimits {
    pub(crate) slots: u32,
    pub(crate) memory_mib: Option<u64>,
    processes: Option<u64>,
    /// What all slots may use together.
    total_memory_bytes: u64,
    total_processes: u64,
    pub(crate) cgroups: Option<Cgroups>,
}

/// What one worker may use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkerLimits {
    pub(crate) slots: u32,
    pub(crate) memory_bytes: u64,
    /// The limit on processes, which counts threads too.
    pub(crate) processes: u64,
}

/// A limit that a worker has exceeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Violation {
    #[error(
        "it used {used_mib} MiB of memory, more than the {limit_mib} MiB that this node allows \
         (worker_memory_limit_mib), and was killed by the agent"
    )]
    PolledMemory { used_mib: u64, limit_mib: u64 },
    #[error(
        "it needed more than the {limit_mib} MiB of memory that this node allows (worker_memory_limit_mib)"
    )]
    Memory { limit_mib: u64 },
    #[error(
        "it needed more than the {limit} processes and threads that this node allows; start fewer, or raise the agent's worker_process_limit"
    )]
    Processes { limit: u64 },
    #[error(
        "it was filling the disk of {}. Its files and logs grew by {grown_mb} MB, leaving only \
         {free_mb} MB free; write less, or free up disk space",
        folder.display()
    )]
    Disk {
        folder: PathBuf,
        grown_mb: u64,
        free_mb: u64,
    },
    #[error("the agent killed the worker because of a hardware fault on {0}")]
    GpuFault(String),
}

impl Violation {
    pub(crate) fn cause(&self) -> ExitCause {
        match self {
            Self::PolledMemory { .. } | Self::Memory { .. } => {
                ExitCause::OutOfMemory(MemoryLimit::Agent)
            }
            Self::Processes { .. } | Self::Disk { .. } => ExitCause::OverLimit,
            Self::GpuFault(_) => ExitCause::Killed,
        }
    }

    /// The key of a training job's spec that lowers what it used. Commands have no such keys.
    pub(crate) fn training_key(&self) -> Option<&'static str> {
        match self {
            Self::Processes { .. } => Some("training.data_threads"),
            Self::Disk { .. } => Some("checkpoints.keep_last"),
            Self::PolledMemory { .. } | Self::Memory { .. } | Self::GpuFault(_) => None,
        }
    }
}

impl NodeLimits {
    /// Reads the node's limits. `cgroups` starts as `None`, and is set later if the agent may use
    /// them.
    pub(crate) fn new(config: &AgentConfig, slots: u32) -> Self {
        let read = |file: PathBuf| cgroup::read_counter(&file, "");
        // The node's limit on processes is the lowest of the kernel's limits and those of the
        // agent's cgroups. The file has the same name in cgroup v1 and v2.
        let kernel_files =
            ["threads-max", "pid_max"].map(|name| format!("/proc/sys/kernel/{name}"));
        let files = convoy_process::cgroup_files("pids", ["pids.max"; 2]).into_iter();
        let files = files.chain(kernel_files.map(PathBuf::from));
        let without_reserve = |total: u64| total - total / RESERVE_DIVISOR;
        Self {
            slots,
            memory_mib: config.worker_memory_limit_mib,
            processes: config.worker_process_limit,
            total_memory_bytes: without_reserve(convoy_process::memory_limit_bytes()),
            total_processes: without_reserve(
                files.filter_map(read).fold(u32::MAX.into(), u64::min),
            ),
            cgroups: None,
        }
    }

    /// The configured limits, or else a share of the node in proportion to the worker's slots.
    pub(crate) fn for_worker(&self, slots: u32) -> WorkerLimits {
        let share = |total: u64| total / u64::from(self.slots.max(1)) * u64::from(slots);
        let memory_bytes = self.memory_mib.map(|mib| mib << 20);
        WorkerLimits {
            slots,
            memory_bytes: memory_bytes.unwrap_or(share(self.total_memory_bytes)),
            processes: self.processes.unwrap_or(share(self.total_processes)),
        }
    }
}

/// Completes when the process `pid` and its descendants exceed a limit of their cgroup or, without
/// one, `memory_mib`.
pub(crate) async fn wait_until_exceeded(
    pid: u32,
    cgroup: Option<&WorkerCgroup>,
    memory_mib: Option<u64>,
) -> Violation {
    if cgroup.is_none() && memory_mib.is_none() {
        return std::future::pending().await;
    }
    loop {
        let violation = match cgroup {
            Some(cgroup) => cgroup.violation(),
            None => {
                let measure = move || memory::violation(pid, memory_mib?);
                spawn_blocking(measure).await.ok().flatten()
            }
        };
        match violation {
            Some(violation) => return violation,
            None => tokio::time::sleep(POLL_PERIOD).await,
        }
    }
}
