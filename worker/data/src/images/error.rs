//! What can be wrong with images that are files of their own.

use std::io;
use std::path::{Path, PathBuf};

use convoy_common::document::DocumentErrors;
use convoy_common::redaction::redacted_path;

use super::recognition::LabelKind;
use convoy_files::FileError;
use convoy_inputs::InputError;
use convoy_stores::StoreError;

/// Why images can't be trained on.
#[derive(Debug, thiserror::Error)]
pub enum ImagesError {
    /// There is neither a file nor a folder.
    #[error("{key} = {path:?}: there is no such file or folder; correct the path")]
    Missing {
        /// Where the job spec names it.
        key: &'static str,
        /// The path.
        path: PathBuf,
    },
    /// The operating system refused.
    #[error("cannot read {path:?}: {source}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// A folder of images that nobody sorted.
    #[error(
        "{key} = {path:?}: its images lie beside each other; put those of each class into a folder named after it, or write a metadata.csv with \
         the columns file_name and label"
    )]
    NoClasses {
        /// Where the job spec names it.
        key: &'static str,
        /// The folder.
        path: PathBuf,
    },
    /// An archive of a format that is not read.
    #[error(
        "{key} = {path:?}: unpack this archive and name its folder; only .zip and .tar files are read as they are"
    )]
    Archive {
        /// Where the job spec names it.
        key: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// The folder above the splits.
    #[error("{key} = {path:?}: it holds the splits {splits}, not classes; name one of them")]
    Splits {
        /// Where the job spec names it.
        key: &'static str,
        /// The folder.
        path: PathBuf,
        /// Names of the folders in it.
        splits: String,
    },
    /// No image at all.
    #[error("{key} = {path:?}: there are no images in it (JPEG, PNG, WebP, BMP, TIFF or GIF)")]
    NoImages {
        /// Where the job spec names it.
        key: &'static str,
        /// The folder.
        path: PathBuf,
    },
    /// Folders within folders without end.
    #[error("{path:?} lies more than {levels} folders deep; is there a link to a folder above it?")]
    TooDeep {
        /// The folder.
        path: PathBuf,
        /// Levels that are looked at.
        levels: usize,
    },
    /// Nothing to tell apart.
    #[error(
        "{path:?}: all images are of the class {class:?}; a network needs two or more to tell apart",
        path = redacted_path(.path)
    )]
    OneClass {
        /// The training images.
        path: PathBuf,
        /// Its name.
        class: String,
    },
    /// More classes than the network has.
    #[error(
        "{path:?} has {found} classes, but model.classes = {classes}; leave model.classes out to have one output for each class",
        path = redacted_path(.path)
    )]
    TooManyClasses {
        /// The training images.
        path: PathBuf,
        /// How many there are.
        found: u32,
        /// As the spec says it.
        classes: u32,
    },
    /// A class that nobody can learn.
    #[error(
        "{path:?}: no training image is of the class {class:?}; the classes are {known}",
        path = redacted_path(.path)
    )]
    UnknownClass {
        /// The test images, or their manifest.
        path: PathBuf,
        /// Its name.
        class: String,
        /// All names, as far as they fit.
        known: String,
    },
    /// A share of few files may be none.
    #[error(
        "{path:?} has too few images: the {split} split would be empty; add images, or change data.test_share or data.validation_share",
        path = redacted_path(.path)
    )]
    EmptySplit {
        /// The images.
        path: PathBuf,
        /// "training", "test" or "validation".
        split: &'static str,
    },
    /// A manifest of another encoding.
    #[error(transparent)]
    Encoding(#[from] DocumentErrors),
    /// A line of a manifest that can't be used.
    #[error(
        "{path:?}, line {line}: {reason}",
        path = redacted_path(.path)
    )]
    Manifest {
        /// The manifest.
        path: PathBuf,
        /// From 1.
        line: u64,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// One of several files.
    #[error("there is no {path:?}; correct the pattern")]
    MissingShard {
        /// The first that is missing.
        path: PathBuf,
    },
    /// An archive, or a file or folder with targets, that can't be used.
    #[error(
        "{path:?} can't be used: {reason}",
        path = redacted_path(.path)
    )]
    Unusable {
        /// The file.
        path: PathBuf,
        /// Why not, and what to do.
        reason: String,
    },
    /// The layout of a dataset can't be told.
    #[error("{path:?}: {reason}", path = redacted_path(.path))]
    Unrecognised {
        /// What the user named.
        path: PathBuf,
        /// What was found, and how to choose.
        reason: String,
        /// The labels that it has, if they are for another task.
        other: Option<LabelKind>,
    },
    /// A network with a task, and data that have nothing but classes.
    #[error("a network that declares inputs or targets needs data.format = \"images\"")]
    TaskNeedsImages,
    /// A file can't be written.
    #[error(transparent)]
    File(#[from] FileError),
    /// Images can't be downloaded.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Their list or a download can't be kept.
    #[error(transparent)]
    Input(#[from] InputError),
    /// A file of a sample that `data.on_broken` decides about.
    #[error("{path:?} can't be used: {defect}; {}", .defect.cure())]
    Broken {
        /// The file.
        path: PathBuf,
        /// Why not.
        defect: Defect,
    },
}

impl ImagesError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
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
    /// A sound mask with values or colours that are neither a class nor ignored.
    #[error("{reason}")]
    UnknownClass {
        /// The largest such value; 0 for colours.
        value: u16,
        /// What was found.
        reason: String,
        /// See [`Defect::cure`].
        cure: String,
    },
}

impl Defect {
    /// What the user can do about it.
    #[must_use]
    pub fn cure(&self) -> String {
        match self {
            Self::Image(_) | Self::Mask(_) | Self::Size(_) => {
                "replace or delete each such file; a job can leave it out with data.on_broken = \"skip\"".to_owned()
            }
            Self::UnknownClass { cure, .. } => cure.clone(),
        }
    }

    pub(crate) fn at(self, path: &Path) -> ImagesError {
        let path = path.to_path_buf();
        ImagesError::Broken { path, defect: self }
    }
}

impl From<String> for Defect {
    fn from(reason: String) -> Self {
        Self::Image(reason)
    }
}

/// The first of `names` as a list in a sentence.
pub(crate) fn listed(names: &[String]) -> String {
    const MOST: usize = 10;
    let shown = names.iter().take(MOST).map(|name| cut(name));
    let mut text = shown.collect::<Vec<_>>().join(", ");
    if names.len() > MOST {
        text += &format!(" and {} more", names.len() - MOST);
    }
    text
}

pub(crate) fn unusable(path: &Path, reason: impl ToString) -> ImagesError {
    ImagesError::Unusable {
        path: path.to_path_buf(),
        reason: reason.to_string(),
    }
}

pub(crate) fn wrong(path: &Path, line: u64, reason: String) -> ImagesError {
    ImagesError::Manifest {
        path: path.to_path_buf(),
        line,
        reason,
    }
}

/// What may be no name at all, short enough for a message.
pub(crate) fn cut(name: &str) -> String {
    const SHOWN: usize = 80;
    match name.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{:?}...", &name[..end]),
        None => format!("{name:?}"),
    }
}
