//! Errors in a single IDX or CIFAR data file.

use std::io;
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::placeholder::PlaceholderFile;
use convoy_common::redaction::redacted_path;
use convoy_files::FileError;

use crate::error::DataError;

/// An error in one data file. It gets its path and its hint on becoming a [`DataError`].
#[derive(Debug, thiserror::Error)]
pub enum FileProblem {
    #[error("the file does not exist")]
    Missing,
    /// The file is missing from the dataset's folder.
    #[error("the file does not exist")]
    MissingInFolder {
        /// Name of the dataset's archive.
        archive: &'static str,
        /// Name of the folder that the archive unpacks to.
        unpacked: &'static str,
    },
    /// The folder holds the Python version of the dataset instead of the binary one.
    #[error("the folder holds the Python version of the dataset")]
    PythonVersion {
        /// Name of the archive with the binary version.
        archive: &'static str,
    },
    /// The file's content is not what its name suggests.
    #[error("{0}")]
    Placeholder(PlaceholderFile),
    /// The path is a folder, pipe or device.
    #[error("this is not a regular file")]
    NotAFile,
    #[error("cannot {operation}: {source}")]
    Io {
        operation: &'static str,
        source: io::Error,
    },
    #[error("cannot map the file into memory: {0}")]
    Map(#[source] mmap_io::MmapIoError),
    /// The compressed stream is broken.
    #[error("cannot decompress: {0}")]
    Gzip(#[source] io::Error),
    /// The decompressed file can't be written.
    #[error("cannot save the decompressed file: {0}")]
    Decompressed(#[source] FileError),
    /// The cached decompressed copy does not match the content of the `.gz`.
    #[error("this file should be a decompressed copy of {gz:?}, but {difference}")]
    Stale {
        /// The compressed file.
        gz: PathBuf,
        difference: String,
    },
    /// The file is shorter than an IDX header.
    #[error("truncated: an IDX header needs {expected} bytes, but the file has {actual}")]
    HeaderTruncated {
        /// Header size in bytes.
        expected: u64,
        /// File size in bytes.
        actual: u64,
    },
    /// The file lacks the IDX magic number.
    #[error("not an IDX file: it starts with {found:02x?}, not with 00 00 08")]
    NotIdx {
        /// The first four bytes.
        found: [u8; 4],
    },
    /// An IDX file with an unsupported element type.
    #[error(
        "its elements have IDX type {found:#04x}; images must be unsigned bytes (0x08), and \
         labels must be integers of at most 32 bits"
    )]
    ElementType {
        /// Third byte of the file.
        found: u8,
    },
    /// Labels where images should be, or the other way round.
    #[error("it has {found} dimensions, but {content} have {expected}")]
    Dimensions {
        /// "images" or "labels".
        content: &'static str,
        /// The number of dimensions that `content` should have.
        expected: u8,
        /// Fourth byte of the file.
        found: u8,
    },
    #[error("its header is little-endian, but IDX requires big-endian")]
    LittleEndian,
    /// The label file has several values per sample.
    #[error("it has {columns} numbers for each sample, but a label must be a single class index")]
    LabelColumns { columns: u32 },
    /// The file has four dimensions, but neither the second nor the fourth can be the channel axis.
    #[error(
        "its samples are {first} x {second} x {third}, but the first or last dimension must be \
         the number of channels, which is at most {limit}"
    )]
    NoChannels {
        /// Second dimension of the file.
        first: u32,
        /// Third dimension.
        second: u32,
        /// Fourth dimension.
        third: u32,
        /// Maximum number of channels.
        limit: u32,
    },
    #[error("it holds no samples")]
    NoSamples,
    #[error("its images are {height} x {width} pixels: both sides must be at least 1")]
    NoPixels { height: u32, width: u32 },
    /// The images are implausibly large for this format.
    #[error(
        "its images are {height} x {width} pixels, but the limit is {limit} per side: the header is probably damaged"
    )]
    SideTooLarge {
        height: u32,
        width: u32,
        /// The longest side allowed.
        limit: u32,
    },
    /// The decompressed size exceeds the limit.
    #[error(
        "its header declares {bytes} bytes of decompressed data, but at most {limit} are allowed \
         {destination}"
    )]
    TooLarge {
        /// Size of the header and samples.
        bytes: u64,
        /// Maximum size in bytes.
        limit: u64,
        /// "on disk" or "in memory".
        destination: &'static str,
    },
    /// Fewer bytes than the header promises.
    #[error("truncated: the header declares {expected} bytes, but the file has {actual}")]
    Truncated {
        /// Size of the header and samples in bytes.
        expected: u64,
        /// File size in bytes.
        actual: u64,
    },
    /// More bytes than the header promises.
    #[error("the header declares {expected} bytes, but the file has {actual}")]
    TrailingBytes {
        /// Size of the header and samples in bytes.
        expected: u64,
        /// Bytes read; the file may be longer still.
        actual: u64,
    },
    /// The file ends in the middle of a record.
    #[error(
        "truncated: expected {expected} bytes ({} records of {record_bytes} bytes), but the file \
         has {actual}",
        expected / record_bytes
    )]
    PartialRecord {
        /// The file size rounded up to whole records.
        expected: u64,
        /// File size in bytes.
        actual: u64,
        record_bytes: u64,
    },
    /// A label that the format doesn't have.
    #[error(
        "label {label} of record {record} is out of range: {format} has labels 0 to {largest}; the file is damaged or of another format"
    )]
    NoSuchLabel {
        /// Index of the first invalid record.
        record: usize,
        label: u8,
        /// Name of the format.
        format: &'static str,
        /// The format's largest label.
        largest: u32,
    },
    /// A label the model has no output for.
    #[error(
        "label {label} of sample {index} is out of range: model.classes = {classes} allows 0 to {}",
        classes.saturating_sub(1)
    )]
    LabelOutOfRange {
        /// Index of the first invalid sample.
        index: usize,
        label: i64,
        /// The value of `model.classes`.
        classes: u32,
    },
}

impl FileProblem {
    /// Adds the file's path and spec key.
    pub(crate) fn in_file(self, file: &crate::storage::NamedFile<'_>) -> DataError {
        self.into_error(&format!("{} = {:?}", file.key, redacted_path(file.path)))
    }

    /// Adds the path of a file in `data.folder`.
    pub(crate) fn in_folder(self, path: &Path) -> DataError {
        self.into_error(&format!("{:?} (in data.folder)", redacted_path(path)))
    }

    fn into_error(self, file: &str) -> DataError {
        let code = if matches!(self, Self::Missing | Self::MissingInFolder { .. }) {
            Code::FILE_NOT_FOUND
        } else if matches!(self, Self::Io { .. } | Self::Map(_) | Self::Decompressed(_)) {
            Code::FILE_ACCESS
        } else {
            Code::INVALID_DATA
        };
        Diagnostic::error(code, format!("{file}: {self}"))
            .hints(self.hint())
            .into()
    }

    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Missing => {
                "correct the path; for the examples, `cargo xtask quickstart` downloads the dataset"
            }
            Self::MissingInFolder { archive, unpacked } => {
                &format!("data.folder must be the folder {unpacked}, extracted from {archive}")
            }
            Self::PythonVersion { archive } => {
                &format!("only the binary version is supported, so download and unpack {archive}")
            }
            Self::NotAFile => "correct the path",
            Self::Gzip(_) | Self::TrailingBytes { .. } => "the file is damaged, download it again",
            Self::Stale { .. } => "delete the copy so that it is recreated",
            Self::HeaderTruncated { .. } | Self::Truncated { .. } | Self::PartialRecord { .. } => {
                "download it again"
            }
            Self::NotIdx {
                found: [0x1f, 0x8b, ..],
            } => "it is gzip-compressed, so add .gz to its name",
            Self::Dimensions { .. } => "are the paths of images and labels swapped?",
            Self::LittleEndian => {
                "write the header with struct.pack(\">I\", ...) or the NumPy dtype \">u4\""
            }
            Self::TooLarge { .. } => "decompress it yourself and use the decompressed file",
            Self::LabelOutOfRange { .. } => {
                "set model.classes to the number of classes in the data, or correct the file"
            }
            Self::Placeholder(_)
            | Self::Io { .. }
            | Self::Map(_)
            | Self::Decompressed(_)
            | Self::NotIdx { .. }
            | Self::ElementType { .. }
            | Self::LabelColumns { .. }
            | Self::NoChannels { .. }
            | Self::NoSamples
            | Self::NoPixels { .. }
            | Self::SideTooLarge { .. }
            | Self::NoSuchLabel { .. } => return None,
        };
        Some(hint.to_owned())
    }
}
