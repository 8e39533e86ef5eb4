//! What can be wrong with one file, whatever else there is.

use std::io;
use std::path::PathBuf;

use convoy_common::placeholder::PlaceholderFile;
use convoy_files::FileError;

use crate::error::DataError;

/// What is wrong with one file.
#[derive(Debug, thiserror::Error)]
pub enum FileProblem {
    /// It isn't there.
    #[error(
        "the file does not exist; run `cargo xtask quickstart` to fetch the dataset of the examples, or correct the path"
    )]
    Missing,
    /// It isn't in the folder of a dataset.
    #[error(
        "the file does not exist; data.folder must be the folder that {archive} unpacks to, {unpacked}"
    )]
    MissingInFolder {
        /// Name of the dataset's archive.
        archive: &'static str,
        /// Name of the folder in it.
        unpacked: &'static str,
    },
    /// The folder holds the dataset for Python.
    #[error(
        "the folder holds the Python version of the dataset; the binary one is read: fetch {archive} and unpack it"
    )]
    PythonVersion {
        /// Name of the right archive.
        archive: &'static str,
    },
    /// It isn't what its name says.
    #[error("{0}")]
    Impostor(PlaceholderFile),
    /// A folder, a pipe, a device.
    #[error("this is no regular file; correct the path")]
    NotAFile,
    /// The operating system refused.
    #[error("cannot {operation}: {source}")]
    Io {
        /// What was tried.
        operation: &'static str,
        /// Why not.
        source: io::Error,
    },
    /// It can't be mapped.
    #[error("cannot map into memory: {0}")]
    Map(#[source] mmap_io::MmapIoError),
    /// The compressed stream is broken.
    #[error("cannot decompress: {0}; the file is damaged, fetch it again")]
    Gzip(#[source] io::Error),
    /// The decompressed file can't be written.
    #[error("cannot keep the decompressed file: {0}")]
    Decompressed(#[source] FileError),
    /// The file beside the `.gz` is not what is inside the `.gz`.
    #[error(
        "it should be the decompressed {gz:?}, but {difference}; delete it, it will be made again"
    )]
    Stale {
        /// The compressed file.
        gz: PathBuf,
        /// In which way it differs.
        difference: String,
    },
    /// Shorter than a header.
    #[error(
        "truncated: {actual} bytes are fewer than the {expected} of an IDX header; fetch it again"
    )]
    HeaderTruncated {
        /// Bytes of the header.
        expected: u64,
        /// Bytes that are there.
        actual: u64,
    },
    /// It doesn't start as IDX files do.
    #[error(
        "not an IDX file: it starts with {found:02x?}, not with 00 00 08{}",
        gzip_hint(found)
    )]
    NotIdx {
        /// The first four bytes.
        found: [u8; 4],
    },
    /// IDX, but of other numbers.
    #[error(
        "its elements have IDX type {found:#04x}; images must be unsigned bytes (0x08), labels integers of at most 32 bits"
    )]
    ElementType {
        /// Third byte of the file.
        found: u8,
    },
    /// Labels where images should be, or the other way round.
    #[error(
        "it has {found} dimensions, but {content} have {expected}; are the paths of images and labels swapped?"
    )]
    Dimensions {
        /// "images" or "labels".
        content: &'static str,
        /// How many they have.
        expected: u8,
        /// Fourth byte of the file.
        found: u8,
    },
    /// The header is written the wrong way round.
    #[error(
        "the numbers of its header are in little-endian byte order; IDX has them big-endian: write them with struct.pack(\">I\", ...), \
         or as \">u4\" of numpy"
    )]
    LittleEndian,
    /// More than labels.
    #[error(
        "it has {columns} numbers for each sample; labels are one: write the number of each sample's class"
    )]
    LabelColumns {
        /// How many.
        columns: u32,
    },
    /// Four dimensions, none of them the channels.
    #[error(
        "its samples are {first} x {second} x {third}: one of the outer sides must be the channels, at most {limit}"
    )]
    NoChannels {
        /// Second dimension of the file.
        first: u32,
        /// Third dimension.
        second: u32,
        /// Fourth dimension.
        third: u32,
        /// Most channels.
        limit: u32,
    },
    /// Nothing in it.
    #[error("it holds no samples")]
    NoSamples,
    /// Images without pixels.
    #[error("its images are {height} x {width} pixels: both sides must be at least 1")]
    NoPixels {
        /// Rows.
        height: u32,
        /// Columns.
        width: u32,
    },
    /// Larger than anything this format is used for.
    #[error(
        "its images are {height} x {width} pixels; sides above {limit} are refused: the header is probably damaged"
    )]
    SideTooLarge {
        /// Rows.
        height: u32,
        /// Columns.
        width: u32,
        /// The longest side allowed.
        limit: u32,
    },
    /// More than may be decompressed.
    #[error(
        "its header announces {bytes} bytes decompressed; at most {limit} are allowed {place}; decompress it yourself and name that file"
    )]
    TooLarge {
        /// Bytes of header and samples.
        bytes: u64,
        /// The most allowed.
        limit: u64,
        /// "on disk" or "in memory".
        place: &'static str,
    },
    /// Fewer bytes than the header promises.
    #[error("truncated: the header announces {expected} bytes, {actual} are there; fetch it again")]
    Truncated {
        /// Bytes of header and samples.
        expected: u64,
        /// Bytes that are there.
        actual: u64,
    },
    /// More bytes than the header promises.
    #[error(
        "the header announces {expected} bytes, but {actual} are there; the file is damaged, fetch it again"
    )]
    TrailingBytes {
        /// Bytes of header and samples.
        expected: u64,
        /// Bytes that are there, as far as they were read.
        actual: u64,
    },
    /// Not a whole number of records.
    #[error(
        "truncated: {expected} bytes would be {} records of {record_bytes} bytes, {actual} are there; fetch it again",
        expected / record_bytes
    )]
    PartOfRecord {
        /// Bytes of the records that are there, with the last one whole.
        expected: u64,
        /// Bytes that are there.
        actual: u64,
        /// Bytes of a record.
        record_bytes: u64,
    },
    /// A label that the format doesn't have.
    #[error(
        "label {label} of record {record}: {format} has labels 0 to {largest}; the file is damaged or of another format"
    )]
    NoSuchLabel {
        /// The first such record, from 0.
        record: usize,
        /// Its label.
        label: u8,
        /// Name of the format.
        format: &'static str,
        /// The largest label it has.
        largest: u32,
    },
    /// A label the model has no output for.
    #[error("label {label} of sample {index} is out of range: model.classes = {classes} allows 0 to {}; set model.classes to the number of classes in the data, or correct the file", classes.saturating_sub(1))]
    LabelOutOfRange {
        /// The first such sample, from 0.
        index: usize,
        /// Its label.
        label: i64,
        /// As the spec says it.
        classes: u32,
    },
}

impl FileProblem {
    /// The error that also names the file.
    pub(crate) fn of(self, file: &crate::storage::NamedFile<'_>) -> DataError {
        DataError::File {
            key: file.key,
            path: file.path.to_path_buf(),
            problem: self,
        }
    }
}

fn gzip_hint(start: &[u8; 4]) -> &'static str {
    if start.starts_with(&[0x1f, 0x8b]) {
        "; it is gzip: give it a name that ends in .gz"
    } else {
        ""
    }
}
