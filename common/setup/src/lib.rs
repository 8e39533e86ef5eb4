//! Locates and downloads libtorch and the demo dataset, for `convoy setup` and `cargo xtask`.
//!
//! **Invariant:** every download is verified by SHA-256 and installed completely or not at all.

pub mod commands;
pub mod dataset;
mod fetch;
pub mod installed;
pub mod libtorch;
mod progress;
pub mod staging;

use std::env;
use std::path::PathBuf;

/// Where `convoy setup --system` installs for all users.
pub const SYSTEM_FOLDER: &str = "/usr/local/share/convoy";

/// The current user's folder for downloads.
///
/// # Errors
/// If the user has no home.
pub fn data_folder() -> anyhow::Result<PathBuf> {
    let configured = env::var_os("XDG_DATA_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    let folder = configured.or_else(|| Some(env::home_dir()?.join(".local/share")));
    let folder = folder.ok_or_else(|| {
        anyhow::anyhow!("this user has no home folder: set XDG_DATA_HOME to a folder for downloads")
    })?;
    Ok(folder.join("convoy"))
}
