//! Why a job's packages can't be resolved or installed.

use std::path::PathBuf;

use convoy_files::FileError;
use convoy_inputs::InputError;

#[derive(Debug, thiserror::Error)]
pub enum PackagesError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Store(#[from] InputError),
    #[error("the program {} was not found; install uv with `pip install uv`, or set CONVOY_UV to its path", .0.display())]
    NoUv(PathBuf),
    #[error("the packages file {} does not exist; its path is relative to the job's code folder", .0.display())]
    NoFile(PathBuf),
    #[error("{} has no line that is exactly `# /// script`, so it declares no packages; check that line for trailing spaces, add packages with `uv add --script`, or use a requirements.txt", .0.display())]
    NoMetadata(PathBuf),
    #[error("uv does not support the format of {}: export its packages to a requirements.txt", .0.display())]
    UnsupportedFormat(PathBuf),
    #[error(
        "cannot choose a Python version for the job's packages; set packages.python_version in \
         the spec, or pass --python-version for a command job. Cause: {0}"
    )]
    NoPythonVersion(String),
    #[error("uv cannot resolve {} for Python {python_version}:\n{output}{hints}", file.display())]
    Unresolved {
        file: PathBuf,
        python_version: String,
        output: String,
        /// Each begins with a line break.
        hints: String,
    },
    #[error("the packages in {} need Python {required}, but the job would use {python_version}; choose another version with packages.python_version or --python-version, or change requires-python and lock again", file.display())]
    PythonTooOld {
        file: PathBuf,
        required: String,
        python_version: String,
    },
    #[error("the package at {} is not part of the job's code. Submit from a folder that contains the package, or for a script, set python.project to such a folder. Also check that .gitignore does not exclude the package", .0.display())]
    OutsideCode(PathBuf),
    #[error("the environment in {} was built with a Python that this machine does not have; install that Python version, or delete the folder to rebuild the environment", .0.display())]
    InterpreterGone(PathBuf),
    #[error("the lock file is invalid: {0}")]
    InvalidLock(String),
}
