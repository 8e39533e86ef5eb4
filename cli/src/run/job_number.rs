//! A job id that no earlier run has.
//!
//! A coordinator counts its jobs. The one that `convoy run` brings along knows nothing of earlier runs, and checkpoints
//! are never replaced, so that it has to start counting after them.

use std::fs::{File, TryLockError, create_dir, remove_dir};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_cleanup::names::COORDINATOR_FOLDER;
use convoy_common::ids::JobId;
use convoy_files::FileError;

/// A number, held by folders of the job's name.
#[derive(Debug)]
pub(crate) struct Claim {
    job: JobId,
    number: u64,
    folders: Vec<PathBuf>,
}

impl Claim {
    /// That of a run which holds it already.
    pub(crate) fn existing(name: &str, number: u64) -> anyhow::Result<Self> {
        Ok(Self {
            job: JobId::try_from(format!("{name}-{number}"))?,
            number,
            folders: Vec::new(),
        })
    }

    /// Leaves its folders as they are, also empty ones: the job goes on without this process.
    pub(crate) fn keep(&mut self) {
        self.folders.clear();
    }

    /// The id.
    pub(crate) fn job(&self) -> &JobId {
        &self.job
    }

    /// The number in it.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Refused where there are checkpoints or logs in it, and that is right.
        for folder in &self.folders {
            disown(folder);
            let _ = remove_dir(folder);
        }
    }
}

/// Frees a folder that holds nothing but the mark of its job.
pub(crate) fn disown(folder: &Path) {
    if std::fs::read_dir(folder).is_ok_and(|entries| entries.count() == 1) {
        let _ = std::fs::remove_file(folder.join(convoy_checkpoint::OWNER_FILE));
    }
}

/// The largest number that has a folder in one of the roots, which exist; 0 if there is none.
pub(crate) fn newest(
    name: &str,
    checkpoint_root: &Path,
    work_dir: &Path,
) -> Result<u64, FileError> {
    Ok(newest_in(name, checkpoint_root)?.max(newest_in(name, work_dir)?))
}

/// Takes the number after that one and after `floor`, by creating its folders.
pub(crate) fn claim(
    name: &str,
    checkpoint_root: &Path,
    work_dir: &Path,
    floor: u64,
) -> anyhow::Result<Claim> {
    let roots = distinct([checkpoint_root, work_dir])?;
    let mut newest = newest(name, checkpoint_root, work_dir)?.max(floor);
    loop {
        let number = newest.checked_add(1).with_context(|| {
            format!(
                "no number is left after {name}-{newest}: remove the folder of that name in {} or {}",
                checkpoint_root.display(),
                work_dir.display()
            )
        })?;
        let job = JobId::try_from(format!("{name}-{number}"))
            .context("the name of the job makes no id")?;
        let folders: Vec<_> = roots.iter().map(|root| root.join(job.as_str())).collect();
        if create_all(&folders)? {
            return Ok(Claim {
                job,
                number,
                folders,
            });
        }
        newest = number;
    }
}

/// The newest run of this name that did not come to its end, or the named one if it did not: it left its coordinator's data.
pub(crate) fn unfinished(
    name: &str,
    work_dir: &Path,
    named: Option<&JobId>,
) -> anyhow::Result<Option<Claim>> {
    Ok(all_unfinished(name, work_dir, named)?.next())
}

/// All of them, the newest first.
pub(crate) fn all_unfinished(
    name: &str,
    work_dir: &Path,
    named: Option<&JobId>,
) -> anyhow::Result<impl Iterator<Item = Claim>> {
    let runs = runs(name, work_dir)?.into_iter();
    let wanted = runs.filter(move |(_, job)| named.is_none_or(|named| named == job));
    let left = wanted.filter(move |(_, job)| coordinator_data(work_dir, job).is_dir());
    Ok(left.map(|(number, job)| Claim {
        job,
        number,
        folders: Vec::new(),
    }))
}

/// A run of this name whose coordinator holds its lock.
pub(crate) fn running(name: &str, work_dir: &Path) -> anyhow::Result<Option<JobId>> {
    if !work_dir.is_dir() {
        return Ok(None);
    }
    let is_locked = |job: &JobId| {
        let lock = File::open(coordinator_data(work_dir, job).join(convoy_coordinator::LOCK_FILE));
        lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
    };
    Ok(newest_first(name, work_dir)?.find(is_locked))
}

/// All runs of this name that left something, the newest first.
pub(crate) fn newest_first(
    name: &str,
    work_dir: &Path,
) -> Result<impl Iterator<Item = JobId>, FileError> {
    let runs = runs(name, work_dir)?;
    Ok(runs.into_iter().map(|(_, job)| job))
}

/// The same with their numbers.
fn runs(name: &str, work_dir: &Path) -> Result<Vec<(u64, JobId)>, FileError> {
    let mut numbers = numbers_in(name, work_dir)?;
    numbers.sort_unstable_by(|one, other| other.cmp(one));
    let named = |number| Some((number, JobId::try_from(format!("{name}-{number}")).ok()?));
    Ok(numbers.into_iter().filter_map(named).collect())
}

/// Where a run's coordinator keeps what it knows of the job, as long as that is not over.
pub(crate) fn coordinator_data(work_dir: &Path, job: &JobId) -> PathBuf {
    work_dir.join(job.as_str()).join(COORDINATOR_FOLDER)
}

/// The roots under their own names, once where both are the same folder.
fn distinct(roots: [&Path; 2]) -> Result<Vec<PathBuf>, FileError> {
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

/// Creates all of these folders; false, and none of them, if one is there. So of several runs that start together one gets
/// them, also where they have only one root in common.
fn create_all(folders: &[PathBuf]) -> Result<bool, FileError> {
    for (index, folder) in folders.iter().enumerate() {
        let Err(error) = create_dir(folder) else {
            continue;
        };
        for own in &folders[..index] {
            // Made just now, and empty.
            let _ = remove_dir(own);
        }
        return if error.kind() == io::ErrorKind::AlreadyExists {
            Ok(false)
        } else {
            Err(FileError::new("create folder", folder, error))
        };
    }
    Ok(true)
}

/// The largest number of a folder `NAME-NUMBER`; 0 if there is none.
fn newest_in(name: &str, root: &Path) -> Result<u64, FileError> {
    let numbers = numbers_in(name, root)?;
    Ok(numbers.into_iter().max().unwrap_or(0))
}

/// The numbers of all folders `NAME-NUMBER`.
fn numbers_in(name: &str, root: &Path) -> Result<Vec<u64>, FileError> {
    let unreadable = |source| FileError::new("read folder", root, source);
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(root).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?.file_name();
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
        let claimed = claim("fashion", checkpoints.path(), work.path(), 0).unwrap();
        assert_eq!((claimed.job().as_str(), claimed.number()), ("fashion-5", 5));
        let next = claim("fashion", checkpoints.path(), work.path(), 0).unwrap();
        assert_eq!(next.number(), 6, "two runs at the same time differ");
    }

    #[test]
    fn newest_run_that_left_its_coordinators_data_is_unfinished() {
        let work = tempfile::tempdir().unwrap();
        let left = |named: Option<&JobId>| {
            let claim = unfinished("fashion", work.path(), named).unwrap();
            claim.map(|claim| claim.number())
        };
        let newest = || left(None);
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
        let named = |job: &str| left(Some(&JobId::try_from(job.to_owned()).unwrap()));
        assert_eq!(named("fashion-1"), Some(1));
        assert_eq!(named("fashion-2"), None);
        assert_eq!(named("other-1"), None);
    }

    #[test]
    fn run_that_wrote_nothing_leaves_no_folder() {
        let (checkpoints, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        drop(claim("fashion", checkpoints.path(), work.path(), 0).unwrap());
        assert!(!checkpoints.path().join("fashion-1").exists());
        assert!(!work.path().join("fashion-1").exists());
        let second = claim("fashion", checkpoints.path(), work.path(), 0).unwrap();
        assert_eq!(second.number(), 1);
        write(checkpoints.path().join("fashion-1/slice"), "x").unwrap();
        drop(second);
        assert!(checkpoints.path().join("fashion-1/slice").exists());
    }

    #[test]
    fn runs_that_start_together_and_share_one_folder_get_numbers_of_their_own() {
        const RUNS: usize = 8;
        let work = tempfile::tempdir().unwrap();
        for _ in 0..20 {
            let start = Barrier::new(RUNS);
            let run = || {
                let checkpoints = tempfile::tempdir().unwrap();
                start.wait();
                claim("fashion", checkpoints.path(), work.path(), 0).unwrap()
            };
            let claims: Vec<_> = thread::scope(|scope| {
                let runs: Vec<_> = (0..RUNS).map(|_| scope.spawn(run)).collect();
                runs.into_iter().map(|run| run.join().unwrap()).collect()
            });
            let mut numbers: Vec<_> = claims.iter().map(Claim::number).collect();
            numbers.sort_unstable();
            numbers.dedup();
            assert_eq!(numbers.len(), RUNS, "{numbers:?}");
        }
    }

    #[test]
    fn folder_that_is_taken_leaves_none_of_the_others() {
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
        let claimed = claim("fashion", root.path(), &other_name, 0).unwrap();
        assert_eq!(claimed.number(), 1);
    }

    #[test]
    fn number_that_none_can_follow_is_told_with_what_to_do() {
        let (checkpoints, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        create_dir(work.path().join(format!("fashion-{}", u64::MAX))).unwrap();
        let error = claim("fashion", checkpoints.path(), work.path(), 0).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!(
                "no number is left after fashion-18446744073709551615: remove the folder of that name in {} or {}",
                checkpoints.path().display(),
                work.path().display()
            )
        );
    }
}
