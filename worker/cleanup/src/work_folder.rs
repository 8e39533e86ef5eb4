//! What a work folder tells about a job that no coordinator knows: one that they have forgotten, or
//! one of `convoy run`.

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
use crate::{Evidence, Keep, Plan, names};

/// A job's last checkpoint precedes the last line of its logs, up to the clocks of file servers.
const CLOCK_DIFFERENCE: Duration = Duration::from_secs(60);

/// The folder of one job below a `work_dir`.
#[derive(Clone, Debug)]
pub struct WorkFolder {
    /// By the folder's name.
    pub job: JobId,
    /// Below the `work_dir`.
    pub path: PathBuf,
    /// Whether `convoy run` made it.
    pub is_run: bool,
    /// When its newest file was written, logs included.
    pub written: SystemTime,
    has_spec: bool,
    work_dir: PathBuf,
    log_dir: Option<PathBuf>,
}

impl WorkFolder {
    /// Those of the jobs that are `wanted`, ordered by job id, which several may have.
    ///
    /// # Errors
    /// If a folder can't be read.
    pub fn list(
        work_dir: &Path,
        log_dir: Option<&Path>,
        wanted: impl Fn(&JobId) -> bool,
    ) -> Result<Vec<Self>, FileError> {
        let mut found = Vec::new();
        let mut parents = Vec::from_iter(Folder::open_root(work_dir)?);
        while let Some(parent) = parents.pop() {
            for entry in parent.entries()? {
                let is_parent =
                    parent.path == work_dir && parse_fallback_root_name(&entry.name).is_some();
                let job = job_id(&entry.name).filter(&wanted);
                if !is_parent && job.is_none() {
                    continue;
                }
                match (parent.child(&entry.name)?, job) {
                    (Child::Folder(folder), None) => parents.push(folder),
                    (Child::Folder(folder), Some(job)) => {
                        found.extend(Self::read(job, &folder, work_dir, log_dir)?);
                    }
                    (Child::Missing | Child::Other | Child::Denied, _) => {}
                }
            }
        }
        found.sort_by(|one, other| one.job.cmp(&other.job));
        Ok(found)
    }

    /// None if it is no work folder, whatever its name.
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
        let mut logs = vec![folder.child(names::LOGS_FOLDER)?];
        if let Some(root) = log_dir.map(Folder::open_root).transpose()?.flatten() {
            logs.push(root.child(job.as_str())?);
        }
        for child in logs {
            if let Child::Folder(logs) = child {
                files.extend(logs.entries()?);
            }
        }
        // Not the time of a folder, which a removal changes, unless there is no file yet.
        let newest = |of_files| {
            let entries = files.iter().filter(|file| is_file(file.kind) == of_files);
            entries.map(|file| file.modified).max()
        };
        Ok(Some(Self {
            job,
            path: folder.path.clone(),
            is_run,
            written: newest(true)
                .or(newest(false))
                .unwrap_or_else(SystemTime::now),
            has_spec,
            work_dir: work_dir.to_owned(),
            log_dir: log_dir.map(Path::to_owned),
        }))
    }

    /// Whether nothing was written to it for so long.
    #[must_use]
    pub fn is_idle_for(&self, time: Duration) -> bool {
        self.written.elapsed().unwrap_or_default() >= time
    }

    /// The plan that frees its job's files; with `models`, final ones too. `best` is the step of the
    /// best checkpoint, if that is known.
    ///
    /// # Errors
    /// If its owner or its spec can't be read.
    pub fn plan(&self, models: bool, best: Option<StepIndex>) -> Result<Plan, FileError> {
        let spec = self.has_spec.then(|| self.spec()).transpose()?;
        let keeps_best = spec.as_ref().is_some_and(|spec| {
            spec.checkpoints.keep_best.is_some() || spec.training.patience.is_some()
        });
        let keep = match (models, keeps_best, best) {
            (true, ..) => Keep::Nothing,
            (false, false, _) => Keep::FinalAnd(Vec::new()),
            (false, true, Some(best)) => Keep::FinalAnd(vec![best]),
            (false, true, None) => Keep::AllIfFinished,
        };
        let token = owner_of(&self.path)?;
        let spec = spec.as_ref();
        let curves = spec.and_then(|spec| spec.logging.tensorboard.as_deref());
        let root = |root: &Path| {
            let relocated = curves.and_then(|curves| self.relocated(root, curves));
            configured_root(relocated.as_deref().unwrap_or(root)).to_owned()
        };
        Ok(Plan {
            job: self.job.clone(),
            token,
            work_dir: self.work_dir.clone(),
            log_dir: self.log_dir.clone(),
            curves: curves.map(root),
            checkpoints: spec.map(|spec| root(&spec.checkpoints.folder)),
            keep,
            adopts_logs: token.is_none(),
            adopts_checkpoints: match token {
                // A job that has marked one folder has marked all.
                Some(_) => Evidence::Nothing,
                None => Evidence::WrittenBy(self.written + CLOCK_DIFFERENCE),
            },
        })
    }

    /// Where `root` is now, if the folder around a run was moved or copied; a copy must not lead to
    /// the original's files. By default `curves` is the `work_dir` that the run had.
    fn relocated(&self, root: &Path, curves: &Path) -> Option<PathBuf> {
        let inside = root.strip_prefix(curves.parent()?).ok()?;
        let now = self.work_dir.parent()?.join(inside);
        (self.is_run && curves.file_name() == self.work_dir.file_name()).then_some(now)
    }

    /// As the job's workers have read it, with absolute paths.
    fn spec(&self) -> Result<JobSpec, FileError> {
        let path = self.path.join(names::SPEC_FILE);
        let read = || {
            let mut json = String::new();
            let limit = MAX_SPEC_BYTES as u64 + 1;
            File::open(&path)?.take(limit).read_to_string(&mut json)?;
            JobSpec::from_json(&json)
                .map_err(|_| io::Error::other("it is damaged; delete the job's folders by hand"))
        };
        read().map_err(|error| FileError::new("read", &path, error))
    }
}

/// Ids end with the number of the job.
fn job_id(name: &str) -> Option<JobId> {
    name.rsplit_once('-')?.1.parse::<u64>().ok()?;
    JobId::try_from(name.to_owned()).ok()
}

pub(crate) fn is_run(folder: &Folder) -> Result<bool, FileError> {
    let has = |folder: &Folder, names: &[&str]| {
        let mut entries = folder.entries()?.into_iter();
        Ok(entries.any(|entry| names.contains(&entry.name.as_str())))
    };
    if let Child::Folder(logs) = folder.child(names::LOGS_FOLDER)?
        && has(&logs, &[names::AGENT_LOG])?
    {
        return Ok(true);
    }
    has(folder, &[names::FINISHED_FILE, names::COORDINATOR_FOLDER])
}
