//! Resolves local paths and checks whether jobs of members (non-admins) may read or write them.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::sync::Mutex;

use convoy_checkpoint::{OWNER_FILE, parse_fallback_root_name};
use convoy_data::PathPolicy;

use super::{Confinement, ConfinementError};
use crate::sync::locked;

/// The folders of a [`Confinement`] with symlinks resolved. Meant for a single operation.
#[derive(Debug)]
pub(crate) struct PathChecker {
    folders: Vec<PathBuf>,
    work_dir: PathBuf,
    private: Vec<PathBuf>,
    /// Cache of resolved parent folders: a dataset has millions of files in few folders.
    parents: Mutex<BTreeMap<PathBuf, Option<PathBuf>>>,
}

impl PathChecker {
    pub(super) fn new(confinement: &Confinement) -> Self {
        let resolve = |path: &PathBuf| real_path(path).unwrap_or_else(|| path.clone());
        Self {
            folders: confinement.folders.iter().map(resolve).collect(),
            work_dir: resolve(&confinement.work_dir),
            private: confinement.private.iter().map(resolve).collect(),
            parents: Mutex::default(),
        }
    }

    /// Fails unless `path`, with symlinks resolved, is in a folder that members may read.
    pub(crate) fn check_read(&self, path: &Path) -> Result<(), ConfinementError> {
        let is_listed = |real: Option<PathBuf>| real.is_some_and(|real| self.is_listed(&real));
        // The path with its parent resolved, but not its last component.
        let entry = || Some(self.resolve_parent(path.parent()?)?.join(path.file_name()?));
        let is_allowed = match path.is_symlink() {
            false => is_listed(entry().or_else(|| real_path(path))),
            // An archive is unpacked next to the path that was given, so the symlink's own location
            // must be allowed too.
            true => is_listed(real_path(path)) && (path.is_dir() || is_listed(entry())),
        };
        if !is_allowed {
            return Err(ConfinementError::Read(path.to_owned()));
        }
        Ok(())
    }

    /// Whether a job may create `subfolders` below `root`. The root must be open to members and
    /// outside every job's folder, and no subfolder may lead through a symlink.
    pub(crate) fn may_write(&self, root: &Path, subfolders: &[PathBuf]) -> bool {
        let Some(root) = real_path(root) else {
            return false;
        };
        let has_no_symlink =
            |folder: &PathBuf| real_path(&root.join(folder)) == Some(root.join(folder));
        let is_job_folder = |folder: &Path| folder.join(OWNER_FILE).exists();
        (self.is_listed(&root) || self.is_unreserved_in_work_dir(&root))
            && subfolders.iter().all(has_no_symlink)
            && !root.ancestors().any(is_job_folder)
    }

    /// Whether the resolved path is under one of `member_folders` and is not private to the agent.
    /// A path inside the work folder needs an entry strictly below the work folder: listing the
    /// work folder itself, or a parent of it, is not enough.
    fn is_listed(&self, real: &Path) -> bool {
        let grants_access = |folder: &PathBuf| {
            if !real.starts_with(folder) {
                return false;
            }
            if !real.starts_with(&self.work_dir) {
                return !self.private.iter().any(|private| real.starts_with(private));
            }
            let is_below_work_dir = folder != &self.work_dir && folder.starts_with(&self.work_dir);
            is_below_work_dir && self.is_unreserved_in_work_dir(real)
        };
        self.folders.iter().any(grants_access)
    }

    /// Whether the path is the work folder, or is inside it and belongs to neither the agent nor a
    /// job.
    fn is_unreserved_in_work_dir(&self, real: &Path) -> bool {
        let Ok(relative) = real.strip_prefix(&self.work_dir) else {
            return false;
        };
        let is_hidden = |name: &OsStr| name.as_encoded_bytes().starts_with(b".");
        // Ignore private folders that contain the whole work folder, as `log_dir` may. They would
        // rule out every path.
        let is_private =
            |private: &PathBuf| real.starts_with(private) && !self.work_dir.starts_with(private);
        !relative.iter().any(is_hidden)
            && !relative.iter().next().is_some_and(is_reserved)
            && !self.private.iter().any(is_private)
    }

    fn resolve_parent(&self, parent: &Path) -> Option<PathBuf> {
        let mut cache = locked(&self.parents);
        let entry = cache.entry(parent.to_owned());
        entry.or_insert_with(|| real_path(parent)).clone()
    }
}

impl PathPolicy for PathChecker {
    fn check(&self, path: &Path) -> Result<(), String> {
        self.check_read(path)
            .map_err(|confinement_error| confinement_error.to_string())
    }
}

/// Whether `name` ends in `-<number>`, as job ids do.
pub(crate) fn is_job_id(name: &str) -> bool {
    (name.rsplit_once('-')).is_some_and(|(_, number)| number.parse::<u64>().is_ok())
}

/// Whether the agent uses this name in its work folder, or may use it for a future job.
fn is_reserved(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    is_job_id(&name)
        || name == "networks"
        || name.starts_with("coordinators-")
        || name.starts_with("worker-check")
        || parse_fallback_root_name(&name).is_some()
}

/// Canonicalizes an absolute path that need not exist yet. Returns `None` if it passes through a
/// dangling symlink or has `..` after a missing component.
fn real_path(path: &Path) -> Option<PathBuf> {
    let mut ancestors = path.ancestors();
    let existing = ancestors.find(|ancestor| ancestor.symlink_metadata().is_ok())?;
    let mut real = existing.canonicalize().ok()?;
    if !path.is_absolute() {
        return None;
    }
    for part in path.strip_prefix(existing).ok()?.components() {
        let Component::Normal(name) = part else {
            return None;
        };
        real.push(name);
    }
    Some(real)
}
