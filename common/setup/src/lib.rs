//! Finds and fetches what Convoy needs beside its programs: libtorch, and the demo's dataset. `convoy setup` and `cargo xtask` both use it.
//!
//! **Invariant:** whatever is fetched is checked by SHA-256, and appears whole or not at all.

pub mod commands;
pub mod dataset;
mod fetch;
pub mod installed;
pub mod libtorch;
mod progress;
pub mod staging;

use std::env;
use std::path::PathBuf;

/// Where `convoy setup --system` puts what all users of a machine share.
pub const SYSTEM_FOLDER: &str = "/usr/local/share/convoy";

/// The user's folder for what is fetched.
///
/// # Errors
/// If the user has no home.
pub fn data_folder() -> anyhow::Result<PathBuf> {
    let named = env::var_os("XDG_DATA_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    let folder = named.or_else(|| Some(env::home_dir()?.join(".local/share")));
    let folder = folder.ok_or_else(|| {
        anyhow::anyhow!("this user has no home folder: name one for downloads in XDG_DATA_HOME")
    })?;
    Ok(folder.join("convoy"))
}
