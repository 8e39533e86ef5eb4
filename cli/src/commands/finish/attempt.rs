//! Lets only one `convoy finish` of a job run at a time, since two would write the same files.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, bail};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_files::FileError;
use tempfile::TempDir;

use crate::rest_of_script::{KeptFiles, RECORD_FOLDER};

const TEMPORARY_PREFIX: &str = "attempt-";

/// One run of the rest of a script.
pub(super) struct Attempt {
    /// Holds whole checkpoints, for which the system's temporary folder may be too small.
    temporary: TempDir,
    /// When the job's first attempt began, by the clock of the file system.
    pub(super) first_began: SystemTime,
    _lock: File,
}

impl Attempt {
    pub(super) fn begin(job: &JobId, kept: &KeptFiles) -> anyhow::Result<Self> {
        let folder = kept.folder.join(RECORD_FOLDER);
        convoy_files::ensure_folder(&folder)?;
        let path = folder.join("lock");
        let lock = File::options().append(true).create(true).open(&path);
        let lock = lock.map_err(|error| FileError::new("create", &path, error))?;
        match lock.try_lock() {
            Ok(()) => remove_temporary_folders(&folder),
            Err(TryLockError::WouldBlock) => {
                let headline = format!("the rest of the script of job {job} is already running");
                bail!(Diagnostic::error(Code::JOB_STATE, headline).hint("wait for its end"));
            }
            // Some network file systems have no locks.
            Err(TryLockError::Error(_)) => {}
        }
        let temporary = TempDir::with_prefix_in(TEMPORARY_PREFIX, &folder);
        Ok(Self {
            temporary: temporary
                .with_context(|| format!("cannot create a folder in {folder:?}"))?,
            first_began: lock.metadata()?.modified()?,
            _lock: lock,
        })
    }

    pub(super) fn folder(&self) -> &Path {
        self.temporary.path()
    }
}

/// Call this when the script starts, as it may then overwrite the results of an earlier attempt.
pub(super) fn forget_success(kept: &KeptFiles) -> Result<(), FileError> {
    let marker = kept.success_marker();
    match fs::remove_file(&marker) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.map_err(|error| FileError::new("remove", &marker, error)),
    }
}

/// Removes what attempts that were killed have left.
fn remove_temporary_folders(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with(TEMPORARY_PREFIX)
        {
            // A folder that stays only takes space.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_attempt_is_refused_while_the_first_runs_and_leftovers_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let kept = KeptFiles {
            folder: folder.path().to_owned(),
        };
        let job = JobId::try_from("train-1".to_owned()).unwrap();
        let leftover = kept.folder.join(RECORD_FOLDER).join("attempt-killed");
        fs::create_dir_all(&leftover).unwrap();
        let first = Attempt::begin(&job, &kept).unwrap();
        assert!(!leftover.exists());
        let error = Attempt::begin(&job, &kept).err().unwrap();
        assert!(error.to_string().contains("already running"), "{error}");
        assert!(first.folder().exists());
    }
}
