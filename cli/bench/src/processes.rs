//! Reads the children, CPU time and memory usage of local processes from `/proc`.

use std::fs;

use anyhow::Context;

/// `USER_HZ`, the fixed unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;
/// The kernel truncates process names to this length.
const MAX_NAME_BYTES: usize = 15;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// User and system time, summed over all cores.
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: u64,
}

pub(crate) fn usage(pid: u32) -> anyhow::Result<Usage> {
    let read = |file: &str| {
        let path = format!("/proc/{pid}/{file}");
        fs::read_to_string(&path).with_context(|| format!("can't read {path}"))
    };
    let (stat, status) = (read("stat")?, read("status")?);
    let usage = cpu_seconds(&stat).zip(resident_bytes(&status));
    let (cpu_seconds, resident_bytes) =
        usage.with_context(|| format!("/proc/{pid} does not say what it uses"))?;
    Ok(Usage {
        cpu_seconds,
        resident_bytes,
    })
}

/// The PIDs of the running children of `parent` that are called `name`.
pub(crate) fn children(parent: u32, name: &str) -> anyhow::Result<Vec<u32>> {
    let mut children = Vec::new();
    let entries = fs::read_dir("/proc").context("can't look into /proc")?;
    for entry in entries {
        let file_name = entry?.file_name();
        let Some(pid) = file_name.to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        // The process may have exited since the listing.
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        if is_child(&stat, parent, name) {
            children.push(pid);
        }
    }
    Ok(children)
}

/// User and kernel time in `/proc/PID/stat`.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, fields) = name_and_rest(stat)?;
    let mut ticks = fields.split_whitespace().skip(11);
    let mut next = || ticks.next()?.parse::<f64>().ok();
    Some((next()? + next()?) / TICKS_PER_SECOND)
}

fn resident_bytes(status: &str) -> Option<u64> {
    status_bytes(status, "VmRSS:")
}

/// `None` if the process has exited.
pub(crate) fn peak_resident_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status_bytes(&status, "VmHWM:")
}

fn status_bytes(status: &str, key: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(key))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1_024)
}

/// Whether `stat` describes a running process with this parent and name.
fn is_child(stat: &str, parent: u32, name: &str) -> bool {
    let name = &name[..name.len().min(MAX_NAME_BYTES)];
    let Some((actual_name, fields)) = name_and_rest(stat) else {
        return false;
    };
    let mut fields = fields.split_whitespace();
    let (state, ppid) = (fields.next(), fields.next());
    let has_exited = matches!(state, Some("Z" | "X") | None);
    actual_name == name && !has_exited && ppid == Some(&parent.to_string())
}

/// Splits `/proc/PID/stat` into the name and the later fields. The name may contain any character,
/// so it ends at the last `)`.
fn name_and_rest(stat: &str) -> Option<(&str, &str)> {
    let (before, fields) = stat.rsplit_once(')')?;
    let (_, name) = before.split_once('(')?;
    Some((name, fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_parsed_whatever_the_process_name() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 9 0 0 0 150 50 0 0 20 0 5 0 100 1 2";
        assert_eq!(cpu_seconds(stat), Some(2.0));
        assert_eq!(cpu_seconds("42 (a) S 1"), None);
        let status = "Name:\tx\nVmHWM:\t   9000 kB\nVmRSS:\t   1024 kB\nThreads:\t1\n";
        assert_eq!(resident_bytes(status), Some(1 << 20));
        assert_eq!(resident_bytes("Name:\tx\n"), None);
    }

    #[test]
    fn running_child_is_matched_by_parent_and_name() {
        let long = "a-program-with-a-long-name";
        assert!(is_child("42 (a-program-with-) S 7 42", 7, long));
        assert!(is_child("42 (a) b (c) R 7 42", 7, "a) b (c"));
        for other in [
            "42 (worker) Z 7 42",
            "42 (worker) S 70 42",
            "42 (work) S 7 42",
            "",
        ] {
            assert!(!is_child(other, 7, "worker"), "{other}");
        }
    }
}
