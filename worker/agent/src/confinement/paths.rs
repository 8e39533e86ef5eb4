//! Where a path leads, and whether members may use that.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use convoy_checkpoint::{OWNER_FILE, parse_fallback_root_name};
use convoy_data::PathPolicy;

use super::{Confinement, Denied};

/// The folders of a [`Confinement`] without their links, for one piece of work.
#[derive(Debug)]
pub(crate) struct Paths {
    folders: Vec<PathBuf>,
    work_dir: PathBuf,
    private: Vec<PathBuf>,
    /// Where the folders of files lead: a data set has millions of files in few folders.
    parents: Mutex<BTreeMap<PathBuf, Option<PathBuf>>>,
}

impl Paths {
    pub(super) fn new(confinement: &Confinement) -> Self {
        let real = |path: &PathBuf| real(path).unwrap_or_else(|| path.clone());
        Self {
            folders: confinement.folders.iter().map(real).collect(),
            work_dir: real(&confinement.work_dir),
            private: confinement.private.iter().map(real).collect(),
            parents: Mutex::default(),
        }
    }

    pub(crate) fn check_read(&self, path: &Path) -> Result<(), Denied> {
        let is_listed = |real: Option<PathBuf>| real.is_some_and(|real| self.is_listed(&real));
        let entry = || Some(self.real_parent(path.parent()?)?.join(path.file_name()?));
        let is_allowed = match path.is_symlink() {
            false => is_listed(entry().or_else(|| real(path))),
            // Readers unpack a file beside its name, so that of a link counts too.
            true => is_listed(real(path)) && (path.is_dir() || is_listed(entry())),
        };
        match is_allowed {
            true => Ok(()),
            false => Err(Denied::Read(path.to_owned())),
        }
    }

    /// Whether a job may make its `own` folders, which are relative, below `root`.
    pub(crate) fn may_write(&self, root: &Path, own: &[PathBuf]) -> bool {
        let Some(root) = real(root) else {
            return false;
        };
        let is_no_link = |own: &PathBuf| real(&root.join(own)) == Some(root.join(own));
        let is_in_a_job = |folder: &Path| folder.join(OWNER_FILE).exists();
        (self.is_listed(&root) || self.is_free_in_work_dir(&root))
            && own.iter().all(is_no_link)
            && !root.ancestors().any(is_in_a_job)
    }

    /// A listed folder opens the work folder, or another of the agent's, only from within.
    fn is_listed(&self, real: &Path) -> bool {
        let opens = |folder: &PathBuf| {
            let is_within = folder != &self.work_dir && folder.starts_with(&self.work_dir);
            real.starts_with(folder)
                && match real.starts_with(&self.work_dir) {
                    true => is_within && self.is_free_in_work_dir(real),
                    false => !self.private.iter().any(|own| real.starts_with(own)),
                }
        };
        self.folders.iter().any(opens)
    }

    /// Whether it is the work folder, or lies in it and is none of the agent's or its jobs' files.
    fn is_free_in_work_dir(&self, real: &Path) -> bool {
        let Ok(within) = real.strip_prefix(&self.work_dir) else {
            return false;
        };
        let is_hidden = |name: &OsStr| name.as_encoded_bytes().starts_with(b".");
        // `log_dir` may be the work folder itself, or hold it.
        let is_private = |own: &PathBuf| real.starts_with(own) && !self.work_dir.starts_with(own);
        !within.iter().any(is_hidden)
            && !within.iter().next().is_some_and(is_reserved)
            && !self.private.iter().any(is_private)
    }

    fn real_parent(&self, parent: &Path) -> Option<PathBuf> {
        let mut known = self.parents.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = known.entry(parent.to_owned());
        entry.or_insert_with(|| real(parent)).clone()
    }
}

impl PathPolicy for Paths {
    fn check(&self, path: &Path) -> Result<(), String> {
        self.check_read(path).map_err(|denied| denied.to_string())
    }
}

/// Whether it ends as the ids of jobs do.
pub(crate) fn is_job_id(name: &str) -> bool {
    (name.rsplit_once('-')).is_some_and(|(_, number)| number.parse::<u64>().is_ok())
}

/// Whether the agent gives this name to something in its work folder, now or for a later job.
fn is_reserved(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    is_job_id(&name)
        || name == "networks"
        || name.starts_with("coordinators-")
        || name.starts_with("worker-check")
        || parse_fallback_root_name(&name).is_some()
}

/// Where an absolute path leads, or would once it is made. None if that can't be told: behind a
/// link to nothing, or with `..` behind a name that does not exist.
fn real(path: &Path) -> Option<PathBuf> {
    let mut ancestors = path.ancestors();
    let existing = ancestors.find(|above| above.symlink_metadata().is_ok())?;
    let mut real = existing
        .canonicalize()
        .ok()
        .filter(|_| path.is_absolute())?;
    for part in path.strip_prefix(existing).ok()?.components() {
        let Component::Normal(name) = part else {
            return None;
        };
        real.push(name);
    }
    Some(real)
}
