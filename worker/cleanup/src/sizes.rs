//! Measures how much of a disk each job takes, to tell people which jobs to remove.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use convoy_checkpoint::owner_of;
use convoy_common::ids::JobId;
use convoy_files::folder_tree::used_bytes;

use crate::WorkFolder;
use crate::work_folder::parse_job_id;

/// The bytes of each job on the disk that holds `disk`, largest first. Searches the roots that the
/// jobs in `work_dir` have used, and skips what it can't read. This reads every folder, so it is
/// slow.
#[must_use]
pub fn job_sizes(work_dir: &Path, log_dir: Option<&Path>, disk: &Path) -> Vec<(JobId, u64)> {
    let mut roots = BTreeSet::from([work_dir.to_owned()]);
    roots.extend(log_dir.map(Path::to_owned));
    for folder in WorkFolder::list(work_dir, log_dir, |_| true).unwrap_or_default() {
        if let Ok(spec) = folder.read_spec() {
            roots.extend(spec.logging.tensorboard);
            roots.insert(spec.checkpoints.folder);
        }
    }
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let roots = roots.iter().filter_map(|root| root.canonicalize().ok());
    let roots = BTreeSet::from_iter(roots.filter(|root| device(root) == device(disk)));
    let mut sizes = BTreeMap::<JobId, u64>::new();
    for root in roots {
        for entry in fs::read_dir(&root).into_iter().flatten().flatten() {
            let Some(job) = entry.file_name().to_str().and_then(parse_job_id) else {
                continue;
            };
            // A root may be any folder, in which other names end with a number too.
            if owner_of(&entry.path()).is_ok_and(|owner| owner.is_some()) {
                let bytes = sizes.entry(job).or_default();
                *bytes = bytes.saturating_add(used_bytes(&entry.path()).unwrap_or(0));
            }
        }
    }
    let mut sizes = Vec::from_iter(sizes);
    sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    sizes
}
