//! Executes a [`CleanupPlan`]: finds the job's folder under each root, checks that the job owns it,
//! deletes the files, and reports their sizes.
//!
//! A *root* is a folder with one subfolder per job id. Since ids can repeat, a job marks its folder
//! with an owner file. Folders from older builds are *unmarked*, so the plan says which of their
//! files belong to the job.

mod checkpoints;
mod outputs;

use std::path::{Path, PathBuf};

use convoy_checkpoint::{OWNER_FILE, fallback_root_name, owner_of};
use convoy_files::FileError;
use convoy_proto::v1::{FileGroup, FileKind, JobFiles};
use rustix::fs::FileType;

use crate::folder::{Child, Folder};
use crate::{CleanupPlan, KeepCheckpoints, names};

/// Limit per job on notes, and separately on errors. More would be repetitive.
const MAX_MESSAGES: usize = 8;

/// Deletes the files that `plan` selects. With `dry_run`, only reports their sizes.
#[must_use]
pub fn clean(plan: &CleanupPlan, dry_run: bool) -> JobFiles {
    let mut cleaner = Cleaner {
        plan,
        dry_run,
        keeps_model: false,
        output_folder: None,
        report: JobFiles {
            job_id: plan.job.to_string(),
            ..JobFiles::default()
        },
    };
    if let Some(root) = &plan.checkpoints {
        cleaner.clean_root(root, Cleaner::clean_checkpoints);
    }
    // Several roots may be the same folder, which must be counted only once.
    let mut roots: Vec<_> = [&plan.tensorboard_dir, &plan.log_dir]
        .into_iter()
        .flatten()
        .collect();
    roots.dedup();
    for root in roots.into_iter().filter(|root| **root != plan.work_dir) {
        cleaner.clean_root(root, Cleaner::clean_logs);
    }
    // Clean the work folder last: once the coordinators have dropped the job, it is the only record
    // of where the other files are.
    if cleaner.report.errors.is_empty() {
        cleaner.clean_root(&plan.work_dir, Cleaner::clean_work_folder);
    }
    cleaner.report
}

struct Cleaner<'a> {
    plan: &'a CleanupPlan,
    dry_run: bool,
    /// Set once a checkpoint or a file of per-sample losses has been kept.
    keeps_model: bool,
    /// The canonical path of the job's checkpoint folder, if that is marked as its own.
    output_folder: Option<PathBuf>,
    report: JobFiles,
}

/// A folder named after the job, whose owner is either this job or unrecorded.
struct JobFolder {
    folder: Folder,
    has_owner: bool,
}

/// Deletes one kind of files from a job's folder.
type CleanFn<'a> = fn(&mut Cleaner<'a>, &JobFolder) -> Result<(), FileError>;

impl<'a> Cleaner<'a> {
    /// Runs `clean_fn` on the job's folder under `root`, and records any error.
    fn clean_root(&mut self, root: &Path, clean_fn: CleanFn<'a>) {
        if let Err(error) = self.try_clean_root(root, clean_fn) {
            push_message(&mut self.report.errors, error.to_string());
        }
    }

    fn try_clean_root(&mut self, root: &Path, clean_fn: CleanFn<'a>) -> Result<(), FileError> {
        let Some(root) = Folder::open_root(root)? else {
            return Ok(());
        };
        // A job whose default folder was taken has its files under a fallback root instead.
        if let Some(name) = self.plan.token.map(fallback_root_name)
            && let Some(fallback_root) = self.open(&root, &name)?
        {
            self.clean_job_folder(&fallback_root, clean_fn)?;
            if !self.dry_run {
                root.remove_if_empty(&name)?;
            }

            return Ok(());
        }
        self.clean_job_folder(&root, clean_fn)
    }

    fn clean_job_folder(
        &mut self,
        parent: &Folder,
        clean_fn: CleanFn<'a>,
    ) -> Result<(), FileError> {
        let name = self.plan.job.as_str();
        let Some(folder) = self.open(parent, name)? else {
            return Ok(());
        };
        let owner = owner_of(&folder.path)?;
        // The folder belongs to another job with the same id.
        if owner.is_some() && owner != self.plan.token {
            return Ok(());
        }
        let has_owner = owner.is_some();
        let job = JobFolder { folder, has_owner };
        clean_fn(self, &job)?;
        // Remove the folder itself once only the owner file is left.
        let remaining = job.folder.entries()?;
        if let Some(other) = remaining.iter().find(|entry| !names::is_known(&entry.name)) {
            self.note_unknown_entry(&job.folder, &other.name);
        }
        if !self.dry_run && remaining.iter().all(|entry| entry.name == OWNER_FILE) {
            job.folder.remove_file(OWNER_FILE)?;
            parent.remove_if_empty(name)?;
        }
        Ok(())
    }

    fn open(&mut self, parent: &Folder, name: &str) -> Result<Option<Folder>, FileError> {
        Ok(match parent.open_child(name)? {
            Child::Folder(folder) => Some(folder),
            Child::Missing => None,
            Child::Denied => {
                self.note_skipped(parent, &format!("no permission to read {name:?}"));
                None
            }
            Child::NotAFolder => {
                self.note_skipped(
                    parent,
                    &format!("{name:?} is a link or a file, not a folder"),
                );
                None
            }
        })
    }

    /// Whether the logs, TensorBoard files and records (such as the spec) in this folder belong to
    /// the job.
    fn owns_logs(&mut self, job: &JobFolder) -> Result<bool, FileError> {
        if job.has_owner {
            return Ok(true);
        }
        // If this job has a token, it would have marked a folder that `convoy run` created for it.
        // So an unmarked folder of `convoy run` must belong to another job.
        let is_other_run = self.plan.token.is_some() && crate::work_folder::is_run(&job.folder)?;
        let owns = self.plan.owns_unmarked_logs && !is_other_run;
        if !owns && !job.folder.entries()?.is_empty() {
            self.note_skipped(
                &job.folder,
                "the folder has no owner file to identify its job, so it may belong to another job",
            );
        }
        Ok(owns)
    }

    fn clean_logs(&mut self, job: &JobFolder) -> Result<(), FileError> {
        if !self.owns_logs(job)? {
            return Ok(());
        }
        let folder = &job.folder;
        self.delete(folder, names::is_event_file, FileKind::Curves)?;
        self.delete(folder, names::is_log, FileKind::Logs)
    }

    fn clean_work_folder(&mut self, job: &JobFolder) -> Result<(), FileError> {
        if !self.owns_logs(job)? {
            return Ok(());
        }
        let folder = &job.folder;
        self.clean_logs(job)?;
        if let Some(logs) = self.open(folder, names::LOGS_FOLDER)? {
            self.delete(&logs, names::is_log, FileKind::Logs)?;
            if !self.dry_run {
                folder.remove_if_empty(names::LOGS_FOLDER)?;
            }
        }
        // Keep the records (the spec and the run's state) in two cases. A kept model can only be
        // located through them. And for a finished run, they stop `convoy run --resume-or-start`
        // from training again, so they stay unless everything is to be deleted.
        let mut entries = folder.entries()?.into_iter();
        let is_finished_run = entries.any(|entry| entry.name == names::FINISHED_FILE);
        if self.keeps_model || (is_finished_run && self.plan.keep != KeepCheckpoints::Nothing) {
            return Ok(());
        }
        let is_record = |name: &str| names::is_record(name) || names::is_temporary(name);
        self.delete(folder, is_record, FileKind::Records)
    }

    /// Deletes the matching files, and reports their size under `kind`.
    fn delete(
        &mut self,
        folder: &Folder,
        matches: fn(&str) -> bool,
        kind: FileKind,
    ) -> Result<(), FileError> {
        let is_kept = false;
        self.delete_or_count(folder, matches, file_group(kind, folder, is_kept))
    }

    /// Counts the matching files toward `group`, and deletes them unless the group is kept.
    fn delete_or_count(
        &mut self,
        folder: &Folder,
        matches: impl Fn(&str) -> bool,
        group: FileGroup,
    ) -> Result<(), FileError> {
        for entry in folder.entries()? {
            if entry.kind == FileType::Directory || !matches(&entry.name) {
                continue;
            }
            // A file that another process has just deleted is not counted.
            let only_counts = self.dry_run || group.is_kept;
            if only_counts || folder.remove_file(&entry.name)? {
                self.add_bytes(&group, entry.bytes);
            }
        }
        Ok(())
    }

    fn add_bytes(&mut self, group: &FileGroup, bytes: u64) {
        let key = |group: &FileGroup| (group.kind, group.is_kept, group.folder.clone());
        let groups = &mut self.report.groups;
        match groups
            .iter_mut()
            .find(|existing| key(existing) == key(group))
        {
            Some(existing) => existing.bytes = existing.bytes.saturating_add(bytes),
            None => groups.push(FileGroup {
                bytes,
                ..group.clone()
            }),
        }
    }

    /// Tells the user that `folder` was kept because it contains the unknown entry `name`, unless
    /// the report already counts that entry among the outputs.
    fn note_unknown_entry(&mut self, folder: &Folder, name: &str) {
        let path = folder.path.canonicalize().ok();
        // Whether this is the checkpoint folder, where unknown entries are the script's outputs.
        let has_outputs = path.is_some() && path == self.output_folder;
        if !has_outputs || self.removes_outputs() {
            let reason = format!("{name:?} is not a checkpoint, log or record of the job");
            self.note_skipped(folder, &reason);
        }
    }

    fn removes_outputs(&self) -> bool {
        self.plan.deletes_outputs && !self.dry_run
    }

    fn note_skipped(&mut self, folder: &Folder, reason: &str) {
        let note = format!("kept files in {}: {reason}", folder.path.display());
        push_message(&mut self.report.notes, note);
    }
}

fn file_group(kind: FileKind, folder: &Folder, is_kept: bool) -> FileGroup {
    FileGroup {
        kind: kind.into(),
        folder: folder.path.display().to_string(),
        is_kept,
        folder_id: folder.id(),
        ..FileGroup::default()
    }
}

fn push_message(messages: &mut Vec<String>, message: String) {
    if messages.len() < MAX_MESSAGES && !messages.contains(&message) {
        messages.push(message);
    }
}
