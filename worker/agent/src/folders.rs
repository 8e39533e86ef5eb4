//! The folders of jobs on this node. No other module builds a path from a job id.
//!
//! Which folder belongs to which of several jobs with one id is decided by [`FolderClaim`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_checkpoint::FolderClaim;
use convoy_cleanup::names::{LOGS_FOLDER, SPEC_FILE};
use convoy_common::ids::JobId;
use convoy_common::owner::{Adoption, JobOwner};
use convoy_common::spec::JobSpec;
use convoy_files::FileError;
use tokio::task::spawn_blocking;

/// Where this agent keeps the files of jobs. Clones share what was claimed.
#[derive(Clone, Debug)]
pub(crate) struct Folders {
    /// Absolute.
    work_dir: PathBuf,
    /// Absolute; without it the logs of a job are below its work folder.
    log_dir: Option<PathBuf>,
    /// `convoy run` makes its job's work folder, and writes into it, before the agent starts.
    pub(crate) is_prepared: bool,
    /// Work folders that are not the usual ones, by the id of the job that claimed last.
    moved: Arc<Mutex<BTreeMap<JobId, PathBuf>>>,
}

/// The folders that a job has claimed; they need not exist yet.
#[derive(Debug)]
pub(crate) struct JobFolders {
    pub(crate) work: PathBuf,
    pub(crate) logs: PathBuf,
    /// With the job's own roots for checkpoints and curves.
    pub(crate) spec: JobSpec,
}

impl JobFolders {
    /// Where workers read [`JobFolders::spec`].
    pub(crate) fn spec_file(&self) -> PathBuf {
        self.work.join(SPEC_FILE)
    }
}

impl Folders {
    pub(crate) fn new(work_dir: PathBuf, log_dir: Option<PathBuf>) -> Self {
        Self {
            work_dir,
            log_dir,
            is_prepared: false,
            moved: Arc::default(),
        }
    }

    /// The `work_dir` and the `log_dir`.
    pub(crate) fn roots(&self) -> (&Path, Option<&Path>) {
        (&self.work_dir, self.log_dir.as_deref())
    }

    /// Claims all folders that the job's workers write to, on a thread that may block.
    ///
    /// # Errors
    /// If one of them fails, so that a folder's owner is unknown.
    pub(crate) async fn claim_aside(
        &self,
        job: &JobId,
        owner: JobOwner,
        spec: JobSpec,
    ) -> Result<JobFolders, FileError> {
        let (folders, job) = (self.clone(), job.clone());
        let claimed = spawn_blocking(move || folders.claim(&job, owner, spec)).await;
        let panicked = |error| FileError::new("claim a folder in", &self.work_dir, error);
        claimed.map_err(panicked)?
    }

    fn claim(
        &self,
        job: &JobId,
        owner: JobOwner,
        mut spec: JobSpec,
    ) -> Result<JobFolders, FileError> {
        // First, as it adopts by the stricter rule where one folder serves for everything.
        let checkpoints = &mut spec.checkpoints.folder;
        let usual = std::mem::take(checkpoints);
        let mut claim = checkpoints_claim(&usual, job, owner);
        if self.is_prepared && usual == self.work_dir {
            claim.adoption = Adoption::Always;
        }
        *checkpoints = claim.claim()?;
        if *checkpoints != usual {
            let (taken, own) = (usual.join(job.as_str()), checkpoints.join(job.as_str()));
            tracing::warn!(taken = %taken.display(), own = %own.display(), "another job has this id; checkpoints go to a separate folder");
        }
        let work_root = self.logs_claim(&self.work_dir, job, owner).claim()?;
        let work = work_root.join(job.as_str());
        let (logs_root, logs) = match &self.log_dir {
            Some(log_dir) => {
                let root = self.logs_claim(log_dir, job, owner).claim()?;
                (root.clone(), root.join(job.as_str()))
            }
            None => (work_root.clone(), work.join(LOGS_FOLDER)),
        };
        let curves = &mut spec.logging.tensorboard;
        *curves = Some(match curves {
            Some(root) => self.logs_claim(root, job, owner).claim()?,
            None => logs_root,
        });
        match work_root == self.work_dir {
            true => self.moved().remove(job),
            false => self.moved().insert(job.clone(), work.clone()),
        };
        Ok(JobFolders { work, logs, spec })
    }

    /// The folder to read a job's logs from, which need not exist. It is the usual one for a job
    /// that has claimed none: an agent of an older build may have run it.
    ///
    /// # Errors
    /// As [`Folders::claim_aside`].
    pub(crate) fn logs(&self, job: &JobId, owner: Option<JobOwner>) -> Result<PathBuf, FileError> {
        let usual = self.log_dir.as_ref().unwrap_or(&self.work_dir);
        let found = owner.map(|owner| self.logs_claim(usual, job, owner).find());
        let root = found.transpose()?.flatten();
        let folder = root.as_ref().unwrap_or(usual).join(job.as_str());
        Ok(match self.log_dir {
            Some(_) => folder,
            None => folder.join(LOGS_FOLDER),
        })
    }

    /// The spec that the newest workers of a job with this id have read.
    pub(crate) fn spec_file(&self, job: &JobId) -> PathBuf {
        let moved = self.moved().get(job).cloned();
        let work = moved.unwrap_or_else(|| self.work_dir.join(job.as_str()));
        work.join(SPEC_FILE)
    }

    /// The claim to a folder for specs, logs or curves.
    pub(crate) fn logs_claim<'a>(
        &self,
        root: &'a Path,
        job: &'a JobId,
        owner: JobOwner,
    ) -> FolderClaim<'a> {
        FolderClaim {
            root,
            job,
            token: owner.token,
            adoption: match self.is_prepared && root == self.work_dir {
                true => Adoption::Always,
                false => owner.logs,
            },
        }
    }

    fn moved(&self) -> MutexGuard<'_, BTreeMap<JobId, PathBuf>> {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The claim to a folder for checkpoints below `root`, the spec's `checkpoints.folder`.
pub(crate) fn checkpoints_claim<'a>(
    root: &'a Path,
    job: &'a JobId,
    owner: JobOwner,
) -> FolderClaim<'a> {
    FolderClaim {
        root,
        job,
        token: owner.token,
        adoption: owner.checkpoints,
    }
}
