//! Chooses where each version of a job's files goes in the folder of `convoy fetch --files`.
//!
//! Several nodes may have written a file at the same path; each such copy is a *version*. The
//! first version gets that path. If a path is taken, the file goes below `from-NODE/`, so that
//! nothing is lost.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::output_files::{Listing, Version};

/// A path that the script wrote, with all its versions.
pub(super) struct PlannedFile<'a> {
    pub(super) path: &'a Path,
    /// In the order of the listing's versions.
    pub(super) targets: Vec<Target<'a>>,
}

pub(super) struct Target<'a> {
    pub(super) version: &'a Version,
    /// Relative to the folder.
    pub(super) path: PathBuf,
}

/// Assigns a distinct path to every version of every file. No file gets the path `reserved`.
pub(super) fn plan<'a>(listing: &'a Listing, reserved: Option<&Path>) -> Vec<PlannedFile<'a>> {
    let mut taken = TakenPaths::default();
    taken.files.extend(reserved.map(Path::to_owned));
    // Assign the original paths first, since the script may itself have a folder named `from-NODE`.
    let paths = listing.files.keys();
    let keeps_path: Vec<bool> = paths.map(|path| taken.take(path)).collect();
    let mut planned = Vec::new();
    for ((path, versions), keeps_path) in listing.files.iter().zip(keeps_path) {
        let target = |(index, version): (usize, &'a Version)| Target {
            version,
            path: if index == 0 && keeps_path {
                path.clone()
            } else {
                taken.take_below_node(path, &version.origin)
            },
        };
        let targets = versions.iter().enumerate().map(target).collect();
        planned.push(PlannedFile { path, targets });
    }
    planned
}

/// The paths assigned so far. Folders are tracked too, because a path may be a file on one node and
/// a folder on another.
#[derive(Default)]
struct TakenPaths {
    files: BTreeSet<PathBuf>,
    folders: BTreeSet<PathBuf>,
}

impl TakenPaths {
    /// Claims `path` for a file, and returns whether it was free.
    fn take(&mut self, path: &Path) -> bool {
        let is_blocked = path.ancestors().any(|path| self.files.contains(path));
        if is_blocked || self.folders.contains(path) {
            return false;
        }
        self.files.insert(path.to_owned());
        let folders = path.ancestors().skip(1);
        self.folders.extend(folders.map(Path::to_owned));
        true
    }

    fn take_below_node(&mut self, path: &Path, node: &str) -> PathBuf {
        let mut candidate = Path::new(&format!("from-{node}")).join(path);
        let mut number = 1;
        while !self.take(&candidate) {
            number += 1;
            candidate = Path::new(&format!("from-{node}.{number}")).join(path);
        }
        candidate
    }
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;

    use super::*;

    #[test]
    fn every_version_gets_a_path_of_its_own() {
        let mut listing = Listing::default();
        let nodes = [
            ("n1", 1, vec!["a", "b/c", "model"]),
            ("n2", 2, vec!["a", "b", "from-n1/a"]),
        ];
        for (node, time, paths) in nodes {
            let file = |path: &str| v1::OutputFile {
                path: path.into(),
                modified_unix_s: time,
                ..Default::default()
            };
            listing.add(node, paths.into_iter().map(file).collect());
        }
        let planned = plan(&listing, Some("model".as_ref()));
        let targets = planned.iter().flat_map(|file| &file.targets);
        let paths = Vec::from_iter(targets.map(|target| target.path.to_str().unwrap()));
        let expected = "a from-n1.2/a b from-n1/b/c from-n1/a from-n1/model";
        assert_eq!(paths.join(" "), expected);
    }
}
