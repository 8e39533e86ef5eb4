//! Measures a worker's memory use through `/proc`. The agent uses this to enforce the memory limit
//! of a worker that has no cgroup.
//!
//! Anonymous pages, shared memory and swap count. Mapped files, such as a dataset, don't, because
//! the kernel can reclaim them. `RLIMIT_AS` is not used, because it limits address space, of which
//! libtorch and CUDA reserve far more than they use.
//!
//! A worker's child processes, such as a script's data loaders, count too.

use std::path::Path;

use convoy_process::python::TEARDOWN_PROCESS_NAME;

use crate::limits::Violation;

const MIB: u64 = 1 << 20;

/// Returns a violation if the process and its descendants use more than `limit_mib`. Blocks.
pub(crate) fn violation(pid: u32, limit_mib: u64) -> Option<Violation> {
    let limit_bytes = limit_mib.saturating_mul(MIB);
    let used = used_with_children(pid, limit_bytes).filter(|used| *used > limit_bytes)?;
    Some(Violation::PolledMemory {
        used_mib: used.div_ceil(MIB),
        limit_mib,
    })
}

/// One slot's share of the host's or cgroup's memory, capped at `limit_mib`.
pub(crate) fn share_bytes(limit_mib: Option<u64>, slots: u32) -> u64 {
    let limit = limit_mib.map_or(u64::MAX, |mib| mib.saturating_mul(MIB));
    limit.min(convoy_process::memory_limit_bytes() / u64::from(slots.max(1)))
}

/// What this node's processes can still allocate, given the host's memory and the agent's cgroups.
pub(crate) fn available_bytes() -> u64 {
    let host = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let limits = convoy_process::cgroup_files("memory", ["memory.limit_in_bytes", "memory.max"]);
    let cgroups = limits.iter().filter_map(|file| available_in_cgroup(file));
    cgroups.fold(sum_fields(&host, ["MemAvailable:"]), u64::min)
}

/// `None` if the cgroup has no limit.
fn available_in_cgroup(limit_file: &Path) -> Option<u64> {
    let limit = std::fs::read_to_string(limit_file).ok()?;
    let limit: u64 = limit.trim().parse().ok()?;
    let statistics = std::fs::read_to_string(limit_file.with_file_name("memory.stat")).ok()?;
    let mut used = 0;
    for (name, bytes) in statistics.lines().filter_map(|line| line.split_once(' ')) {
        // The names of cgroup v2, and those of v1.
        if ["anon", "shmem", "total_rss", "total_shmem"].contains(&name) {
            used += bytes.parse::<u64>().ok()?;
        }
    }
    Some(limit.saturating_sub(used))
}

/// The process's non-reclaimable memory, or `None` if it has exited.
pub(crate) fn used_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
    Some(parse_used_bytes(&status.ok()?))
}

/// The memory of a process and its descendants. If a cheap upper bound is within `limit_bytes`,
/// that bound is returned instead.
fn used_with_children(pid: u32, limit_bytes: u64) -> Option<u64> {
    let (own, mut children) = (used_bytes(pid)?, children_of(pid));
    children.retain(|child| !shares_address_space(*child));
    let upper_bound = own + children.iter().copied().filter_map(used_bytes).sum::<u64>();
    if children.is_empty() || upper_bound <= limit_bytes {
        return Some(upper_bound);
    }
    // Forked processes share most pages, so count each page only once. That takes milliseconds per
    // gigabyte, which is why the upper bound is tried first.
    let share = |pid: &u32| {
        let rollup = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        Some(sum_fields(&rollup, ["Pss_Anon:", "Pss_Shmem:", "SwapPss:"]))
    };
    Some(own.max([pid].iter().chain(&children).filter_map(share).sum()))
}

/// Whether `child` is the teardown helper, which shares the worker's address space and so reports
/// all of the worker's memory as its own.
fn shares_address_space(child: u32) -> bool {
    let name = std::fs::read(format!("/proc/{child}/comm")).unwrap_or_default();
    name.trim_ascii_end() == TEARDOWN_PROCESS_NAME.to_bytes()
}

/// All descendants of `pid`, each listed before its own children. The kernel lists children under
/// the thread that forked them, oldest first.
pub(crate) fn children_of(pid: u32) -> Vec<u32> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    let mut children = Vec::new();
    for thread in threads.into_iter().flatten().flatten() {
        let list = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in list.split_whitespace().flat_map(str::parse) {
            children.push(child);
            children.extend(children_of(child));
        }
    }
    children
}

/// Parses `/proc/PID/status` (proc_pid_status(5)).
fn parse_used_bytes(status: &str) -> u64 {
    sum_fields(status, ["RssAnon:", "RssShmem:", "VmSwap:"])
}

/// Adds up fields whose values are in KiB, and returns bytes.
fn sum_fields<const N: usize>(status: &str, names: [&str; N]) -> u64 {
    names
        .iter()
        .filter_map(|name| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
            Some(kibibytes.saturating_mul(1 << 10))
        })
        .fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_share_the_memory_up_to_their_limit() {
        assert_eq!(share_bytes(None, 4), share_bytes(None, 1) / 4);
        assert_eq!(share_bytes(Some(3), 4), 3 * MIB);
    }

    #[test]
    fn child_of_any_thread_is_found() {
        let mut command = std::process::Command::new("cat");
        let mut child = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
        let children = children_of(std::process::id());
        child.wait().unwrap();
        assert!(children.contains(&child.id()));
    }

    #[test]
    fn mapped_files_do_not_count() {
        let status = "Name:\tconvoy-worker\nVmRSS:\t 9000000 kB\nRssAnon:\t    2048 kB\nRssFile:\t 8000000 kB\n\
                      RssShmem:\t    1024 kB\nVmSwap:\t    1024 kB\nThreads:\t9\n";
        assert_eq!(parse_used_bytes(status), 4 * MIB);
    }

    #[test]
    fn process_without_memory_of_its_own_uses_none() {
        assert_eq!(parse_used_bytes("Name:\tzombie\nState:\tZ (zombie)\n"), 0);
        assert_eq!(parse_used_bytes("RssAnon:\t lots kB\n"), 0);
    }

    #[test]
    fn excess_message_includes_usage_and_limit() {
        let excess = Violation::PolledMemory {
            used_mib: 17_000,
            limit_mib: 16_384,
        };
        let text = excess.to_string();
        assert!(
            text.contains("used 17000 MiB") && text.contains("the 16384 MiB"),
            "{text}"
        );
    }
}
