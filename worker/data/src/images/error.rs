//! Errors for datasets of image files, and helpers that format their messages.

use std::io;
use std::path::{Path, PathBuf};

use convoy_common::document::DocumentErrors;
use convoy_common::redaction::redacted_path;
use convoy_files::FileError;
use convoy_inputs::InputError;
use convoy_stores::StoreError;

/// Why an image dataset can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ImagesError {
    /// The path does not exist.
    #[error("{key} = {path:?}: there is no such file or folder; correct the path")]
    Missing {
        /// The spec key that names the path.
        key: &'static str,
        path: PathBuf,
    },
    /// A file or folder can't be read.
    #[error("cannot read {path:?}: {source}")]
    Io { path: PathBuf, source: io::Error },
    /// The images are not sorted into class folders.
    #[error(
        "{key} = {path:?}: its images are not in class folders; put the images in one folder per class, or write a metadata.csv with \
         the columns file_name and label"
    )]
    NoClasses {
        /// The spec key that names the path.
        key: &'static str,
        path: PathBuf,
    },
    /// The archive format is not supported.
    #[error(
        "{key} = {path:?}: only .zip and .tar archives can be read directly; unpack this archive and use the extracted folder"
    )]
    Archive {
        /// The spec key that names the path.
        key: &'static str,
        path: PathBuf,
    },
    /// The folder contains splits instead of classes.
    #[error(
        "{key} = {path:?}: this folder holds the splits {splits}, not classes; use the path of \
         one split"
    )]
    Splits {
        /// The spec key that names the path.
        key: &'static str,
        path: PathBuf,
        /// Names of the subfolders.
        splits: String,
    },
    /// The folder contains no images.
    #[error(
        "{key} = {path:?}: there are no images in it; the supported formats are JPEG, PNG, WebP, BMP, TIFF and GIF"
    )]
    NoImages {
        /// The spec key that names the path.
        key: &'static str,
        path: PathBuf,
    },
    /// Folders are nested too deeply, probably through a symlink cycle.
    #[error("{path:?} is more than {levels} folders deep; check for a symlink loop")]
    TooDeep {
        path: PathBuf,
        /// The depth limit.
        levels: usize,
    },
    /// All images have the same class.
    #[error(
        "{path:?}: all images are of the class {class:?}; a classifier needs two or more classes",
        path = redacted_path(.path)
    )]
    OneClass {
        /// The training images.
        path: PathBuf,
        class: String,
    },
    /// The data has more classes than the network.
    #[error(
        "{path:?} has {found} classes, but model.classes = {classes}; remove model.classes to get \
         one output per class",
        path = redacted_path(.path)
    )]
    TooManyClasses {
        /// The training images.
        path: PathBuf,
        found: u32,
        /// The spec's `model.classes`.
        classes: u32,
    },
    /// An evaluation image has a class that no training image has.
    #[error(
        "{path:?}: the class {class:?} does not occur in the training data; the classes are {known}",
        path = redacted_path(.path)
    )]
    UnknownClass {
        /// The test images, or their manifest.
        path: PathBuf,
        class: String,
        /// The training classes, truncated for display.
        known: String,
    },
    /// There are too few images to give every split at least one.
    #[error(
        "{path:?} has too few images: the {split} split would be empty; add images, or change data.test_share or data.validation_share",
        path = redacted_path(.path)
    )]
    EmptySplit {
        path: PathBuf,
        /// "training", "test" or "validation".
        split: &'static str,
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
        /// The problem and a hint.
        reason: String,
    },
    /// A file in a shard pattern does not exist.
    #[error("the shard {path:?} does not exist; correct the pattern")]
    MissingShard {
        /// The first missing file.
        path: PathBuf,
    },
    /// Any other problem with an archive, or with a file or folder of labels.
    #[error(
        "{path:?} can't be used: {reason}",
        path = redacted_path(.path)
    )]
    Unusable {
        path: PathBuf,
        /// The problem and a hint.
        reason: String,
    },

    /// The network declares a task, but the data format provides only classes.
    #[error(
        "a model that declares its own inputs or targets, such as boxes or masks, needs data.format = \"images\""
    )]
    TaskNeedsImages,
    /// A file can't be written.
    #[error(transparent)]
    File(#[from] FileError),
    /// Images can't be downloaded.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The input store failed to save a file list or a download.
    #[error(transparent)]
    Input(#[from] InputError),
    /// A download does not fit the input store.
    #[error(
        "{0}; or set data.stream = true in the spec to stream the data instead of downloading all of it"
    )]
    DownloadTooLarge(InputError),
    /// A sample's file is corrupt. `data.on_broken` decides whether to skip it.
    #[error("{path:?} can't be used: {defect}; {}", .defect.hint())]
    Broken { path: PathBuf, defect: Defect },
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
        |source| Self::Io { path, source }
    }
}

/// What is wrong with the content of one file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Defect {
    /// An image that can't be decoded.
    #[error("{0}")]
    Image(String),
    /// A mask that can't be decoded into numbers.
    #[error("{0}")]
    Mask(String),
    /// A mask or boxes that were made for an image of another size.
    #[error("{0}")]
    Size(String),
    /// A readable mask with values or colours that are neither a class nor ignored.
    #[error("{reason}")]
    UnknownClass {
        /// The largest such value; 0 for colours.
        value: u16,
        reason: String,
        /// See [`Defect::hint`].
        hint: String,
    },
}

impl Defect {
    /// How the user can fix the defect.
    #[must_use]
    pub fn hint(&self) -> String {
        match self {
            Self::Image(_) | Self::Mask(_) | Self::Size(_) => {
                "replace or delete broken files, or skip them with data.on_broken = \"skip\""
                    .to_owned()
            }
            Self::UnknownClass { hint, .. } => hint.clone(),
        }
    }

    pub fn into_error(self, path: &Path) -> ImagesError {
        let path = path.to_path_buf();
        ImagesError::Broken { path, defect: self }
    }
}

impl From<String> for Defect {
    fn from(reason: String) -> Self {
        Self::Image(reason)
    }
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

pub fn unusable(path: &Path, reason: impl ToString) -> ImagesError {
    ImagesError::Unusable {
        path: path.to_path_buf(),
        reason: reason.to_string(),
    }
}

pub(crate) fn line_error(path: &Path, line: u64, reason: String) -> ImagesError {
    ImagesError::Manifest {
        path: path.to_path_buf(),
        line,
        reason,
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
