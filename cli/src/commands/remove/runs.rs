//! Removes the files of local runs (`convoy run`) for `convoy rm` and `convoy prune`.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, absolute};

use anyhow::{Context, bail, ensure};
use convoy_bucket::{CheckpointBucket, folder_name};
use convoy_cleanup::WorkFolder;
use convoy_cleanup::names::{COORDINATOR_FOLDER, INPUTS_FOLDER};
use convoy_cli::failure::error_text;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_files::FileError;
use convoy_inputs::Store;
use convoy_output::eprint_line;
use convoy_proto::v1::{FileGroup, FileKind, JobFiles};

use super::{RemovalReport, Selection};
use crate::arguments::RemovalOptions;

enum Removability {
    /// Holds the lock of the run's coordinator, if any, to prevent a concurrent resume.
    Removable(Option<File>),
    /// The run can't be removed. Holds the reason, with a hint for the user.
    Blocked(String),
}

pub(super) fn remove(
    work_dir: &Path,
    selection: Selection<'_>,
    options: &RemovalOptions,
    report: &mut RemovalReport,
) -> anyhow::Result<()> {
    let work_dir = &absolute(work_dir).context("--work-dir is not a valid path")?;
    let path = work_dir.display();
    ensure!(
        work_dir.is_dir(),
        Diagnostic::error(Code::FILE_NOT_FOUND, format!("there is no folder {path}"))
            .hint("pass the same --work-dir as for `convoy run`")
    );
    let is_selected = |job: &JobId| match selection {
        Selection::Named(jobs) => jobs.contains(job),
        Selection::OlderThan(_) => true,
    };
    let mut folders = WorkFolder::list(work_dir, None, is_selected)?;
    // Skip the folders of an agent that shares `work_dir`; its jobs may be unfinished.
    folders.retain(|folder| folder.is_run);
    match selection {
        Selection::OlderThan(age) => folders.retain(|folder| folder.is_idle_for(age)),
        Selection::Named(jobs) => {
            if let Some(job) = jobs
                .iter()
                .find(|job| folders.iter().all(|folder| folder.job != **job))
            {
                bail!(
                    "the work folder {path} has no job {job} that was started with `convoy run`, \
                     so nothing was removed"
                );
            }
            // Check all named runs before removing any. `remove_run` takes each lock again.
            for folder in &folders {
                if let Removability::Blocked(reason) = check_removable(folder, options.unfinished)?
                {
                    bail!("nothing was removed: {reason}");
                }
            }
        }
    }
    let mut removed = Vec::new();
    for folder in &folders {
        match remove_run(folder, options, report) {
            Ok(is_removed) => removed.extend(is_removed.then_some(folder)),
            Err(error) => report.fail(&format!("{}: {}", folder.job, error_text(&error))),
        }
    }
    free_inputs(work_dir, &removed, options.dry_run, report)
}

/// Deletes the input store (the cached code, weights and data that all runs in `work_dir` share),
/// once no job there can still need it.
fn free_inputs(
    work_dir: &Path,
    removed: &[&WorkFolder],
    dry_run: bool,
    report: &mut RemovalReport,
) -> anyhow::Result<()> {
    let Some(last) = removed.last() else {
        return Ok(());
    };
    let may_continue = |folder: &WorkFolder| {
        // The inputs are still needed by an agent's job, and by a run that can be resumed.
        let is_open = !folder.is_run || folder.path.join(COORDINATOR_FOLDER).exists();
        is_open
            && removed
                .iter()
                .all(|removed_folder| removed_folder.path != folder.path)
    };
    if WorkFolder::list(work_dir, None, |_| true)?
        .iter()
        .any(may_continue)
    {
        return Ok(());
    }
    let store = Store::new(work_dir.join(INPUTS_FOLDER), None);
    // No job needs any input now, so nothing is protected from deletion.
    store.set_pinned(BTreeSet::new());
    let bytes = store.free(&store.complete_inputs(), dry_run)?;
    let group = (bytes > 0).then(|| FileGroup {
        kind: FileKind::Inputs.into(),
        folder: store.folder().display().to_string(),
        bytes,
        ..FileGroup::default()
    });
    // The store belongs to no single job, so report it under the last removed one.
    let files = JobFiles {
        job_id: last.job.to_string(),
        groups: Vec::from_iter(group),
        ..JobFiles::default()
    };
    report.add(None, &files);
    Ok(())
}

fn check_removable(folder: &WorkFolder, allow_unfinished: bool) -> Result<Removability, FileError> {
    let (job, data) = (&folder.job, folder.path.join(COORDINATOR_FOLDER));
    if !data.is_dir() {
        return Ok(Removability::Removable(None));
    }
    let path = data.join(convoy_coordinator::LOCK_FILE);
    let lock = match File::options().read(true).write(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        result => Some(result.map_err(|error| FileError::new("open", &path, error))?),
    };
    // The coordinator's data still exists, so the run is unfinished. It is also running if another
    // process holds the lock.
    Ok(match lock.as_ref().map_or(Ok(()), File::try_lock) {
        Ok(()) if allow_unfinished => Removability::Removable(lock),
        Ok(()) => Removability::Blocked(format!(
            "job {job} is unfinished: continue it with `convoy run --resume={job}`, or add --unfinished to remove it anyway"
        )),
        Err(TryLockError::WouldBlock) => Removability::Blocked(format!(
            "job {job} is running: wait for it to finish, or stop it"
        )),
        Err(TryLockError::Error(error)) => return Err(FileError::new("lock", &path, error)),
    })
}

/// Returns `false` if the run was skipped.
fn remove_run(
    folder: &WorkFolder,
    options: &RemovalOptions,
    report: &mut RemovalReport,
) -> anyhow::Result<bool> {
    let lock = match check_removable(folder, options.unfinished)? {
        Removability::Removable(lock) => lock,
        Removability::Blocked(reason) => {
            eprint_line(format_args!("skipped: {reason}"));
            return Ok(false);
        }
    };
    let mut plan = folder.plan(options.models, convoy_launch::run::best_step(&folder.path))?;
    convoy_launch::archive::follow_project(&mut plan)?;
    plan.deletes_outputs = options.files;
    // Remove the coordinator's data first, so that the run can't be resumed while its checkpoints
    // are being deleted.
    let journal = remove_coordinator_data(&folder.path, options.dry_run)?;
    drop(lock);
    // Clean up the bucket first, because its address is stored in the work folder.
    let mut uploaded = JobFiles::default();
    if let (Ok(spec), Some(token)) = (folder.read_spec(), plan.token)
        && spec.checkpoints.bucket.is_some()
    {
        let name = folder_name(&plan.job, token);
        let bucket = CheckpointBucket::for_spec(&spec)?;
        uploaded = bucket.clean(&name, &plan.keep, options.files, options.dry_run)?;
    }
    let mut files = convoy_cleanup::clean(&plan, options.dry_run);
    files.groups.extend(journal);
    files.groups.extend(uploaded.groups);
    files.notes.extend(uploaded.notes);
    report.add(None, &files);
    Ok(true)
}

fn remove_coordinator_data(
    work_folder: &Path,
    dry_run: bool,
) -> Result<Option<FileGroup>, FileError> {
    let data = work_folder.join(COORDINATOR_FOLDER);
    let bytes = match total_size(&data) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.map_err(|error| FileError::new("read folder", &data, error))?,
    };
    if !dry_run {
        // Like `total_size`, this does not follow symlinks.
        fs::remove_dir_all(&data).map_err(|error| FileError::new("remove folder", &data, error))?;
    }
    Ok(Some(FileGroup {
        kind: FileKind::Records.into(),
        folder: data.display().to_string(),
        bytes,
        ..FileGroup::default()
    }))
}

fn total_size(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.len());
    }
    fs::read_dir(path)?
        .map(|entry| total_size(&entry?.path()))
        .sum()
}
