//! Reads the children, CPU time and memory usage of local processes from `/proc`.

use anyhow::Context;
use procfs::process::{Process, Stat, all_processes};

/// The kernel truncates process names to this length.
const MAX_NAME_BYTES: usize = 15;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// User and system time, summed over all cores.
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: u64,
}

pub(crate) fn usage(pid: u32) -> anyhow::Result<Usage> {
    let process = Process::new(pid.try_into()?)?;
    let stat = process.stat()?;
    let resident_kib = process.status()?.vmrss;
    Ok(Usage {
        cpu_seconds: (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64,
        resident_bytes: 1_024 * resident_kib.with_context(|| format!("process {pid} has ended"))?,
    })
}

/// `None` if the process has exited.
pub(crate) fn peak_resident_bytes(pid: u32) -> Option<u64> {
    let process = Process::new(pid.try_into().ok()?).ok()?;
    Some(1_024 * process.status().ok()?.vmhwm?)
}

/// The PIDs of the running children of `parent` that are called `name`.
pub(crate) fn children(parent: u32, name: &str) -> anyhow::Result<Vec<u32>> {
    let processes = all_processes().context("can't list /proc")?;
    // A process may have exited since the listing.
    let stats = processes.filter_map(|process| process.ok()?.stat().ok());
    let children = stats.filter(|stat| is_child(stat, parent, name));
    Ok(children.map(|stat| stat.pid.unsigned_abs()).collect())
}

/// Whether `stat` describes a running process with this parent and name.
fn is_child(stat: &Stat, parent: u32, name: &str) -> bool {
    let name = &name[..name.len().min(MAX_NAME_BYTES)];
    let has_exited = matches!(stat.state, 'Z' | 'X');
    stat.comm == name && !has_exited && stat.ppid.unsigned_abs() == parent
}

#[cfg(test)]
mod tests {
    use procfs::FromRead;

    use super::*;

    /// The start of `/proc/PID/stat`, filled up with zeros.
    fn stat(start: &str) -> Stat {
        Stat::from_read(format!("{start}{}", " 0".repeat(47)).as_bytes()).unwrap()
    }

    #[test]
    fn memory_of_this_process_is_read_in_bytes() {
        let pid = std::process::id();
        assert!(usage(pid).unwrap().resident_bytes > 1 << 20);
        assert!(peak_resident_bytes(pid).unwrap() > 1 << 20);
    }

    #[test]
    fn running_child_is_matched_by_parent_and_name() {
        let long = "a-program-with-a-long-name";
        assert!(is_child(&stat("42 (a-program-with-) S 7 42"), 7, long));
        assert!(is_child(&stat("42 (a) b (c) R 7 42"), 7, "a) b (c"));
        for other in [
            "42 (worker) Z 7 42",
            "42 (worker) S 70 42",
            "42 (work) S 7 42",
        ] {
            assert!(!is_child(&stat(other), 7, "worker"), "{other}");
        }
    }
}
