//! The path of `convoy`, for commands that start it again hours later.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::anyhow;

static PATH: LazyLock<io::Result<PathBuf>> = LazyLock::new(std::env::current_exe);

/// Returns what the first call has found. Once an upgrade has replaced the program, the system
/// names only a deleted file.
pub(crate) fn path() -> anyhow::Result<&'static Path> {
    let path = PATH.as_deref();
    path.map_err(|error| anyhow!("cannot find the convoy executable: {error}"))
}
