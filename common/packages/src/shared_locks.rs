//! Lets the processes of one command share the lock files that they have resolved. All trials of a
//! sweep then get the same versions, and the agent of `convoy run` those that the run has checked.

use std::env;
use std::fs;
use std::path::PathBuf;

use convoy_inputs::digest_of;

use crate::{Lock, PackagesError};

/// A folder that lasts as long as one command.
#[derive(Clone, Debug)]
pub struct SharedLocks {
    pub folder: PathBuf,
}

impl SharedLocks {
    /// Names the folder for the processes that the command starts.
    pub const VARIABLE: &str = "CONVOY_SHARED_LOCKS";

    /// The folder of the command that started this process.
    #[must_use]
    pub fn inherited() -> Option<Self> {
        let folder = env::var_os(Self::VARIABLE)?.into();
        Some(Self { folder })
    }

    /// Returns the lock that was first stored under `key`, and calls `resolve` if there is none.
    pub(crate) fn get_or_resolve(
        &self,
        key: &str,
        resolve: impl FnOnce() -> Result<Lock, PackagesError>,
    ) -> Result<Lock, PackagesError> {
        let file = self.folder.join(digest_of(key.as_bytes()).to_string());
        let read = || Lock::parse(&fs::read(&file).ok()?).ok();
        if let Some(lock) = read() {
            return Ok(lock);
        }
        let lock = resolve()?;
        // After a failure, the next process only resolves again.
        let _ = convoy_files::create_new(&file, |file| file.write_all(lock.to_toml().as_bytes()));
        // Another process may have stored its lock first.
        Ok(read().unwrap_or(lock))
    }
}
