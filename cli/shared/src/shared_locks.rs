//! The folder in which this command keeps the packages that it has resolved, so that it and the
//! processes that it starts resolve each list once.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use convoy_packages::SharedLocks;
use tempfile::TempDir;

static FOLDER: Mutex<Option<TempDir>> = Mutex::new(None);

/// Creates the folder at the first call. `None` if that fails, in which case nothing is shared.
pub(crate) fn get() -> Option<SharedLocks> {
    SharedLocks::inherited().or_else(|| {
        let mut folder = folder();
        if folder.is_none() {
            // Addresses in a lock file may hold tokens.
            let private = Permissions::from_mode(0o700);
            *folder = tempfile::Builder::new().permissions(private).tempdir().ok();
        }
        let folder = folder.as_ref()?.path().to_owned();
        Some(SharedLocks { folder })
    })
}

/// Lets `command`, a program of Convoy, use the folder if there is one.
pub fn pass_to(command: &mut Command) {
    if let Some(folder) = folder().as_ref() {
        command.env(SharedLocks::VARIABLE, folder.path());
    }
}

/// Call this when the command ends.
pub fn delete() {
    *folder() = None;
}

fn folder() -> MutexGuard<'static, Option<TempDir>> {
    FOLDER.lock().unwrap_or_else(PoisonError::into_inner)
}
