//! Finds the files of this process's memory cgroups.

use std::fs;
use std::path::{Path, PathBuf};

/// A file of the memory controller in all cgroups that this process is in, by its names in cgroup
/// v1 and v2.
#[must_use]
pub fn cgroup_files(names: [&str; 2]) -> Vec<PathBuf> {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    files_in(&cgroups, Path::new("/sys/fs/cgroup"), names)
}

/// Where such a file may be, innermost cgroup first, from the lines of `/proc/PID/cgroup`
/// (cgroups(7)). Outer ones count where the controller is not enabled further in, or where a
/// container has its own cgroup mounted as the root.
fn files_in(cgroups: &str, mount: &Path, [v1, v2]: [&str; 2]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let Some((controllers, path)) = line
            .split_once(':')
            .and_then(|(_, rest)| rest.split_once(':'))
        else {
            continue;
        };
        let (root, name) = match controllers {
            "" => (mount.to_owned(), v2),
            "memory" => (mount.join("memory"), v1),
            _ => continue,
        };
        let outwards = Path::new(path.trim_start_matches('/')).ancestors();
        files.extend(outwards.map(|cgroup| root.join(cgroup).join(name)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_looked_for_in_both_versions_of_cgroups_from_the_inside_out() {
        let files = files_in(
            "5:cpu:/x\n4:memory:/job\n0::/a/b\n",
            Path::new("/c"),
            ["memory.oom_control", "memory.events"],
        );
        let expected = [
            "/c/memory/job/memory.oom_control",
            "/c/memory/memory.oom_control",
            "/c/a/b/memory.events",
            "/c/a/memory.events",
            "/c/memory.events",
        ];
        assert_eq!(files, expected.map(PathBuf::from));
    }
}
