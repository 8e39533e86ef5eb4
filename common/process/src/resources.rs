//! The CPUs and memory that this process and its children may use.

use std::{env, fs, thread};

use crate::cgroup_files;

/// Passes [`cpus_per_slot`] to a child, which can't know how many processes share its CPUs.
pub const SLOT_CPUS_VARIABLE: &str = "CONVOY_SLOT_CPUS";

/// Passes a child's limit on processes and threads, so that it can explain a failed `fork`.
pub const PROCESS_LIMIT_VARIABLE: &str = "CONVOY_PROCESS_LIMIT";

/// The CPUs that the affinity mask and the cgroup quota allow.
#[must_use]
pub fn available_cpus() -> u32 {
    thread::available_parallelism().map_or(1, |cpus| cpus.get().try_into().unwrap_or(u32::MAX))
}

/// The CPUs for one worker slot: the number assigned by the parent, or else an equal share. Rounded
/// down, so it may be 0.
#[must_use]
pub fn cpus_per_slot(slots: u32) -> u32 {
    let assigned = env::var(SLOT_CPUS_VARIABLE).unwrap_or_default();
    assigned.parse().unwrap_or(available_cpus() / slots.max(1))
}

/// The minimum of the host's memory and the limits of this process's cgroups.
#[must_use]
pub fn memory_limit_bytes() -> u64 {
    // A missing file sets no limit, and neither does the value `max`, which fails to parse.
    let read = |file| fs::read_to_string(file).ok()?.trim().parse().ok();
    let cgroups = cgroup_files("memory", ["memory.limit_in_bytes", "memory.max"]);
    let host = rustix::system::sysinfo();
    let host = host.totalram.saturating_mul(host.mem_unit.into());
    cgroups.into_iter().filter_map(read).fold(host, u64::min)
}
