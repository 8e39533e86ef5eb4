//! Finds and reads the output files of ended runs in their folders, since their agents are gone.

use std::io;
use std::path::{Path, PathBuf};

use convoy_checkpoint::{configured_root, owner_of};
use convoy_cleanup::{CleanupPlan, OutputFolder, WorkFolder};
use convoy_cli::failure::error_text;
use convoy_common::ids::JobId;
use convoy_common::owner::OwnerToken;
use convoy_common::spec::JobSpec;
use convoy_coordinator::LocalOutputs;
use convoy_proto::v1;

/// The output files of the runs in one `--work-dir`.
#[derive(Debug)]
pub(super) struct RunOutputs {
    pub(super) work_dir: PathBuf,
}

impl LocalOutputs for RunOutputs {
    fn read(
        &self,
        job: &JobId,
        spec_json: &str,
        part: &v1::OutputsPart,
    ) -> io::Result<v1::OutputsReply> {
        let folder = self.find(job, spec_json);
        let folder = folder.map_err(|error| io::Error::other(error_text(&error)))?;
        OutputFolder::respond(folder.as_ref(), part)
    }
}

/// Points the cleanup `plan` at the checkpoints in the project that contains its work folder. If
/// the project was copied, the work folder still records the paths of the original, whose files
/// must not be deleted.
pub fn follow_project(plan: &mut CleanupPlan) -> anyhow::Result<()> {
    let (work_dir, job) = (&plan.work_dir, &plan.job);
    let (Some(token), Ok(backup)) = (plan.token, super::read(work_dir, job)) else {
        return Ok(());
    };
    let Some(archived) = backup.cluster.job(job) else {
        return Ok(());
    };
    let Some(spec) = spec_in_project(work_dir, job, archived.spec.json())? else {
        return Ok(());
    };
    let root = configured_root(&spec.checkpoints.folder);
    if OutputFolder::find(root, job, token, &[])?.is_some() {
        plan.checkpoints = Some(root.to_owned());
        if let Some(folder) = &spec.logging.tensorboard {
            plan.tensorboard_dir = Some(configured_root(folder).to_owned());
        }
    }
    Ok(())
}

/// The submitted spec, with its relative paths resolved against the project's current location.
fn spec_in_project(work_dir: &Path, job: &JobId, json: &str) -> anyhow::Result<Option<JobSpec>> {
    let Ok(spec_folder) = super::spec_folder(work_dir, job) else {
        return Ok(None);
    };
    let mut spec = JobSpec::from_json(json)?;
    spec.resolve_paths(&spec_folder);
    Ok(Some(spec))
}

impl RunOutputs {
    /// Finds the run's output folder. Looks first in the project's current location, in case the
    /// project was moved, and then where the files were originally written.
    fn find(&self, job: &JobId, spec_json: &str) -> anyhow::Result<Option<OutputFolder>> {
        let Some(token) = owner_of(&self.work_dir.join(job.as_str()))? else {
            return Ok(None);
        };
        if let Some(spec) = spec_in_project(&self.work_dir, job, spec_json)?
            && let Some(folder) = self.find_by_spec(&spec, job, token)?
        {
            return Ok(Some(folder));
        }
        let work_folders = WorkFolder::list(&self.work_dir, None, |id| id == job)?;
        // A run whose workers never started has no spec in its work folder, and no output files
        // either.
        let original = work_folders.first().map(WorkFolder::read_spec);
        match original {
            Some(Ok(spec)) => Ok(self.find_by_spec(&spec, job, token)?),
            Some(Err(_)) | None => Ok(None),
        }
    }

    fn find_by_spec(
        &self,
        spec: &JobSpec,
        job: &JobId,
        token: OwnerToken,
    ) -> io::Result<Option<OutputFolder>> {
        let root = configured_root(&spec.checkpoints.folder);
        OutputFolder::find(root, job, token, &[&self.work_dir])
    }
}
