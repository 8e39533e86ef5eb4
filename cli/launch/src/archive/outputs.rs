//! Reads the output files of ended runs directly from their folders, since their agents are gone.

use std::io;
use std::path::PathBuf;

use convoy_checkpoint::{configured_root, owner_of};
use convoy_cleanup::{OutputFolder, WorkFolder};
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
        let folder = folder.map_err(|error| io::Error::other(format!("{error:#}")))?;
        OutputFolder::respond(folder.as_ref(), part)
    }
}

impl RunOutputs {
    /// The run's folder moves with its project, or else is still where it was written.
    fn find(&self, job: &JobId, spec_json: &str) -> anyhow::Result<Option<OutputFolder>> {
        let Some(token) = owner_of(&self.work_dir.join(job.as_str()))? else {
            return Ok(None);
        };
        if let Ok(spec_folder) = super::spec_folder(&self.work_dir, job) {
            let mut spec = JobSpec::from_json(spec_json)?;
            spec.resolve_paths(&spec_folder);
            if let Some(folder) = self.find_by_spec(&spec, job, token)? {
                return Ok(Some(folder));
            }
        }
        let work_folders = WorkFolder::list(&self.work_dir, None, |id| id == job)?;
        // A run whose workers never started has no such spec, and no files either.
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
