//! Deletes a job's *outputs*: the files that the user's script wrote into the job's checkpoint
//! folder, as opposed to those that Convoy wrote there.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use convoy_checkpoint::{MANIFEST_FILE, OWNER_FILE, parse_fallback_root_name};
use convoy_files::FileError;
use convoy_proto::v1::{FileGroup, FileKind};

use super::{Cleaner, file_group};
use crate::folder::Folder;
use crate::names;
use crate::open_folder::{OpenFolder, WalkEntry};
use crate::outputs::OutputFolder;

/// The maximum number of paths that a dry run lists. Even if all have the maximum length, the reply
/// stays below 64 KiB.
const MAX_NAMED_PATHS: usize = 50;

impl Cleaner<'_> {
    /// Deletes the outputs in `job`, and adds them to the report. The caller must have checked that
    /// the folder's owner file names this job.
    pub(super) fn clean_outputs(&mut self, job: &Folder) -> Result<(), FileError> {
        let is_kept = false;
        let mut group = file_group(FileKind::Outputs, job, is_kept);
        let result = self.delete_outputs(job, &mut group);
        if group.file_count > 0 {
            self.report.groups.push(group);
        }
        result.map_err(|error| FileError::new("delete the script's files in", &job.path, error))
    }

    fn delete_outputs(&mut self, job: &Folder, group: &mut FileGroup) -> io::Result<()> {
        let plan = self.plan;
        let work_roots = plan.log_dir.iter().chain([&plan.work_dir]);
        let work_roots: Vec<&Path> = work_roots.map(PathBuf::as_path).collect();
        // The root under which the job's folder lies, which may be a fallback root.
        let claimed = job.path.parent().unwrap_or(&job.path);
        let outputs = OutputFolder::open(claimed, &plan.job, &work_roots)?;
        let root = &outputs.folder;
        let is_output = |path: &Path| names::is_output(path, outputs.is_work_folder);
        // The empty path makes the walk start at the first entry.
        let mut walk = root.walk(Path::new(""), is_output);
        // The stack of folders that the walk is currently inside. Each is removed, if it is empty,
        // once the walk has left it.
        let mut entered: Vec<PathBuf> = Vec::new();
        while let Some(entry) = walk.next_entry()? {
            while let Some(left) = entered.pop_if(|folder| !entry.path.starts_with(folder)) {
                self.remove_if_empty(root, &left);
            }
            if !entry.metadata.is_dir() {
                self.delete_output(root, &entry, group)?;
            } else if belongs_to_a_job(root, &entry.path) {
                walk.skip_folder();
                self.note_skipped(job, &format!("{:?} is another job's folder", entry.path));
            } else {
                entered.push(entry.path);
            }
        }
        while let Some(left) = entered.pop() {
            self.remove_if_empty(root, &left);
        }
        Ok(())
    }

    /// Deletes one file and counts it in `group`. For a symlink, deletes the link and not its
    /// target.
    fn delete_output(
        &self,
        root: &OpenFolder,
        entry: &WalkEntry,
        group: &mut FileGroup,
    ) -> io::Result<()> {
        let path = entry.path.to_string_lossy();
        // Keep a link that has the name of one of Convoy's own entries: someone may have moved a
        // checkpoint or the logs to another disk and left the link in its place.
        if entry.metadata.is_symlink() && names::is_known(&path) {
            return Ok(());
        }
        if !self.dry_run {
            // `false` means that missing parent folders are not created.
            match root.with_entry(&entry.path, false, |file| fs::remove_file(file)) {
                Ok(()) => {}
                // Another node that shares the folder has deleted the file already.
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(io::Error::other(format!("{path:?}: {error}"))),
            }
        } else if group.paths.len() < MAX_NAMED_PATHS {
            group.paths.push(path.into_owned());
        }
        group.file_count += 1;
        group.bytes = group.bytes.saturating_add(entry.metadata.len());
        Ok(())
    }

    /// Errors are ignored. A folder that remains is reported later, like any other entry that
    /// Convoy did not write.
    fn remove_if_empty(&self, root: &OpenFolder, path: &Path) {
        if !self.dry_run {
            let _ = root.with_entry(path, false, |folder| fs::remove_dir(folder));
        }
    }
}

/// Whether `folder` belongs to another job, which may have been configured to keep its checkpoints
/// inside this job's folder. Folders written by older builds have no owner file, so a nested
/// checkpoint also counts as evidence.
fn belongs_to_a_job(root: &OpenFolder, folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let has_file = |name: &str| root.open_file(&folder.join(name)).is_ok();
    // A checkpoint directly in this job's folder is the job's own.
    let is_nested = folder.parent() != Some(Path::new(""));
    let is_checkpoint = names::parse_step(&name).is_some() && has_file(MANIFEST_FILE);
    has_file(OWNER_FILE)
        || parse_fallback_root_name(&name).is_some()
        || (is_nested && is_checkpoint)
}
