//! Errors for datasets of image files, and helpers that format their messages.

mod defect;
mod missing;

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::document::DocumentErrors;
use convoy_common::nearest;
use convoy_common::redaction::redacted_path;
use convoy_files::{FileError, io_diagnostic};
use convoy_inputs::InputError;
use convoy_stores::StoreError;

pub use self::defect::Defect;

/// How to label images for a classifier.
pub const CLASSES_HINT: &str = "put the images in one folder per class, or write a metadata.csv \
                                with the columns file_name and label";

/// Plain text, another error, or a [`Diagnostic`] with hints. Inside [`ImagesError`] and
/// [`DataError`](crate::DataError) it is always a diagnostic, which `source()` passes on.
pub type Reason = Box<dyn Error + Send + Sync>;

/// Why an image dataset can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ImagesError {
    /// An error that no caller tells apart from others.
    #[error("{0}")]
    Invalid(#[source] Reason),
    /// The images are not sorted into class folders.
    #[error("{0}")]
    NoClasses(#[source] Reason),
    /// A file or folder can't be read.
    #[error("cannot read {path:?}: {reason}")]
    Io {
        path: PathBuf,
        #[source]
        reason: Reason,
    },
    /// A manifest has an unsupported text encoding.
    #[error(transparent)]
    Encoding(#[from] DocumentErrors),
    /// A line of a manifest (a table or list that names images) is invalid.
    #[error(
        "{path:?}, line {line}: {reason}",
        path = redacted_path(.path)
    )]
    Manifest {
        path: PathBuf,
        /// Starts at 1.
        line: u64,
        #[source]
        reason: Reason,
    },
    /// Any other problem with an archive, or with a file or folder of labels.
    #[error(
        "{path:?} can't be used: {reason}",
        path = redacted_path(.path)
    )]
    Unusable {
        path: PathBuf,
        #[source]
        reason: Reason,
    },

    /// A file can't be written.
    #[error(transparent)]
    File(#[from] FileError),
    /// Images can't be downloaded.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The input store failed to save a file list or a download.
    #[error(transparent)]
    Input(#[from] InputError),
    /// A sample's file is corrupt. `data.on_broken` decides whether to skip it.
    #[error("{path:?} can't be used: {defect}; {}", .defect.hint())]
    Broken {
        path: PathBuf,
        #[source]
        defect: Defect,
    },
}

impl From<Diagnostic> for ImagesError {
    fn from(diagnostic: Diagnostic) -> Self {
        Self::Invalid(diagnostic.into())
    }
}

impl ImagesError {
    /// Whether a store denies access in a way that often ends, as after keys have expired.
    #[must_use]
    pub fn is_temporary_denial(&self) -> bool {
        matches!(
            self,
            Self::Store(StoreError::Forbidden {
                is_temporary: true,
                ..
            })
        )
    }

    /// Returns a closure for `map_err` that adds `path` to an I/O error.
    pub fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        |source| {
            let is_missing = source.kind() == io::ErrorKind::NotFound;
            let reason = match is_missing.then(|| path.read_link()) {
                Some(Ok(target)) => {
                    let headline = format!("it is a link to {target:?}, which is missing");
                    Diagnostic::error(Code::FILE_NOT_FOUND, headline)
                        .hint("restore the files that the links point to, or delete the links")
                }
                Some(Err(_)) | None => io_diagnostic(&source),
            };
            let reason = reason.into();
            Self::Io { path, reason }
        }
    }

    /// `key` is the spec key that names the path, here and in the next constructors.
    pub(crate) fn missing(key: &str, path: &Path) -> Self {
        let headline = format!("{}: there is no such file or folder", subject(key, path));
        Diagnostic::error(Code::FILE_NOT_FOUND, headline)
            .hint(missing::hint(key, path))
            .into()
    }

    pub(crate) fn no_images(key: &str, path: &Path) -> Self {
        invalid(format!("{}: there are no images in it", subject(key, path)))
            .hint("the supported formats are JPEG, PNG, WebP, BMP, TIFF and GIF")
            .into()
    }

    pub(crate) fn no_classes(key: &str, path: &Path) -> Self {
        let headline = format!(
            "{}: its images are not in class folders",
            subject(key, path)
        );
        Self::NoClasses(invalid(headline).hint(CLASSES_HINT).into())
    }

    /// `splits` lists the names of the subfolders.
    pub(crate) fn holds_splits(key: &str, path: &Path, splits: &str) -> Self {
        let headline = format!(
            "{}: this folder holds the splits {splits}, not classes",
            subject(key, path)
        );
        invalid(headline).hint("use the path of one split").into()
    }

    pub(crate) fn download_too_large(error: &InputError) -> Self {
        let mut diagnostic = Diagnostic::from_error(error);
        diagnostic.code = Code::MACHINE_RESOURCES;
        let hint = "set data.stream = true in the spec to stream the data instead of downloading \
                    all of it";
        diagnostic.hint(hint).into()
    }

    pub(crate) fn too_deep(path: &Path, levels: usize) -> Self {
        invalid(format!("{path:?} is more than {levels} folders deep"))
            .hint("check for a symlink loop")
            .into()
    }

    pub(crate) fn one_class(path: &Path, class: &str) -> Self {
        let path = redacted_path(path);
        invalid(format!("{path:?}: all images are of the class {class:?}"))
            .hint("a classifier needs two or more classes")
            .into()
    }
}

/// How a message refers to `path`. A `key` of several words is a description, not a spec key.
fn subject(key: &str, path: &Path) -> String {
    match key.contains(' ') {
        true => format!("{path:?}"),
        false => format!("{key} = {path:?}"),
    }
}

/// The name in the folder of the missing `path` that the user may have meant.
fn similar_name(path: &Path) -> Option<String> {
    const MAX_ENTRIES: usize = 1_000;
    let missing = path.file_name()?.to_str()?;
    let entries = Path::new(".")
        .join(path.parent()?)
        .read_dir()
        .ok()?
        .take(MAX_ENTRIES)
        .flatten();
    let names = Vec::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
    let others = names
        .iter()
        .map(String::as_str)
        .filter(|name| *name != missing);
    nearest(missing, others).map(str::to_owned)
}

/// Formats the first few `names` for a message, followed by "and N more".
pub fn format_names(names: &[String]) -> String {
    const MAX_NAMES: usize = 10;
    let quoted = names
        .iter()
        .take(MAX_NAMES)
        .map(|name| quote_truncated(name));
    let mut text = quoted.collect::<Vec<_>>().join(", ");
    if names.len() > MAX_NAMES {
        text += &format!(" and {} more", names.len() - MAX_NAMES);
    }
    text
}

/// An error in the dataset, to which hints can be added.
pub fn invalid(headline: impl Display) -> Diagnostic {
    Diagnostic::error(Code::INVALID_DATA, headline)
}

fn with_code(reason: Reason) -> Reason {
    match reason.is::<Diagnostic>() {
        true => reason,
        false => invalid(reason).into(),
    }
}

pub fn unusable(path: &Path, reason: impl Into<Reason>) -> ImagesError {
    ImagesError::Unusable {
        path: path.to_path_buf(),
        reason: with_code(reason.into()),
    }
}

pub(crate) fn line_error(path: &Path, line: u64, reason: impl Into<Reason>) -> ImagesError {
    ImagesError::Manifest {
        path: path.to_path_buf(),
        line,
        reason: with_code(reason.into()),
    }
}

/// Quotes arbitrary text for a message, truncating it if it is long.
pub fn quote_truncated(name: &str) -> String {
    const MAX_CHARS: usize = 80;
    match name.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{:?}...", &name[..end]),
        None => format!("{name:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DataError;

    #[test]
    fn errors_pass_on_their_code_and_hints() {
        let path = Path::new("a");
        let cases = [
            (
                ImagesError::missing("data.train", path),
                Code::FILE_NOT_FOUND,
                1,
            ),
            (unusable(path, "it is empty"), Code::INVALID_DATA, 0),
            (
                line_error(path, 2, invalid("no label").hint("add one")),
                Code::INVALID_DATA,
                1,
            ),
            (
                Defect::Image("truncated".to_owned()).into_error(path),
                Code::DATA_QUALITY,
                1,
            ),
        ];
        for (error, code, hints) in cases {
            let error = DataError::from(error);
            let diagnostic = Diagnostic::from_error(&error);
            assert_eq!(diagnostic.to_string(), error.to_string());
            assert_eq!((diagnostic.code, diagnostic.hints.len()), (code, hints));
        }
    }
}
