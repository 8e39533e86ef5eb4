//! Builds a cleanup plan from a job's work folder, which holds its spec and logs. This is used for
//! jobs that no coordinator knows: those dropped from the cluster state, and those of `convoy run`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use convoy_checkpoint::{configured_root, owner_of, parse_fallback_root_name};
use convoy_common::ids::{JobId, StepIndex};
use convoy_common::limits::MAX_SPEC_BYTES;
use convoy_common::spec::JobSpec;
use convoy_files::FileError;
use rustix::fs::FileType;

use crate::folder::{Child, Folder};
use crate::{CleanupPlan, KeepCheckpoints, OwnershipEvidence, names};

/// Tolerance when comparing a checkpoint's time with the job's last activity. A job writes its last
/// checkpoint before its last log line, but the two may be on file servers with different clocks.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// The folder of one job below a `work_dir`.
#[derive(Clone, Debug)]
pub struct WorkFolder {
    /// Parsed from the folder's name.
    pub job: JobId,
    pub path: PathBuf,
    /// Whether `convoy run` created the folder.
    pub is_run: bool,
    /// When its newest file was written, logs included.
    pub last_modified: SystemTime,
    has_spec: bool,
    work_dir: PathBuf,
    log_dir: Option<PathBuf>,
}

impl WorkFolder {
    /// Lists the work folders of the jobs that pass `filter`, sorted by job id. Ids may repeat.
    ///
    /// # Errors
    /// If a folder can't be read.
    pub fn list(
        work_dir: &Path,
        log_dir: Option<&Path>,
        filter: impl Fn(&JobId) -> bool,
    ) -> Result<Vec<Self>, FileError> {
        let mut folders = Vec::new();
        // The folders still to search: `work_dir`, and then the fallback roots found in it.
        let mut parents = Vec::from_iter(Folder::open_root(work_dir)?);
        while let Some(parent) = parents.pop() {
            for entry in parent.entries()? {
                // A fallback root holds the folders of jobs whose default folder was taken.
                let is_fallback_root =
                    parent.path == work_dir && parse_fallback_root_name(&entry.name).is_some();
                let job = parse_job_id(&entry.name).filter(&filter);
                if !is_fallback_root && job.is_none() {
                    continue;
                }
                // An entry that is not named after a job is a fallback root here.
                match (parent.open_child(&entry.name)?, job) {
                    (Child::Folder(folder), None) => parents.push(folder),
                    (Child::Folder(folder), Some(job)) => {
                        folders.extend(Self::read(job, &folder, work_dir, log_dir)?);
                    }
                    (Child::Missing | Child::NotAFolder | Child::Denied, _) => {}
                }
            }
        }
        folders.sort_by(|a, b| a.job.cmp(&b.job));
        Ok(folders)
    }

    /// Returns `None` if the contents are not those of a work folder.
    fn read(
        job: JobId,
        folder: &Folder,
        work_dir: &Path,
        log_dir: Option<&Path>,
    ) -> Result<Option<Self>, FileError> {
        let mut files = folder.entries()?;
        let is_file = |kind| kind == FileType::RegularFile;
        let has_spec = files
            .iter()
            .any(|file| file.name == names::SPEC_FILE && is_file(file.kind));
        let is_run = is_run(folder)?;
        if !has_spec && !is_run {
            return Ok(None);
        }
        let mut logs = vec![folder.open_child(names::LOGS_FOLDER)?];
        if let Some(root) = log_dir.map(Folder::open_root).transpose()?.flatten() {
            logs.push(root.open_child(job.as_str())?);
        }
        for child in logs {
            if let Child::Folder(logs) = child {
                files.extend(logs.entries()?);
            }
        }
        // Prefer the mtimes of regular files, since deleting a file also changes its folder's
        // mtime.
        let regular_files = files.iter().filter(|file| is_file(file.kind));
        let newest_file = regular_files.map(|file| file.modified).max();
        let newest_entry = files.iter().map(|entry| entry.modified).max();
        Ok(Some(Self {
            job,
            path: folder.path.clone(),
            is_run,
            last_modified: newest_file.or(newest_entry).unwrap_or_else(SystemTime::now),
            has_spec,
            work_dir: work_dir.to_owned(),
            log_dir: log_dir.map(Path::to_owned),
        }))
    }

    /// Whether nothing has been written for at least `duration`.
    #[must_use]
    pub fn is_idle_for(&self, duration: Duration) -> bool {
        self.last_modified.elapsed().unwrap_or_default() >= duration
    }

    /// Builds the job's cleanup plan. With `delete_models`, final checkpoints are deleted too.
    /// `best` is the step of the best checkpoint, if known.
    ///
    /// # Errors
    /// If its owner or its spec can't be read.
    pub fn plan(
        &self,
        delete_models: bool,
        best: Option<StepIndex>,
    ) -> Result<CleanupPlan, FileError> {
        let spec = self.has_spec.then(|| self.read_spec()).transpose()?;
        let keeps_best = spec.as_ref().is_some_and(JobSpec::keeps_best_checkpoint);
        let keep = match (delete_models, keeps_best, best) {
            (true, ..) => KeepCheckpoints::Nothing,
            (false, false, _) => KeepCheckpoints::FinalAnd(Vec::new()),
            (false, true, Some(best)) => KeepCheckpoints::FinalAnd(vec![best]),
            (false, true, None) => KeepCheckpoints::AllIfFinished,
        };
        let token = owner_of(&self.path)?;
        let spec = spec.as_ref();
        let tensorboard_dir = spec.and_then(|spec| spec.logging.tensorboard.as_deref());
        // Maps a root from the spec to where it is now, without any fallback root at its end.
        let current_root = |root: &Path| {
            let relocated =
                tensorboard_dir.and_then(|tensorboard_dir| self.relocated(root, tensorboard_dir));
            configured_root(relocated.as_deref().unwrap_or(root)).to_owned()
        };
        Ok(CleanupPlan {
            job: self.job.clone(),
            token,
            work_dir: self.work_dir.clone(),
            log_dir: self.log_dir.clone(),
            tensorboard_dir: tensorboard_dir.map(current_root),
            checkpoints: spec.map(|spec| current_root(&spec.checkpoints.folder)),
            keep,
            deletes_outputs: false,
            owns_unmarked_logs: token.is_none(),
            unmarked_checkpoints: match token {
                // A job that wrote an owner file in one folder wrote one in all its folders.
                Some(_) => OwnershipEvidence::Nothing,
                None => OwnershipEvidence::WrittenBefore(self.last_modified + MAX_CLOCK_SKEW),
            },
        })
    }

    /// Translates `root` to its current location, in case the project folder of a `convoy run` was
    /// moved or copied. The spec still has the original paths, so cleaning a copy would otherwise
    /// delete the original's files.
    ///
    /// For example, if `work_dir` was `/old/runs` and is now `/new/runs`, `/old/models` becomes
    /// `/new/models`.
    fn relocated(&self, root: &Path, tensorboard_dir: &Path) -> Option<PathBuf> {
        if !self.is_run {
            return None;
        }
        self.relocated_by_default_folder(root, tensorboard_dir)
            .or_else(|| self.relocated_by_original(root))
    }

    /// Infers the move from `tensorboard_dir`, which is the original `work_dir` unless the user set
    /// it explicitly.
    fn relocated_by_default_folder(&self, root: &Path, tensorboard_dir: &Path) -> Option<PathBuf> {
        if tensorboard_dir.file_name() != self.work_dir.file_name() {
            return None;
        }
        let relative = root.strip_prefix(tensorboard_dir.parent()?).ok()?;
        Some(self.work_dir.parent()?.join(relative))
    }

    /// Infers the move by finding the original project: an ancestor of `root` that has this job's
    /// work folder, with the same owner token, at the same relative path as the current project.
    fn relocated_by_original(&self, root: &Path) -> Option<PathBuf> {
        let token = owner_of(&self.path).ok()??;
        // Any ancestor of `work_dir` may be the current project, and any ancestor of `root` the
        // original one, so try all pairs.
        let projects = Vec::from_iter(self.work_dir.ancestors().skip(1));
        for original in root.ancestors() {
            // Try the longest relative path first, since a shorter one may lead to yet another
            // copy.
            for project in projects.iter().rev() {
                let work_folder = original.join(self.path.strip_prefix(project).ok()?);
                if owner_of(&work_folder).is_ok_and(|owner| owner == Some(token)) {
                    return Some(project.join(root.strip_prefix(original).ok()?));
                }
            }
        }
        None
    }

    /// Reads the spec that the job's workers used, which has absolute paths.
    pub fn read_spec(&self) -> Result<JobSpec, FileError> {
        let path = self.path.join(names::SPEC_FILE);
        let read = || {
            let mut json = String::new();
            let limit = MAX_SPEC_BYTES as u64 + 1;
            File::open(&path)?.take(limit).read_to_string(&mut json)?;
            JobSpec::from_json(&json).map_err(|_| {
                io::Error::other("the file is damaged; delete the job's folders by hand")
            })
        };
        read().map_err(|error| FileError::new("read", &path, error))
    }
}

/// Job ids end with a hyphen and the job's number.
pub(crate) fn parse_job_id(name: &str) -> Option<JobId> {
    name.rsplit_once('-')?.1.parse::<u64>().ok()?;
    JobId::try_from(name.to_owned()).ok()
}

/// Whether `convoy run` created this work folder.
pub(crate) fn is_run(folder: &Folder) -> Result<bool, FileError> {
    let contains_any = |folder: &Folder, names: &[&str]| {
        let mut entries = folder.entries()?.into_iter();
        Ok(entries.any(|entry| names.contains(&entry.name.as_str())))
    };
    if let Child::Folder(logs) = folder.open_child(names::LOGS_FOLDER)?
        && contains_any(&logs, &[names::AGENT_LOG])?
    {
        return Ok(true);
    }
    contains_any(folder, &[names::FINISHED_FILE, names::COORDINATOR_FOLDER])
}
