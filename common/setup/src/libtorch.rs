//! Which libtorch workers load. Whoever starts a worker looks for it, and tells the dynamic linker.

pub mod foreign;
pub mod wheels;

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result};

use crate::{SYSTEM_FOLDER, data_folder};
use foreign::Found;

/// The only version that tch 0.24 works with (deploy/decisions/0001-libtorch.md).
pub const VERSION: &str = "2.11.0";

/// What to do where there is none.
pub const CURE: &str = "run `convoy setup` (544 MB, for processors), or `pip install 'convoy-train[torch]'` (also for GPUs), or name its folder in CONVOY_LIBTORCH";

const VARIABLE: &str = "CONVOY_LIBTORCH";
const LINKER_PATH: &str = "LD_LIBRARY_PATH";

/// Where the fetched one lies in a data folder.
#[must_use]
pub fn place_in(data_folder: &Path) -> PathBuf {
    data_folder.join(format!("libtorch-{VERSION}"))
}

/// The one in `CONVOY_LIBTORCH`, or else the first of the right version in the usual places. None also where `LD_LIBRARY_PATH` has one: the linker takes that.
///
/// # Errors
/// If the variable names none of the right version.
pub fn find() -> Result<Option<Found>> {
    if let Some(named) = env::var_os(VARIABLE).filter(|named| !named.is_empty()) {
        return foreign::locate(Path::new(&named))
            .map(Some)
            .context(VARIABLE);
    }
    let linked = env::var_os(LINKER_PATH).unwrap_or_default();
    if env::split_paths(&linked).any(|folder| folder.join("libtorch_cpu.so").is_file()) {
        return Ok(None);
    }
    Ok(usual_for(&env::current_exe().unwrap_or_default()))
}

/// The one that a program at this path finds where no variable names one.
#[must_use]
pub fn usual_for(program: &Path) -> Option<Found> {
    first_for(
        program,
        data_folder().into_iter().chain([SYSTEM_FOLDER.into()]),
    )
}

/// The variable with which a worker loads what [`find`] finds.
///
/// # Errors
/// As [`find`].
pub fn environment() -> Result<Option<(String, String)>> {
    Ok(find()?.map(|found| {
        let mut folders = vec![found.folder.join("lib").display().to_string()];
        // An empty entry would be the current folder.
        folders.extend(
            env::var(LINKER_PATH)
                .ok()
                .filter(|others| !others.is_empty()),
        );
        (LINKER_PATH.to_owned(), folders.join(":"))
    }))
}

/// Of the Python environment or the source tree that the program lies in, then of the data folders.
fn first_for(program: &Path, data: impl Iterator<Item = PathBuf>) -> Option<Found> {
    let prefix = program.ancestors().nth(2).unwrap_or(Path::new("/"));
    let libraries = ["lib", "lib64"]
        .into_iter()
        .flat_map(|name| fs::read_dir(prefix.join(name)))
        .flatten()
        .flatten();
    let mut pythons: Vec<PathBuf> = libraries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("python3"))
        .map(|entry| entry.path())
        .collect();
    // Beside any other folder there is no environment, but perhaps what others put there.
    pythons.retain(|_| program.with_file_name("").ends_with("bin"));
    pythons.sort_unstable();
    let packages = pythons
        .iter()
        .flat_map(|python| ["site-packages", "dist-packages"].map(|name| python.join(name)));
    let tree = prefix
        .ends_with("target")
        .then(|| prefix.with_file_name(".libtorch"));
    packages
        .chain(tree)
        .chain(data.map(|folder| place_in(&folder)))
        .find_map(|folder| foreign::locate(&folder).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torch_of_the_python_environment_comes_before_the_fetched_one_if_its_version_is_right() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let install = |torch: &Path, version: &str| {
            fs::create_dir_all(torch.join("lib")).unwrap();
            fs::write(torch.join("lib/libtorch_cpu.so"), "").unwrap();
            fs::write(
                torch.join("version.py"),
                format!("__version__ = '{version}'"),
            )
            .unwrap();
        };
        let found = || {
            first_for(
                &root.join("venv/bin/convoy"),
                [root.join("data")].into_iter(),
            )
            .map(|found| found.folder)
        };
        let (own, fetched) = (
            root.join("venv/lib/python3.12/site-packages/torch"),
            place_in(&root.join("data")).join("torch"),
        );
        install(&own, "2.12.0");
        assert_eq!(found(), None);
        install(&fetched, VERSION);
        assert_eq!(found(), Some(fetched));
        install(&own, "2.11.0+cu130");
        assert_eq!(found(), Some(own));
    }
}
