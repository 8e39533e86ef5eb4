//! Allocates job ids (`NAME-NUMBER`) for `convoy run`, and finds earlier runs by their folders.
//!
//! The embedded coordinator knows nothing of earlier runs, and checkpoints are never overwritten,
//! so its job numbers must start after theirs.

use std::fs::{File, TryLockError, create_dir, remove_dir};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_cleanup::names::COORDINATOR_FOLDER;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_files::FileError;

use crate::allocation::ReplicaFolders;

/// A job number, reserved by creating the job's folders. Empty folders are removed on drop.
#[derive(Debug)]
pub(crate) struct JobReservation {
    job: JobId,
    number: u64,
    folders: Vec<PathBuf>,
}

impl JobReservation {
    /// Refers to a number that is already reserved.
    pub(crate) fn existing(name: &str, number: u64) -> anyhow::Result<Self> {
        Ok(Self {
            job: JobId::try_from(format!("{name}-{number}"))?,
            number,
            folders: Vec::new(),
        })
    }

    /// Keeps even empty folders on drop, for a job that continues without this process.
    pub(crate) fn keep(&mut self) {
        self.folders.clear();
    }

    pub(crate) fn job(&self) -> &JobId {
        &self.job
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }
}

impl Drop for JobReservation {
    fn drop(&mut self) {
        // `remove_dir` leaves folders that hold checkpoints or logs, as intended.
        for folder in &self.folders {
            remove_lone_owner_file(folder);
            let _ = remove_dir(folder);
        }
    }
}

/// Removes the file that marks which job owns a checkpoint folder, if the folder holds nothing
/// else.
pub(crate) fn remove_lone_owner_file(folder: &Path) {
    if std::fs::read_dir(folder).is_ok_and(|entries| entries.count() == 1) {
        let _ = std::fs::remove_file(folder.join(convoy_checkpoint::OWNER_FILE));
    }
}

/// The largest job number in either folder, or 0. Both folders must exist.
pub(crate) fn max_number(
    name: &str,
    checkpoint_root: &Path,
    work_dir: &Path,
) -> Result<u64, FileError> {
    let numbers = [
        numbers_in(name, checkpoint_root)?,
        numbers_in(name, work_dir)?,
    ];
    Ok(numbers.into_iter().flatten().max().unwrap_or(0))
}

/// Reserves the next number above both [`max_number`] and `floor` by creating its folders.
pub(crate) fn reserve(
    name: &str,
    checkpoint_root: &Path,
    work_dir: &Path,
    floor: u64,
) -> anyhow::Result<JobReservation> {
    let roots = distinct_roots([checkpoint_root, work_dir])?;
    let mut newest = max_number(name, checkpoint_root, work_dir)?.max(floor);
    loop {
        let number = newest.checked_add(1).ok_or_else(|| {
            let headline = format!(
                "cannot assign a job number, because {name}-{newest} already has the largest \
                 possible number"
            );
            Diagnostic::error(Code::LIMIT_REACHED, headline).hint(format!(
                "remove that job's folder in {} or {}",
                checkpoint_root.display(),
                work_dir.display()
            ))
        })?;
        let job = JobId::try_from(format!("{name}-{number}"))
            .context("cannot derive a valid job id from the job's name")?;
        let folders: Vec<_> = roots.iter().map(|root| root.join(job.as_str())).collect();
        if create_all(&folders)? {
            return Ok(JobReservation {
                job,
                number,
                folders,
            });
        }
        // Another run reserved this number first.
        newest = number;
    }
}

/// Returns the first of [`all_unfinished`].
pub(crate) fn newest_unfinished(
    name: &str,
    work_dir: &Path,
    requested: Option<&JobId>,
) -> anyhow::Result<Option<JobReservation>> {
    Ok(all_unfinished(name, work_dir, requested)?.next())
}

/// Returns the runs that still have coordinator data, newest first; only `requested` if given.
pub(crate) fn all_unfinished(
    name: &str,
    work_dir: &Path,
    requested: Option<&JobId>,
) -> anyhow::Result<impl Iterator<Item = JobReservation>> {
    let runs = newest_first(name, work_dir)?.into_iter();
    let matching = runs.filter(move |run| requested.is_none_or(|job| *job == run.job));
    Ok(matching.filter(move |run| coordinator_data_dir(work_dir, &run.job).is_dir()))
}

/// Returns a run of this name whose coordinator holds its lock.
pub fn find_running(name: &str, work_dir: &Path) -> anyhow::Result<Option<JobId>> {
    if !work_dir.is_dir() {
        return Ok(None);
    }
    let is_locked = |job: &JobId| {
        let lock =
            File::open(coordinator_data_dir(work_dir, job).join(convoy_coordinator::LOCK_FILE));
        lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
    };
    let runs = newest_first(name, work_dir)?;
    Ok(runs
        .iter()
        .map(JobReservation::job)
        .find(|job| is_locked(job))
        .cloned())
}

/// Returns all runs of this name that have a folder, newest first.
pub(crate) fn newest_first(name: &str, work_dir: &Path) -> Result<Vec<JobReservation>, FileError> {
    let mut numbers = numbers_in(name, work_dir)?;
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    let existing = |number| JobReservation::existing(name, number).ok();
    Ok(numbers.into_iter().filter_map(existing).collect())
}

/// The data folder of a run's coordinator, which exists while the run is unfinished.
pub(crate) fn coordinator_data_dir(work_dir: &Path, job: &JobId) -> PathBuf {
    work_dir.join(job.as_str()).join(COORDINATOR_FOLDER)
}

pub(crate) fn replica_folders(work_dir: &Path, job: &JobId) -> ReplicaFolders {
    ReplicaFolders::new(coordinator_data_dir(work_dir, job))
}

/// Canonicalizes and deduplicates the roots.
fn distinct_roots(roots: [&Path; 2]) -> Result<Vec<PathBuf>, FileError> {
    let mut distinct: Vec<PathBuf> = Vec::new();
    for root in roots {
        let root = root
            .canonicalize()
            .map_err(|source| FileError::new("find folder", root, source))?;
        if !distinct.contains(&root) {
            distinct.push(root);
        }
    }
    Ok(distinct)
}

/// Creates all folders, or none and returns `false` if one exists. Only one of several concurrent
/// runs succeeds, even if they share just one root.
fn create_all(folders: &[PathBuf]) -> Result<bool, FileError> {
    for (index, folder) in folders.iter().enumerate() {
        let Err(error) = create_dir(folder) else {
            continue;
        };
        for created in &folders[..index] {
            // Roll back; these folders are new and empty.
            let _ = remove_dir(created);
        }
        return if error.kind() == io::ErrorKind::AlreadyExists {
            Ok(false)
        } else {
            Err(FileError::new("create folder", folder, error))
        };
    }
    Ok(true)
}

/// The numbers of all folders `NAME-NUMBER`.
fn numbers_in(name: &str, root: &Path) -> Result<Vec<u64>, FileError> {
    let read_error = |source| FileError::new("read folder", root, source);
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(root).map_err(read_error)? {
        let entry = entry.map_err(read_error)?.file_name();
        let digits = entry
            .to_str()
            .and_then(|entry| entry.strip_prefix(name))
            .and_then(|rest| rest.strip_prefix('-'));
        numbers.extend(digits.and_then(|digits| digits.parse::<u64>().ok()));
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use std::fs::write;
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    #[test]
    fn number_comes_after_all_earlier_runs() {
        let (checkpoints, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        create_dir(checkpoints.path().join("fashion-2")).unwrap();
        create_dir(checkpoints.path().join("fashion-full-9")).unwrap();
        create_dir(work.path().join("fashion-4")).unwrap();
        let reserved = reserve("fashion", checkpoints.path(), work.path(), 0).unwrap();
        assert_eq!(
            (reserved.job().as_str(), reserved.number()),
            ("fashion-5", 5)
        );
        let next = reserve("fashion", checkpoints.path(), work.path(), 0).unwrap();
        assert_eq!(next.number(), 6, "two runs at the same time differ");
    }

    #[test]
    fn finds_newest_run_that_still_has_coordinator_data() {
        let work = tempfile::tempdir().unwrap();
        let find = |requested: Option<&JobId>| {
            let reservation = newest_unfinished("fashion", work.path(), requested).unwrap();
            reservation.map(|reservation| reservation.number())
        };
        let newest = || find(None);
        assert_eq!(newest(), None);
        create_dir(work.path().join("fashion-1")).unwrap();
        assert_eq!(newest(), None, "it ended in order");
        create_dir(work.path().join("fashion-1/coordinator")).unwrap();
        assert_eq!(newest(), Some(1));
        create_dir(work.path().join("fashion-2")).unwrap();
        assert_eq!(newest(), Some(1), "the next one came to its end");
        create_dir(work.path().join("fashion-10")).unwrap();
        create_dir(work.path().join("fashion-10/coordinator")).unwrap();
        assert_eq!(newest(), Some(10));
        let requested = |job: &str| find(Some(&JobId::try_from(job.to_owned()).unwrap()));
        assert_eq!(requested("fashion-1"), Some(1));
        assert_eq!(requested("fashion-2"), None);
        assert_eq!(requested("other-1"), None);
    }

    #[test]
    fn run_that_wrote_nothing_leaves_no_folder() {
        let (checkpoints, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        drop(reserve("fashion", checkpoints.path(), work.path(), 0).unwrap());
        assert!(!checkpoints.path().join("fashion-1").exists());
        assert!(!work.path().join("fashion-1").exists());
        let second = reserve("fashion", checkpoints.path(), work.path(), 0).unwrap();
        assert_eq!(second.number(), 1);
        write(checkpoints.path().join("fashion-1/slice"), "x").unwrap();
        drop(second);
        assert!(checkpoints.path().join("fashion-1/slice").exists());
    }

    #[test]
    fn concurrent_runs_sharing_one_root_get_distinct_numbers() {
        const RUNS: usize = 8;
        let work = tempfile::tempdir().unwrap();
        for _ in 0..20 {
            let start = Barrier::new(RUNS);
            let run = || {
                let checkpoints = tempfile::tempdir().unwrap();
                start.wait();
                reserve("fashion", checkpoints.path(), work.path(), 0).unwrap()
            };
            let claims: Vec<_> = thread::scope(|scope| {
                let runs: Vec<_> = (0..RUNS).map(|_| scope.spawn(run)).collect();
                runs.into_iter().map(|run| run.join().unwrap()).collect()
            });
            let mut numbers: Vec<_> = claims.iter().map(JobReservation::number).collect();
            numbers.sort_unstable();
            numbers.dedup();
            assert_eq!(numbers.len(), RUNS, "{numbers:?}");
        }
    }

    #[test]
    fn create_all_rolls_back_if_a_folder_exists() {
        let roots = tempfile::tempdir().unwrap();
        let folders = ["a", "b"].map(|name| roots.path().join(name));
        create_dir(&folders[1]).unwrap();
        assert!(!create_all(&folders).unwrap());
        assert!(!folders[0].exists() && folders[1].exists());
    }

    #[test]
    fn logs_and_checkpoints_may_have_the_same_root() {
        let root = tempfile::tempdir().unwrap();
        let other_name = root.path().join(".");
        let reserved = reserve("fashion", root.path(), &other_name, 0).unwrap();
        assert_eq!(reserved.number(), 1);
    }

    #[test]
    fn number_overflow_is_an_error_with_a_hint() {
        let (checkpoints, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        create_dir(work.path().join(format!("fashion-{}", u64::MAX))).unwrap();
        let error = reserve("fashion", checkpoints.path(), work.path(), 0).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!(
                "cannot assign a job number, because fashion-18446744073709551615 already has the largest possible number; remove that job's folder in {} or {}",
                checkpoints.path().display(),
                work.path().display()
            )
        );
    }
}
