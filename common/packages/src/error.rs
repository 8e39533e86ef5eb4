//! Why a job's packages can't be resolved or installed.

use std::fmt::Display;
use std::path::PathBuf;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_files::FileError;
use convoy_inputs::InputError;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub enum PackagesError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Store(#[from] InputError),
    NoUv(PathBuf),
    NoFile(PathBuf),
    /// A script has no inline metadata.
    NoMetadata(PathBuf),
    UnsupportedFormat(PathBuf),
    /// uv can't parse this file.
    InvalidSyntax {
        file: PathBuf,
        output: String,
    },
    NoPythonVersion(String),
    Unresolved {
        file: PathBuf,
        python_version: String,
        output: String,
        hints: Vec<String>,
    },
    PythonTooOld {
        file: PathBuf,
        required: String,
        python_version: String,
    },
    OutsideCode(PathBuf),
    InterpreterGone(PathBuf),
    InvalidLock(String),
}

impl PackagesError {
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one arm for each variant")]
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Self::File(error) => Diagnostic::from_error(error),
            Self::Store(error) => error.diagnostic(),
            Self::NoUv(name) => {
                let headline = format!("the program {} was not found", name.display());
                Diagnostic::error(Code::MISSING_PROGRAM, headline)
                    .hint("install uv with `pip install uv`, or set CONVOY_UV to its path")
            }
            Self::NoFile(file) => {
                let headline = format!("the packages file {} does not exist", file.display());
                Diagnostic::error(Code::FILE_NOT_FOUND, headline)
                    .hint("its path is relative to the job's code folder")
            }
            Self::NoMetadata(file) => error(format!(
                "{} has no line that is exactly `# /// script`, so it declares no packages",
                file.display()
            ))
            .hint("check that line for trailing spaces")
            .hint("add packages with `uv add --script`, or use a requirements.txt"),
            Self::UnsupportedFormat(file) => error(format!(
                "uv does not support the format of {}",
                file.display()
            ))
            .hint("export its packages to a requirements.txt"),
            Self::InvalidSyntax { file, output } => {
                let file = file.display();
                uv_error(format!("uv cannot read {file}"), output)
                    .hint(format!("correct the mistake that uv reports in {file}"))
            }
            Self::NoPythonVersion(output) => {
                let headline = "cannot choose a Python version for the job's packages";
                uv_error(headline, output).hint(
                    "set packages.python_version in the spec, or pass --python-version for a \
                     command job",
                )
            }
            Self::Unresolved {
                file,
                python_version,
                output,
                hints,
            } => {
                let file = file.display();
                let headline = format!("uv cannot resolve {file} for Python {python_version}");
                uv_error(headline, output).hints(hints)
            }
            Self::PythonTooOld {
                file,
                required,
                python_version,
            } => error(format!(
                "the packages in {} need Python {required}, but the job would use {python_version}",
                file.display()
            ))
            .hint("choose another version with packages.python_version or --python-version")
            .hint("or change requires-python and lock again"),
            Self::OutsideCode(path) => {
                let path = path.display();
                error(format!(
                    "the package at {path} is not part of the job's code"
                ))
                .hint(
                    "submit from a folder that contains the package, or for a script, set \
                         python.project to such a folder",
                )
                .hint("check that .gitignore does not exclude the package")
            }
            Self::InterpreterGone(folder) => error(format!(
                "the environment in {} was built with a Python that this machine does not have",
                folder.display()
            ))
            .hint("install that Python version, or delete the folder to rebuild the environment"),
            Self::InvalidLock(reason) => error(format!("the lock file is invalid: {reason}")),
        }
    }
}

fn error(headline: impl Display) -> Diagnostic {
    Diagnostic::error(Code::PACKAGES, headline)
}

/// An error that shows what uv printed.
fn uv_error(headline: impl Display, output: &str) -> Diagnostic {
    let mut diagnostic = error(headline);
    diagnostic.place_mut().trace = Some(output.to_owned());
    diagnostic
}
