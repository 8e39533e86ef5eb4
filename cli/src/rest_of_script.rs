//! What the commands share about the *rest of the script*: the code after a Trainer's `fit()` or
//! `train()`, which `convoy finish` runs on this machine once the job has finished.

use std::fs;
use std::path::{Path, PathBuf, absolute};

use anyhow::Context;
use convoy_checkpoint::{Digest, FolderClaim, configured_root, owner_of};
use convoy_cli::arguments::DEFAULT_WORK_DIR;
use convoy_cli::formatting::printable;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::owner::Adoption;
use convoy_common::spec::JobSpec;
use convoy_launch::run::has_rest_of_script;
use convoy_proto::v1;
use convoy_setup::commands::shell_quote;

use crate::job_locator::LocatedJob;

/// The folder in [`KeptFiles`] that holds Convoy's own files, which are no outputs of the script.
pub(crate) const RECORD_FOLDER: &str = ".convoy-finish";
/// Within the default work folder: the [`KeptFiles`] of jobs that trained on a cluster.
const CLUSTER_JOBS_FOLDER: &str = ".finished";

/// The folder in which `convoy finish` keeps a copy of what the script wrote. For a local run, it
/// is the folder of the job's output files.
pub(crate) struct KeptFiles {
    /// An absolute path, which need not exist.
    pub(crate) folder: PathBuf,
}

impl KeptFiles {
    /// Returns `None` unless the job has finished, and its script has a rest.
    pub(crate) async fn find(job: &LocatedJob, spec: &JobSpec) -> anyhow::Result<Option<Self>> {
        if !has_rest_of_script(spec) || job.view.state() != v1::JobState::Finished {
            return Ok(None);
        }
        let Some(last) = job.view.checkpoints.last() else {
            return Ok(None);
        };
        let folder = match (&job.work_dir, job.local_spec().await?) {
            (Some(work_dir), Some(spec)) => local_output_folder(job, work_dir, &spec, last)?,
            (None, _) | (_, None) => {
                // Jobs of different clusters can have the same id.
                let weights = Digest::try_from(last.weights_sha256.as_slice())?.to_string();
                let name = format!("{}-{weights:.12}", job.id);
                Path::new(DEFAULT_WORK_DIR)
                    .join(CLUSTER_JOBS_FOLDER)
                    .join(name)
            }
        };
        let folder = absolute(folder).context("cannot find the working directory")?;
        Ok(Some(Self { folder }))
    }

    /// The weights with which the Trainer returned. The file exists only if its ending hooks
    /// changed those of the checkpoint.
    pub(crate) fn returned_weights(&self) -> PathBuf {
        self.folder.join(RECORD_FOLDER).join("model.safetensors")
    }

    /// The contents of files that the script has emptied or deleted before its training call, until
    /// it has put them back.
    pub(crate) fn backup_folder(&self) -> PathBuf {
        self.folder.join(RECORD_FOLDER).join("backups")
    }

    /// An empty file that exists if the script has run to its end when it was last started.
    pub(crate) fn success_marker(&self) -> PathBuf {
        self.folder.join(RECORD_FOLDER).join("succeeded")
    }

    pub(crate) fn has_succeeded(&self) -> bool {
        self.success_marker().exists()
    }
}

fn local_output_folder(
    job: &LocatedJob,
    work_dir: &Path,
    spec: &JobSpec,
    last: &v1::Manifest,
) -> anyhow::Result<PathBuf> {
    // Look at the project's current location first, since it may have been moved or copied.
    if let Some(token) = owner_of(&work_dir.join(job.id.as_str()))? {
        let claim = FolderClaim {
            root: configured_root(&spec.checkpoints.folder),
            job: &job.id,
            token,
            adoption: Adoption::Never,
        };
        if let Some(root) = claim.find()? {
            return Ok(root.join(job.id.as_str()));
        }
    }
    let original = Path::new(&last.folder).parent();
    Ok(original
        .context("the last checkpoint has no folder")?
        .to_owned())
}

/// The command that runs the rest of the script of `job`. `work_dir` is that of a local run.
fn command(job: &str, work_dir: Option<&Path>) -> String {
    let mut command = format!("convoy finish {job}");
    if let Some(work_dir) = work_dir.filter(|folder| *folder != Path::new(DEFAULT_WORK_DIR)) {
        command += &format!(" --work-dir {}", shell_quote(&work_dir.to_string_lossy()));
    }
    printable(&command)
}

/// Says that the rest of the script is still to be run.
pub(crate) fn pending_note(job: &str, work_dir: Option<&Path>) -> Diagnostic {
    let headline =
        format!("the rest of the script of job {job}, after training, has not completed here");
    Diagnostic::note(printable(&headline)).hint(pending_hint(job, work_dir))
}

pub(crate) fn pending_hint(job: &str, work_dir: Option<&Path>) -> String {
    format!(
        "once the job has finished, `{}` runs it on this machine, and writes the Trainer's files",
        command(job, work_dir)
    )
}

/// The [`KeptFiles`] below the working directory of all cluster jobs with this id.
pub(crate) fn cluster_job_folders(job: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(Path::new(DEFAULT_WORK_DIR).join(CLUSTER_JOBS_FOLDER));
    let is_of_job = |entry: &fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.rsplit_once('-').is_some_and(|(id, _)| id == job)
    };
    let entries = entries.into_iter().flatten().flatten();
    Vec::from_iter(entries.filter(is_of_job).map(|entry| entry.path()))
}
