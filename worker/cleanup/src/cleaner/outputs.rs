//! Counts and deletes a job's *outputs*: the files that the user's script wrote into the job's
//! checkpoint folder, as opposed to those that Convoy wrote there.
//!
//! Unlike a listing, this keeps no entries in memory and has no limit on their number or length, so
//! that whatever a job has written can be deleted.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use convoy_checkpoint::{MANIFEST_FILE, OWNER_FILE, parse_fallback_root_name};
use convoy_common::output_files::MAX_PATH_BYTES;
use convoy_files::{FileError, folder_tree};
use convoy_proto::v1::{FileGroup, FileKind};

use super::{Cleaner, MAX_MESSAGES, file_group};
use crate::folder::Folder;
use crate::names;
use crate::open_folder::OpenFolder;
use crate::outputs::OutputFolder;

/// The maximum number of paths that a dry run lists. Even if all have the maximum length, the reply
/// stays below 64 KiB.
const MAX_NAMED_PATHS: usize = 50;
/// Outputs that are kept are counted only up to this many entries, since the client waits for that.
const MAX_COUNTED_ENTRIES: u64 = 5_000;
/// Bounds the recursion and the open files. A deeper folder is deleted as a whole, and not counted.
const MAX_DEPTH: usize = 64;

/// One pass over the outputs of a job.
struct OutputPass {
    is_work_folder: bool,
    deletes: bool,
    group: FileGroup,
    visited_entries: u64,
    /// The paths of the files that sort first, for a dry run.
    first_paths: BTreeSet<PathBuf>,
    /// The skipped folders that belong to other jobs.
    other_jobs: Vec<PathBuf>,
}

impl Cleaner<'_> {
    /// Adds the outputs in `job` to the report, and deletes them if the plan says so. The caller
    /// must have checked that the folder's owner file names this job.
    pub(super) fn clean_outputs(&mut self, job: &Folder) -> Result<(), FileError> {
        let plan = self.plan;
        let work_roots = plan.log_dir.iter().chain([&plan.work_dir]);
        let work_roots: Vec<&Path> = work_roots.map(PathBuf::as_path).collect();
        // The root under which the job's folder lies, which may be a fallback root.
        let claimed = job.path.parent().unwrap_or(&job.path);
        let outputs = OutputFolder::open(claimed, &plan.job, &work_roots);
        let outputs = outputs.map_err(|error| FileError::new("open folder", &job.path, error))?;
        let is_kept = !plan.deletes_outputs;
        let mut pass = OutputPass {
            is_work_folder: outputs.is_work_folder,
            deletes: self.removes_outputs(),
            group: file_group(FileKind::Outputs, job, is_kept),
            visited_entries: 0,
            first_paths: BTreeSet::new(),
            other_jobs: Vec::new(),
        };
        let mut result = pass.visit_folder(&outputs.folder, Path::new(""));
        let mut group = pass.group;
        if is_kept {
            // A failure to count the files that are kept anyway is no error.
            group.is_partial |= result.is_err();
            result = Ok(());
        } else {
            let paths = pass.first_paths.iter();
            group.paths = paths.map(|path| path.display().to_string()).collect();
            for path in &pass.other_jobs {
                self.note_skipped(job, &format!("{path:?} is another job's folder"));
            }
        }
        if group.file_count > 0 || group.is_partial {
            self.report.groups.push(group);
        }
        result.map_err(|error| FileError::new("delete the script's files in", &job.path, error))
    }
}

impl OutputPass {
    /// Visits the entries of `folder`, which is at `path` in the job's folder. Continues after an
    /// error, and returns the first.
    fn visit_folder(&mut self, folder: &OpenFolder, path: &Path) -> io::Result<()> {
        let mut result = Ok(());
        for entry in fs::read_dir(folder.path())? {
            let entry = entry?;
            let path = path.join(entry.file_name());
            if !names::is_output(&path, self.is_work_folder) {
                continue;
            }
            self.visited_entries += 1;
            if self.group.is_kept && self.visited_entries > MAX_COUNTED_ENTRIES {
                self.group.is_partial = true;
                break;
            }
            let visited = entry
                .metadata()
                .and_then(|metadata| match metadata.is_dir() {
                    true => self.visit_subfolder(&entry.path(), &path),
                    false => self.visit_file(&entry.path(), path, &metadata),
                });
            // Another node that shares the folder may have deleted the entry already.
            if !visited
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::NotFound)
            {
                result = result.and(visited);
            }
        }
        result
    }

    /// `entry` leads to the folder through the handle of its parent.
    fn visit_subfolder(&mut self, entry: &Path, path: &Path) -> io::Result<()> {
        if path.iter().count() > MAX_DEPTH {
            self.group.is_partial = true;
            return match self.deletes {
                true => folder_tree::remove(entry),
                false => Ok(()),
            };
        }
        let folder = match self.deletes {
            true => OpenFolder::open_for_deletion(entry)?,
            false => OpenFolder::open(entry)?,
        };
        if belongs_to_a_job(&folder, path) {
            if self.other_jobs.len() < MAX_MESSAGES {
                self.other_jobs.push(path.to_owned());
            }
            return Ok(());
        }
        let result = self.visit_folder(&folder, path);
        if self.deletes {
            // A folder that remains is reported later, like any other unknown entry.
            let _ = fs::remove_dir(entry);
        }
        result
    }

    /// Counts one file, and deletes it if asked to. For a symlink, that is the link itself.
    fn visit_file(&mut self, entry: &Path, path: PathBuf, metadata: &Metadata) -> io::Result<()> {
        // Keep a link that has the name of one of Convoy's own entries: someone may have moved a
        // checkpoint or the logs to another disk and left the link in its place.
        if metadata.is_symlink() && names::is_known(&path.to_string_lossy()) {
            return Ok(());
        }
        if self.deletes {
            fs::remove_file(entry)
                .map_err(|error| io::Error::new(error.kind(), format!("{path:?}: {error}")))?;
        } else if path.as_os_str().len() <= MAX_PATH_BYTES {
            self.first_paths.insert(path);
            if self.first_paths.len() > MAX_NAMED_PATHS {
                self.first_paths.pop_last();
            }
        }
        self.group.file_count += 1;
        self.group.bytes = self.group.bytes.saturating_add(metadata.len());
        Ok(())
    }
}

/// Whether `folder`, which is at `path`, belongs to another job, which may have been configured to
/// keep its checkpoints inside this job's folder. Folders written by older builds have no owner
/// file, so a nested checkpoint also counts as evidence.
fn belongs_to_a_job(folder: &OpenFolder, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let has_file = |name: &str| folder.open_file(Path::new(name)).is_ok();
    // A checkpoint directly in this job's folder is the job's own.
    let is_nested = path.parent() != Some(Path::new(""));
    let is_checkpoint = names::parse_step(&name).is_some() && has_file(MANIFEST_FILE);
    has_file(OWNER_FILE)
        || parse_fallback_root_name(&name).is_some()
        || (is_nested && is_checkpoint)
}
