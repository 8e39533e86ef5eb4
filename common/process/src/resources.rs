//! The CPUs and memory that this process and its children may use.

use std::{env, fs, thread};

use crate::cgroup_files;

/// Passes [`cpus_per_slot`] on to a child, which can't know how many others share its CPUs.
pub const SLOT_CPUS_VARIABLE: &str = "CONVOY_SLOT_CPUS";

/// The CPUs that the affinity mask and the cgroup quota allow.
#[must_use]
pub fn available_cpus() -> u32 {
    thread::available_parallelism().map_or(1, |cpus| cpus.get().try_into().unwrap_or(u32::MAX))
}

/// The share that the parent assigned, or else an equal one. It is rounded down, and may be 0.
#[must_use]
pub fn cpus_per_slot(slots: u32) -> u32 {
    let assigned = env::var(SLOT_CPUS_VARIABLE).unwrap_or_default();
    assigned.parse().unwrap_or(available_cpus() / slots.max(1))
}

/// The host's memory, or the lowest limit of this process's cgroups.
#[must_use]
pub fn memory_limit_bytes() -> u64 {
    let read = |file| fs::read_to_string(file).ok()?.trim().parse().ok();
    let cgroups = cgroup_files(["memory.limit_in_bytes", "memory.max"]);
    let host = rustix::system::sysinfo();
    let host = host.totalram.saturating_mul(host.mem_unit.into());
    cgroups.into_iter().filter_map(read).fold(host, u64::min)
}
