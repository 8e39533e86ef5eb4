//! Finds the compute processes of other programs on a GPU.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;

use nvml_wrapper::Device;
use nvml_wrapper::enums::device::UsedGpuMemory;

/// By default, another program's process makes a GPU busy if it uses this much GPU memory. An idle
/// CUDA context or a desktop's compositor uses less.
pub const DEFAULT_BUSY_MIB: u64 = 1_000;

/// The process name of NVIDIA's Multi-Process Service (MPS) server, as truncated by the kernel. The
/// server is ignored: it holds memory even when idle, and the driver lists its clients separately.
const MPS_SERVER: &str = "nvidia-cuda-mps";

/// A process that computes on a GPU.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GpuProcess {
    /// The pid that the driver reports. In a container, this is the pid on the host.
    pub pid: u32,
    /// The program's name, or `None` if the process is not visible in `/proc`.
    pub name: Option<String>,
    /// The process's owner, or `None` if the process is not visible in `/proc`.
    pub user: Option<String>,
    /// Its memory on the GPU.
    pub memory_mib: u64,
}

/// The compute process that uses the most memory on `device`, if that is at least `min_mib`. The
/// MPS server and descendants of this process are ignored.
#[must_use]
pub fn largest_other_process(device: &Device<'_>, min_mib: u64) -> Option<GpuProcess> {
    let processes = device.running_compute_processes().ok()?;
    let sized = processes
        .iter()
        .filter_map(|process| match process.used_gpu_memory {
            UsedGpuMemory::Used(bytes) => Some((process.pid, bytes >> 20)),
            UsedGpuMemory::Unavailable => None,
        });
    sized
        .filter(|(pid, memory_mib)| *memory_mib >= min_mib && !is_descendant(*pid))
        .map(|(pid, memory_mib)| GpuProcess::describe(pid, memory_mib))
        .filter(|process| process.name.as_deref() != Some(MPS_SERVER))
        .max_by_key(|process| process.memory_mib)
}

impl GpuProcess {
    fn describe(pid: u32, memory_mib: u64) -> Self {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok();
        let owner = fs::metadata(format!("/proc/{pid}")).ok();
        Self {
            pid,
            name: name.map(|name| name.replace(char::is_control, "")),
            user: owner.map(|owner| user_name(owner.uid())),
            memory_mib,
        }
    }
}

impl fmt::Display for GpuProcess {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.as_deref().unwrap_or("a process");
        write!(formatter, "{name} (pid {}, ", self.pid)?;
        if let Some(user) = &self.user {
            write!(formatter, "user {user}, ")?;
        }
        write!(formatter, "{} MiB)", self.memory_mib)
    }
}

fn is_descendant(pid: u32) -> bool {
    // Limit the depth, because reused pids could form a cycle.
    const MAX_DEPTH: usize = 64;
    let ancestors = std::iter::successors(parent(pid), |pid| parent(*pid));
    ancestors
        .take(MAX_DEPTH)
        .any(|pid| pid == std::process::id())
}

fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    value.trim().parse().ok()
}

/// Looks up `uid` in `/etc/passwd`. Returns the number itself if it is not there, as for LDAP
/// users.
fn user_name(uid: u32) -> String {
    let uid = uid.to_string();
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let entry = users
        .lines()
        .find(|line| line.split(':').nth(2) == Some(&uid));
    let name = entry.and_then(|line| line.split(':').next());
    name.unwrap_or(&uid).to_owned()
}
