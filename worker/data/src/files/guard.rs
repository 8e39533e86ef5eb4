//! Stops dataset readers from opening files that a job may not use, even if its tables or symlinks
//! point to them.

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
    /// If access is denied. The message gives the reason and a hint.
    fn check(&self, path: &Path) -> Result<(), String>;
}

/// A policy and its first denial. The denial is stored because readers may treat a file that they
/// can't open as merely broken.
#[derive(Debug)]
pub(super) struct Guard {
    policy: Arc<dyn PathPolicy>,
    denied: OnceLock<String>,
}

impl Files {
    /// Restricts access to the paths that `policy` allows.
    pub(crate) fn with_policy(self, policy: Option<Arc<dyn PathPolicy>>) -> Self {
        let denied = OnceLock::new();
        let guard = policy.map(|policy| Arc::new(Guard { policy, denied }));
        Self { guard, ..self }
    }

    /// Checks `path` against the policy; call it before opening the file. Relative paths refer to
    /// downloaded files and are always allowed.
    pub(crate) fn check_access(&self, path: &Path) -> io::Result<()> {
        let guard = match &self.guard {
            Some(guard) if path.is_absolute() => guard,
            Some(_) | None => return Ok(()),
        };
        // Advancing by 0 signals that the work is still going on.
        let _ = self.progress().advance(0);
        guard.policy.check(path).map_err(|reason| {
            guard.denied.get_or_init(|| reason.clone());
            io::Error::new(io::ErrorKind::PermissionDenied, reason)
        })
    }

    /// Fails if any access has been denied so far.
    pub(crate) fn check_no_denials(&self) -> Result<(), DataError> {
        let denied = self.guard.as_ref().and_then(|guard| guard.denied.get());
        denied.map_or(Ok(()), |reason| Err(DataError::NotAllowed(reason.clone())))
    }
}
