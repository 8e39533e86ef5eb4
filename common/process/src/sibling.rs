//! Locates the other Convoy binaries, which are installed next to the running one.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// A sibling binary could not be located.
#[derive(Debug, thiserror::Error)]
pub enum SiblingError {
    #[error("cannot find {name}, because the path of the running binary is unknown: {source}")]
    UnknownCurrentExe {
        name: String,
        source: std::io::Error,
    },
    /// The file is missing or not executable.
    #[error(
        "{path} does not exist or can't be executed; it must be in the same folder as \
         {current_exe}. Reinstall Convoy, or build both with `cargo xtask quickstart`"
    )]
    NotFound { path: PathBuf, current_exe: PathBuf },
}

/// Path of the binary `name` in the folder of the running binary.
///
/// # Errors
/// If the binary is missing or not executable.
pub fn sibling_binary(name: &str) -> Result<PathBuf, SiblingError> {
    let current_exe =
        std::env::current_exe().map_err(|source| SiblingError::UnknownCurrentExe {
            name: name.to_owned(),
            source,
        })?;
    find_next_to(&current_exe, name)
}

pub(crate) fn find_next_to(current_exe: &Path, name: &str) -> Result<PathBuf, SiblingError> {
    let path = current_exe.with_file_name(name);
    if is_executable(&path) {
        Ok(path)
    } else {
        Err(SiblingError::NotFound {
            path,
            current_exe: current_exe.to_owned(),
        })
    }
}

pub(crate) fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}
