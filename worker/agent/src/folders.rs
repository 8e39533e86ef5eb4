//! The folders of jobs on this node. No other module builds a path from a job id.
//!
//! A *root* is a folder with one subfolder per job id. Since ids can repeat, a job *claims* its
//! subfolder with an owner file ([`FolderClaim`]), and gets a fallback root if the subfolder is
//! taken. *Adoption* decides whether it may take over a subfolder that has no owner file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use convoy_checkpoint::FolderClaim;
use convoy_cleanup::names::{LOGS_FOLDER, SPEC_FILE};
use convoy_common::ids::JobId;
use convoy_common::owner::{Adoption, JobOwner};
use convoy_common::spec::JobSpec;
use convoy_files::FileError;
use tokio::task::spawn_blocking;

use crate::sync::locked;

/// Where this agent stores job files. Clones share the record of claimed folders.
#[derive(Clone, Debug)]
pub(crate) struct Folders {
    /// An absolute path.
    work_dir: PathBuf,
    /// An absolute path. If unset, a job's logs are stored in its work folder.
    log_dir: Option<PathBuf>,
    /// Set by `convoy run`, which creates and writes to the job's work folder before the agent
    /// starts.
    pub(crate) is_under_convoy_run: bool,
    /// Work folders that are not at the default path, by job id. The latest claim for an id wins.
    relocated: Arc<Mutex<BTreeMap<JobId, PathBuf>>>,
}

/// The folders that a job has claimed; they need not exist yet.
#[derive(Debug)]
pub(crate) struct JobFolders {
    pub(crate) work: PathBuf,
    pub(crate) logs: PathBuf,
    /// The spec, with the claimed roots for checkpoints and TensorBoard files filled in.
    pub(crate) spec: JobSpec,
}

impl JobFolders {
    /// Where workers read [`JobFolders::spec`].
    pub(crate) fn spec_file(&self) -> PathBuf {
        self.work.join(SPEC_FILE)
    }

    /// The folders in which workers create files: for checkpoints, and for TensorBoard.
    pub(crate) fn outputs(&self, job: &JobId) -> Vec<PathBuf> {
        let roots = self.spec.logging.tensorboard.iter();
        let roots = roots.chain([&self.spec.checkpoints.folder]);
        roots.map(|root| root.join(job.as_str())).collect()
    }
}

impl Folders {
    pub(crate) fn new(work_dir: PathBuf, log_dir: Option<PathBuf>) -> Self {
        Self {
            work_dir,
            log_dir,
            is_under_convoy_run: false,
            relocated: Arc::default(),
        }
    }

    /// The `work_dir` and the `log_dir`.
    pub(crate) fn roots(&self) -> (&Path, Option<&Path>) {
        (&self.work_dir, self.log_dir.as_deref())
    }

    /// Claims all folders that the job's workers write to, on a thread that may block.
    ///
    /// # Errors
    /// If a claim fails, leaving a folder's owner unknown.
    pub(crate) async fn claim_async(
        &self,
        job: &JobId,
        owner: JobOwner,
        spec: JobSpec,
    ) -> Result<JobFolders, FileError> {
        let (folders, job) = (self.clone(), job.clone());
        let claimed = spawn_blocking(move || folders.claim(&job, owner, spec)).await;
        let panicked = |error| FileError::new("create the job's folder in", &self.work_dir, error);
        claimed.map_err(panicked)?
    }

    fn claim(
        &self,
        job: &JobId,
        owner: JobOwner,
        mut spec: JobSpec,
    ) -> Result<JobFolders, FileError> {
        // Claim the checkpoint folder first: if one folder serves all purposes, its stricter
        // adoption rule must apply.
        // `claim` returns the root to use, which replaces the one in the spec. It differs from the
        // default if another job has taken the folder.
        let checkpoints = &mut spec.checkpoints.folder;
        let default_root = std::mem::take(checkpoints);
        let mut claim = checkpoints_claim(&default_root, job, owner);
        // `convoy run` created this folder for the job, so the files already in it are the job's.
        if self.is_under_convoy_run && default_root == self.work_dir {
            claim.adoption = Adoption::Always;
        }
        *checkpoints = claim.claim()?;
        if *checkpoints != default_root {
            let (taken, own) = (
                default_root.join(job.as_str()),
                checkpoints.join(job.as_str()),
            );
            tracing::warn!(taken = %taken.display(), own = %own.display(), "the default checkpoint folder belongs to another job with the same id; using a separate folder");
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
        // TensorBoard files go next to the logs, unless the spec names a folder.
        let tensorboard_dir = &mut spec.logging.tensorboard;
        *tensorboard_dir = Some(match tensorboard_dir {
            Some(root) => self.logs_claim(root, job, owner).claim()?,
            None => logs_root,
        });
        if work_root == self.work_dir {
            locked(&self.relocated).remove(job);
        } else {
            locked(&self.relocated).insert(job.clone(), work.clone());
        }
        Ok(JobFolders { work, logs, spec })
    }

    /// The folder with a job's logs, which need not exist. Falls back to the default path if the
    /// job has claimed none, as in the folders of earlier releases.
    ///
    /// # Errors
    /// See [`Folders::claim_async`].
    pub(crate) fn logs(&self, job: &JobId, owner: JobOwner) -> Result<PathBuf, FileError> {
        let default_root = self.log_dir.as_ref().unwrap_or(&self.work_dir);
        let root = self.logs_claim(default_root, job, owner).find()?;
        let folder = root.as_ref().unwrap_or(default_root).join(job.as_str());
        Ok(match self.log_dir {
            Some(_) => folder,
            None => folder.join(LOGS_FOLDER),
        })
    }

    /// The spec file read by the most recent workers of a job with this id.
    pub(crate) fn spec_file(&self, job: &JobId) -> PathBuf {
        let relocated = locked(&self.relocated).get(job).cloned();
        let work = relocated.unwrap_or_else(|| self.work_dir.join(job.as_str()));
        work.join(SPEC_FILE)
    }

    /// The claim to a folder for specs, logs or TensorBoard files.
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
            adoption: match self.is_under_convoy_run && root == self.work_dir {
                true => Adoption::Always,
                false => owner.logs,
            },
        }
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
