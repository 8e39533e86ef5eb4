//! Keeps readers from the files that a job may not use, whatever its tables and links name.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use super::Files;
use crate::error::DataError;

/// Decides which files and folders of the disk may be used.
pub trait PathPolicy: fmt::Debug + Send + Sync {
    /// `path` is absolute, and need not exist.
    ///
    /// # Errors
    /// Why it may not be used, and what to do.
    fn check(&self, path: &Path) -> Result<(), String>;
}

/// A policy, and its first error: readers may take a file that they can't open for a broken one.
#[derive(Debug)]
pub(super) struct Guard {
    policy: Arc<dyn PathPolicy>,
    denied: OnceLock<String>,
}

impl Files {
    /// The same files, as far as `policy` allows them.
    pub(crate) fn guarded(self, policy: Option<Arc<dyn PathPolicy>>) -> Self {
        let denied = OnceLock::new();
        let guard = policy.map(|policy| Arc::new(Guard { policy, denied }));
        Self { guard, ..self }
    }

    /// To be called before `path` is opened. Names of downloads are not absolute.
    pub(crate) fn admit(&self, path: &Path) -> io::Result<()> {
        let Some(guard) = self.guard.as_ref().filter(|_| path.is_absolute()) else {
            return Ok(());
        };
        let _ = self.progress().advance(0);
        guard.policy.check(path).map_err(|reason| {
            guard.denied.get_or_init(|| reason.clone());
            io::Error::new(io::ErrorKind::PermissionDenied, reason)
        })
    }

    /// Fails if any path was not admitted so far.
    pub(crate) fn check_admitted(&self) -> Result<(), DataError> {
        let denied = self.guard.as_ref().and_then(|guard| guard.denied.get());
        denied.map_or(Ok(()), |reason| Err(DataError::NotAllowed(reason.clone())))
    }
}
