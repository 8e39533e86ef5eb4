//! Deletes a job's checkpoints, except for those that the plan keeps. A checkpoint is a folder with
//! a manifest and tensor files (*slices*). A job's folder is *unmarked* if it has no owner file.

use std::time::SystemTime;

use convoy_checkpoint::{MANIFEST_FILE, Manifest, read_manifest};
use convoy_common::ids::StepIndex;
use convoy_files::FileError;
use convoy_proto::v1::FileKind;
use rustix::fs::FileType;

use super::{Cleaner, JobFolder, file_group, push_message};
use crate::folder::{Entry, Folder};
use crate::{KeepCheckpoints, OwnershipEvidence, names};

/// The folder of one checkpoint.
struct StepFolder {
    name: String,
    step: StepIndex,
    manifest: ManifestFile,
}

enum ManifestFile {
    /// The checkpoint was never committed, or is partly deleted.
    Missing,
    Unreadable,
    Valid {
        manifest: Manifest,
        modified: SystemTime,
    },
}

impl ManifestFile {
    fn read(folder: &Folder) -> Result<Self, FileError> {
        let mut entries = folder.entries()?.into_iter();
        let Some(Entry { kind, modified, .. }) = entries.find(|entry| entry.name == MANIFEST_FILE)
        else {
            return Ok(Self::Missing);
        };
        if kind == FileType::RegularFile
            && let Ok(manifest) = read_manifest(&folder.path)
        {
            return Ok(Self::Valid { manifest, modified });
        }
        Ok(Self::Unreadable)
    }
}

impl StepFolder {
    fn is_final(&self) -> bool {
        matches!(&self.manifest, ManifestFile::Valid { manifest, .. } if manifest.is_final)
    }
}

impl Cleaner<'_> {
    pub(super) fn clean_checkpoints(&mut self, job: &JobFolder) -> Result<(), FileError> {
        if job.has_owner {
            self.output_folder = job.folder.path.canonicalize().ok();
        }
        // Delete the script's output files first, since some may be inside checkpoint folders,
        // which must be empty to be removed.
        if job.has_owner
            && let Err(error) = self.clean_outputs(&job.folder)
        {
            push_message(&mut self.report.errors, error.to_string());
        }
        let mut steps = self.list_steps(&job.folder)?;
        let total = steps.len();
        steps.retain(|step| job.has_owner || self.owns_unmarked(&job.folder, step));
        if steps.len() < total {
            self.note_skipped(
                &job.folder,
                "the folder has no owner file to identify its job, so its checkpoints may belong \
                 to another job",
            );
        }
        let is_finished = steps.iter().any(StepFolder::is_final);
        for step in &steps {
            self.clean_step(&job.folder, step, self.keeps(step, is_finished))?;
        }
        if job.has_owner {
            self.delete(&job.folder, names::is_probe, FileKind::Checkpoints)?;
            self.clean_losses(&job.folder)?;
        }
        Ok(())
    }

    /// Deletes the files of per-sample losses, unless a model of the job is kept on this or another
    /// node. In that case `convoy samples` still needs them.
    fn clean_losses(&mut self, job: &Folder) -> Result<(), FileError> {
        let has_model =
            matches!(&self.plan.keep, KeepCheckpoints::FinalAnd(steps) if !steps.is_empty());
        let is_kept = self.keeps_model || has_model;
        // Kept loss files, like a kept model, can later be found only through the spec in the job's
        // work folder. Setting `keeps_model` keeps that too.
        let mut entries = job.entries()?.into_iter();
        self.keeps_model |= is_kept && entries.any(|entry| names::is_loss_file(&entry.name));
        let group = file_group(FileKind::Records, job, is_kept);
        self.delete_or_count(job, names::is_loss_file, group)
    }

    /// Deletes one checkpoint or, if `is_kept`, only reports its size.
    fn clean_step(
        &mut self,
        job: &Folder,
        step: &StepFolder,
        is_kept: bool,
    ) -> Result<(), FileError> {
        let Some(folder) = self.open(job, &step.name)? else {
            return Ok(());
        };
        let kind = if is_kept || step.is_final() {
            FileKind::Model
        } else {
            FileKind::Checkpoints
        };
        let group = file_group(kind, job, is_kept);
        let should_delete = !self.dry_run && !is_kept;
        self.keeps_model |= is_kept;
        // Remove the manifest first, so that a partly deleted folder is not mistaken for a
        // checkpoint.
        self.delete_or_count(&folder, |name| name == MANIFEST_FILE, group.clone())?;
        if should_delete {
            folder.sync()?;
        }
        let is_slice_or_temp = |name: &str| names::is_slice(name) || names::is_temporary(name);
        self.delete_or_count(&folder, is_slice_or_temp, group)?;
        if should_delete {
            job.remove_if_empty(&step.name)?;
        }
        Ok(())
    }

    fn list_steps(&mut self, job: &Folder) -> Result<Vec<StepFolder>, FileError> {
        let mut steps = Vec::new();
        for Entry { name, .. } in job.entries()? {
            let Some(step) = names::parse_step(&name).map(StepIndex) else {
                continue;
            };
            let Some(folder) = self.open(job, &name)? else {
                continue;
            };
            let manifest = ManifestFile::read(&folder)?;
            steps.push(StepFolder {
                name,
                step,
                manifest,
            });
        }
        Ok(steps)
    }

    /// Whether a checkpoint in a folder without an owner file belongs to this job.
    fn owns_unmarked(&self, job: &Folder, step: &StepFolder) -> bool {
        let ManifestFile::Valid { manifest, modified } = &step.manifest else {
            return false;
        };
        manifest.job == self.plan.job
            && match &self.plan.unmarked_checkpoints {
                OwnershipEvidence::Nothing => false,
                OwnershipEvidence::Recorded { folders, weights } => {
                    folders.contains(&job.path) && weights.contains(&manifest.weights_sha256)
                }
                OwnershipEvidence::WrittenBefore(time) => modified <= time,
            }
    }

    /// Whether to keep the checkpoint. One with an unreadable manifest is treated as possibly
    /// final.
    fn keeps(&self, step: &StepFolder, is_finished: bool) -> bool {
        let may_be_final = step.is_final() || matches!(step.manifest, ManifestFile::Unreadable);
        let has_manifest = !matches!(step.manifest, ManifestFile::Missing);
        match &self.plan.keep {
            KeepCheckpoints::Nothing => false,
            KeepCheckpoints::FinalAnd(steps) => may_be_final || steps.contains(&step.step),
            KeepCheckpoints::AllIfFinished => may_be_final || (is_finished && has_manifest),
        }
    }
}
