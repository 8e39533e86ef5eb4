//! Finds the user's Python, and starts Convoy's worker in it as an extension module.

use std::env;
use std::ffi::{CStr, OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::sibling::is_executable;
use crate::{SiblingError, sibling_binary};

/// The environment variable that selects the Python, unless a flag or configuration key does.
pub const PYTHON_VARIABLE: &str = "CONVOY_PYTHON";

/// The extension module that runs a worker for Python scripts. It is installed next to Convoy's
/// programs.
pub const EXTENSION_FILE: &str = "libconvoy_python.so";

/// The name of a child process that shares a worker's address space, and frees that memory after
/// the worker has exited.
pub const TEARDOWN_PROCESS_NAME: &CStr = c"convoy-teardown";

const LIBRARY_PATH_VARIABLE: &str = "LD_LIBRARY_PATH";

/// Python code that loads the extension named by the first argument. It first removes the working
/// folder from `sys.path`, because that folder holds the user's current files, not the copy that
/// was taken when the job was submitted.
const BOOTSTRAP: &str = "import sys; \
    sys.path[:] = [folder for folder in sys.path if folder]; \
    sys.version_info >= (3, 10) or sys.exit(\
        'error: %s is Python %s, but Convoy needs 3.10 or newer; choose another with --python' \
        % (sys.executable, sys.version.split()[0])); \
    from importlib import util; \
    spec = util.spec_from_file_location('convoy_native', sys.argv[1]); \
    module = util.module_from_spec(spec); \
    spec.loader.exec_module(module); \
    module.main()";

/// The Python that was asked for does not exist.
#[derive(Debug, thiserror::Error)]
#[error(
    "Python was not found: there is no program {}. Use --python or {PYTHON_VARIABLE} to select a \
     Python that has PyTorch",
    name.display()
)]
pub struct PythonNotFound {
    pub name: PathBuf,
}

/// The absolute path of `explicit`, else of `CONVOY_PYTHON`, else of `python3`. Each may be a
/// program on `PATH`, a path, or the folder of a virtual environment. Symlinks are not resolved,
/// because a virtual environment's Python links to an interpreter outside the environment.
///
/// # Errors
/// If there is no such program.
pub fn find_python(explicit: Option<&Path>) -> Result<PathBuf, PythonNotFound> {
    let name = configured_python(explicit).unwrap_or_else(|| "python3".into());
    let found = locate(&name, &env::var_os("PATH").unwrap_or_default());
    found.ok_or(PythonNotFound { name })
}

/// `explicit`, else the value of `CONVOY_PYTHON`.
pub fn configured_python(explicit: Option<&Path>) -> Option<PathBuf> {
    let variable = env::var_os(PYTHON_VARIABLE).filter(|name| !name.is_empty());
    explicit.map(PathBuf::from).or(variable.map(PathBuf::from))
}

/// The absolute path of the program `name`, which is looked up in `first_folders` and then on
/// `PATH` unless it is a path itself.
#[must_use]
pub fn find_tool(name: &Path, first_folders: &[PathBuf]) -> Option<PathBuf> {
    let first = env::join_paths(first_folders)
        .ok()
        .filter(|path| !path.is_empty());
    let mut search_paths = first.into_iter().chain(env::var_os("PATH"));
    search_paths.find_map(|search_path| locate(name, &search_path))
}

/// Resolves `name` to an executable. Only a bare name is looked up in `search_path`, a list of
/// folders in the format of `PATH`.
fn locate(name: &Path, search_path: &OsStr) -> Option<PathBuf> {
    let mut candidates = match name.components().count() {
        1 => Vec::from_iter(env::split_paths(search_path).map(|folder| folder.join(name))),
        _ => vec![name.to_path_buf()],
    };
    // `name` may also be the folder of a virtual environment.
    candidates.push(name.join("bin/python3"));
    let program = candidates.iter().find(|path| is_executable(path))?;
    std::path::absolute(program).ok()
}

/// A command that runs the worker in `python`, without the worker's arguments.
///
/// # Errors
/// If the extension is not installed next to the running program.
pub fn python_worker_command(python: &Path) -> Result<Command, SiblingError> {
    let mut command = Command::new(python);
    command
        .args(["-u", "-c", BOOTSTRAP])
        .arg(sibling_binary(EXTENSION_FILE)?)
        // Sets of strings must have the same order in every worker.
        .env("PYTHONHASHSEED", "0");
    if let Some(folders) = env::var_os(LIBRARY_PATH_VARIABLE) {
        command.env(LIBRARY_PATH_VARIABLE, without_libtorch(&folders));
    }
    Ok(command)
}

/// Removes the folders that contain a libtorch from `library_path`. Otherwise that libtorch would
/// be loaded instead of the one in Python's torch package.
fn without_libtorch(library_path: &OsStr) -> OsString {
    let folders = env::split_paths(library_path);
    let others = folders.filter(|folder| !folder.join("libtorch_cpu.so").exists());
    env::join_paths(others).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn python_is_found_by_name_path_or_environment_and_its_link_is_kept() {
        let venv = tempfile::tempdir().unwrap();
        let (bin, python) = (venv.path().join("bin"), venv.path().join("bin/python3"));
        fs::create_dir(&bin).unwrap();
        std::os::unix::fs::symlink("/bin/sh", &python).unwrap();
        for name in [Path::new("python3"), &python, venv.path()] {
            assert_eq!(locate(name, bin.as_os_str()).as_ref(), Some(&python));
        }
        for name in [Path::new("python2"), &bin] {
            assert_eq!(locate(name, bin.as_os_str()), None);
        }
    }

    #[test]
    fn only_libtorch_is_taken_off_the_library_path() {
        let libtorch = tempfile::tempdir().unwrap();
        fs::write(libtorch.path().join("libtorch_cpu.so"), "").unwrap();
        let path = format!("/opt/a:{}:/opt/b", libtorch.path().display());
        assert_eq!(without_libtorch(path.as_ref()), "/opt/a:/opt/b");
    }
}
