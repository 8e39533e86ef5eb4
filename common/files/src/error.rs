//! The error type of all file operations: the operation, the path, the cause and a hint for the
//! user.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::{Code, Diagnostic};
use rustix::io::Errno;

/// The `operation` for creating a folder.
pub(crate) const CREATE_FOLDER: &str = "create folder";

/// The errors that say nothing about a file, but that its disk takes no more data.
const UNUSABLE_DISK: [io::ErrorKind; 3] = [
    io::ErrorKind::StorageFull,
    io::ErrorKind::QuotaExceeded,
    io::ErrorKind::ReadOnlyFilesystem,
];

/// An operation on a file or folder that failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}: {reason}", path.display())]
pub struct FileError {
    /// A verb: "create", "write", "replace".
    pub operation: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
    diagnosis: Diagnosis,
    /// A [`Diagnostic`] with the text of `source`, its code and the hint.
    #[source]
    reason: Box<dyn Error + Send + Sync>,
}

/// Context gathered at the time of the failure.
#[derive(Debug)]
enum Diagnosis {
    None,
    /// The file system was full, with this many bytes left.
    FreeBytes(u64),
    /// The outermost missing folder of the path. Boxed to keep enclosing error types small.
    MissingFolder(Box<Path>),
}

impl FileError {
    /// Creates the error and immediately looks up the free space or the missing folder, where
    /// relevant.
    #[must_use]
    pub fn new(operation: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        let source = source.into();
        let diagnosis = match Errno::from_io_error(&source) {
            Some(Errno::NOSPC | Errno::DQUOT) => free_bytes(path).map(Diagnosis::FreeBytes),
            Some(Errno::NOENT) => {
                missing_folder(path).map(|folder| Diagnosis::MissingFolder(folder.into()))
            }
            Some(_) | None => None,
        };
        Self::diagnosed(
            operation,
            path,
            source,
            diagnosis.unwrap_or(Diagnosis::None),
        )
    }

    fn diagnosed(
        operation: &'static str,
        path: &Path,
        source: io::Error,
        diagnosis: Diagnosis,
    ) -> Self {
        let reason = io_diagnostic(&source).hints(diagnosis.hint(operation, &source));
        Self {
            operation,
            path: path.to_path_buf(),
            source,
            diagnosis,
            reason: reason.into(),
        }
    }

    pub(crate) fn with_path(self, path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            ..self
        }
    }

    /// The free bytes on the path's file system, if the cause was a full disk.
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        match self.diagnosis {
            Diagnosis::FreeBytes(bytes) => Some(bytes),
            Diagnosis::None | Diagnosis::MissingFolder(_) => None,
        }
    }

    /// The outermost missing folder of the path, if that was the cause.
    #[must_use]
    pub fn missing_folder(&self) -> Option<&Path> {
        match &self.diagnosis {
            Diagnosis::MissingFolder(folder) => Some(folder),
            Diagnosis::None | Diagnosis::FreeBytes(_) => None,
        }
    }

    /// Like `new`, for an operation on a folder that may itself be missing.
    pub(crate) fn for_folder(
        operation: &'static str,
        folder: &Path,
        source: impl Into<io::Error>,
    ) -> Self {
        let error = Self::new(operation, folder, source);
        let absent = error.source.kind() == io::ErrorKind::NotFound && !folder.exists();
        if absent && error.missing_folder().is_none() {
            let diagnosis = Diagnosis::MissingFolder(folder.into());
            return Self::diagnosed(operation, folder, error.source, diagnosis);
        }
        error
    }
}

impl Diagnosis {
    /// How the user can fix the problem, if that is known.
    fn hint(&self, operation: &str, source: &io::Error) -> Option<String> {
        let kind = source.kind();
        let hint = if let Self::FreeBytes(free) = self {
            format!(
                "{free} bytes are free on the file system, so free up space or choose \
                 another folder"
            )
        } else if let Self::MissingFolder(folder) = self {
            format!(
                "there is no folder {}: create it, or correct the path",
                folder.display()
            )
        } else if operation == CREATE_FOLDER && kind == io::ErrorKind::NotFound {
            // The parent exists, so this is a file system like /proc that allows no new folders.
            "folders can't be created there: choose another location".to_owned()
        } else if Errno::from_io_error(source) == Some(Errno::NXIO) {
            "if this is a named pipe, start its reader first".to_owned()
        } else if kind == io::ErrorKind::ReadOnlyFilesystem {
            "the file system is read-only, so choose another folder".to_owned()
        } else if kind == io::ErrorKind::PermissionDenied {
            "change the permissions or choose another folder".to_owned()
        } else {
            return None;
        };
        Some(hint)
    }
}

/// The diagnostic that `error` was made from, or else its text with the code for its kind.
#[must_use]
pub fn io_diagnostic(error: &io::Error) -> Diagnostic {
    if let Some(inner) = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Diagnostic>())
    {
        return inner.clone();
    }
    let code = if error.kind() == io::ErrorKind::NotFound {
        Code::FILE_NOT_FOUND
    } else if error.kind() == io::ErrorKind::AlreadyExists {
        Code::FILE_EXISTS
    } else if UNUSABLE_DISK.contains(&error.kind()) {
        Code::MACHINE_RESOURCES
    } else {
        Code::FILE_ACCESS
    };
    Diagnostic::error(code, error)
}

/// The outermost ancestor of `path` that does not exist.
fn missing_folder(path: &Path) -> Option<PathBuf> {
    path.ancestors()
        .skip(1)
        .filter(|folder| !folder.as_os_str().is_empty() && !folder.exists())
        .last()
        .map(Path::to_path_buf)
}

/// Bytes an unprivileged process may still use on the file system of `path` or of its nearest
/// existing ancestor.
#[must_use]
pub fn free_bytes(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|ancestor| {
        let ancestor = if ancestor.as_os_str().is_empty() {
            Path::new(".")
        } else {
            ancestor
        };
        let stats = rustix::fs::statvfs(ancestor).ok()?;
        Some(stats.f_bavail.saturating_mul(stats.f_frsize))
    })
}
