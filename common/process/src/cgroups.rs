//! Finds the files of this process's cgroups.

use std::fs;
use std::path::{Path, PathBuf};

/// The possible paths of a controller's file in all of this process's cgroups. `names` are the
/// file's names in cgroup v1 and v2.
#[must_use]
pub fn cgroup_files(controller: &str, names: [&str; 2]) -> Vec<PathBuf> {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    candidate_files(&cgroups, Path::new("/sys/fs/cgroup"), controller, names)
}

/// Derives the paths from `/proc/PID/cgroup` (cgroups(7)), innermost cgroup first. Ancestors matter
/// if the controller is not enabled further down, or if a container mounts its own cgroup as the
/// root.
fn candidate_files(
    cgroups: &str,
    mount: &Path,
    controller: &str,
    [v1, v2]: [&str; 2],
) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        // A line is `ID:CONTROLLERS:PATH`. In cgroup v2 the list of controllers is empty.
        let Some((controllers, path)) = line
            .split_once(':')
            .and_then(|(_, rest)| rest.split_once(':'))
        else {
            continue;
        };
        let (root, name) = match controllers {
            "" => (mount.to_owned(), v2),
            _ if controllers.split(',').any(|listed| listed == controller) => {
                (mount.join(controller), v1)
            }
            _ => continue,
        };
        let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
        files.extend(ancestors.map(|cgroup| root.join(cgroup).join(name)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_cover_cgroup_v1_and_v2_innermost_first() {
        let files = candidate_files(
            "5:cpu:/x\n4:memory:/job\n0::/a/b\n",
            Path::new("/c"),
            "memory",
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
