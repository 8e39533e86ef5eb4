//! Removes what `convoy run` has left on this machine.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, absolute};

use anyhow::{Context, bail, ensure};
use convoy_cleanup::WorkFolder;
use convoy_cleanup::names::{COORDINATOR_FOLDER, INPUTS_FOLDER};
use convoy_common::ids::JobId;
use convoy_files::FileError;
use convoy_inputs::Store;
use convoy_output::eprint_line;
use convoy_proto::v1::{FileGroup, FileKind, JobFiles};

use super::{Report, Selection};
use crate::arguments::RemovalOptions;

/// Whether a run may be removed.
enum Run {
    /// With the lock of its coordinator if it has one, which keeps it from being resumed meanwhile.
    Removable(Option<File>),
    /// Why not, and what to do.
    Refused(String),
}

pub(super) fn remove(
    work_dir: &Path,
    selection: Selection<'_>,
    options: &RemovalOptions,
    report: &mut Report,
) -> anyhow::Result<()> {
    let work_dir = &absolute(work_dir).context("--work-dir is no path")?;
    let shown = work_dir.display();
    ensure!(
        work_dir.is_dir(),
        "there is no folder {shown}: name the --work-dir of `convoy run`"
    );
    let is_wanted = |job: &JobId| match selection {
        Selection::Named(named) => named.contains(job),
        Selection::OlderThan(_) => true,
    };
    let mut folders = WorkFolder::list(work_dir, None, is_wanted)?;
    // The others are those of an agent with the same work_dir, whose jobs may be open.
    folders.retain(|folder| folder.is_run);
    match selection {
        Selection::OlderThan(age) => folders.retain(|folder| folder.is_idle_for(age)),
        Selection::Named(named) => {
            if let Some(job) = named
                .iter()
                .find(|job| folders.iter().all(|folder| folder.job != **job))
            {
                bail!("{shown} has no job {job} of `convoy run`, so nothing was removed");
            }
            for folder in &folders {
                if let Run::Refused(why) = examine(folder, options.unfinished)? {
                    bail!("nothing was removed: {why}");
                }
            }
        }
    }
    let mut removed = Vec::new();
    for folder in &folders {
        match remove_run(folder, options, report) {
            Ok(is_removed) => removed.extend(is_removed.then_some(folder)),
            Err(error) => report.fail(&format!("{}: {error:#}", folder.job)),
        }
    }
    free_inputs(work_dir, &removed, options.dry_run, report)
}

/// The runs of a work folder share one store, which goes when no job there can need it any more.
fn free_inputs(
    work_dir: &Path,
    removed: &[&WorkFolder],
    dry_run: bool,
    report: &mut Report,
) -> anyhow::Result<()> {
    let Some(last) = removed.last() else {
        return Ok(());
    };
    let may_continue = |folder: &WorkFolder| {
        let is_open = !folder.is_run || folder.path.join(COORDINATOR_FOLDER).exists();
        is_open && removed.iter().all(|gone| gone.path != folder.path)
    };
    if WorkFolder::list(work_dir, None, |_| true)?
        .iter()
        .any(may_continue)
    {
        return Ok(());
    }
    let store = Store::new(work_dir.join(INPUTS_FOLDER), None);
    store.set_pinned(BTreeSet::new());
    let bytes = store.free(&store.complete_inputs(), dry_run)?;
    let group = (bytes > 0).then(|| FileGroup {
        kind: FileKind::Inputs.into(),
        folder: store.folder().display().to_string(),
        bytes,
        ..FileGroup::default()
    });
    let files = JobFiles {
        job_id: last.job.to_string(),
        groups: Vec::from_iter(group),
        ..JobFiles::default()
    };
    report.add(None, &files);
    Ok(())
}

fn examine(folder: &WorkFolder, unfinished: bool) -> Result<Run, FileError> {
    let (job, data) = (&folder.job, folder.path.join(COORDINATOR_FOLDER));
    if !data.is_dir() {
        return Ok(Run::Removable(None));
    }
    let path = data.join(convoy_coordinator::LOCK_FILE);
    let lock = match File::options().read(true).write(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        opened => Some(opened.map_err(|error| FileError::new("open", &path, error))?),
    };
    Ok(match lock.as_ref().map_or(Ok(()), File::try_lock) {
        Ok(()) if unfinished => Run::Removable(lock),
        Ok(()) => Run::Refused(format!(
            "job {job} is unfinished: continue it with `convoy run --resume={job}`, or add --unfinished to give it up"
        )),
        Err(TryLockError::WouldBlock) => Run::Refused(format!(
            "job {job} is running: wait for its end, or stop it"
        )),
        Err(TryLockError::Error(error)) => return Err(FileError::new("lock", &path, error)),
    })
}

/// Returns whether the run was taken.
fn remove_run(
    folder: &WorkFolder,
    options: &RemovalOptions,
    report: &mut Report,
) -> anyhow::Result<bool> {
    let lock = match examine(folder, options.unfinished)? {
        Run::Removable(lock) => lock,
        Run::Refused(why) => {
            eprint_line(format_args!("skipped: {why}"));
            return Ok(false);
        }
    };
    let plan = folder.plan(options.models, crate::run::best_step(&folder.path))?;
    // First, so that nobody resumes a run whose checkpoints are going.
    let journal = remove_coordinator_data(&folder.path, options.dry_run)?;
    drop(lock);
    let mut files = convoy_cleanup::clean(&plan, options.dry_run);
    files.groups.extend(journal);
    report.add(None, &files);
    Ok(true)
}

fn remove_coordinator_data(
    work_folder: &Path,
    dry_run: bool,
) -> Result<Option<FileGroup>, FileError> {
    let data = work_folder.join(COORDINATOR_FOLDER);
    let bytes = match bytes_below(&data) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        counted => counted.map_err(|error| FileError::new("read folder", &data, error))?,
    };
    if !dry_run {
        // It follows no links either.
        fs::remove_dir_all(&data).map_err(|error| FileError::new("remove folder", &data, error))?;
    }
    Ok(Some(FileGroup {
        kind: FileKind::Records.into(),
        folder: data.display().to_string(),
        bytes,
        ..FileGroup::default()
    }))
}

fn bytes_below(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.len());
    }
    fs::read_dir(path)?
        .map(|entry| bytes_below(&entry?.path()))
        .sum()
}
