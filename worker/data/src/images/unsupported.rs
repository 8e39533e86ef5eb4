//! Detects unsupported dataset formats, so that errors can explain how to convert them.

use std::path::{Path, PathBuf};

use convoy_common::diagnostic::Diagnostic;

use super::error::{ImagesError, format_names, invalid, unusable};
use super::folders::all_files;
use super::lookup::file_name;
use crate::files::Files;
use crate::files::archive::Format;

/// Extensions, the name of the format, and the hint.
const FORMATS: [(&[&str], &str, &str); 5] = [
    (
        &["tfrecord", "tfrecords", "tfrec", "record"],
        "TFRecord",
        "read the records with tf.data.TFRecordDataset, and save the images in one folder per \
         class, or as WebDataset or Parquet",
    ),
    (
        &["arrow", "feather"],
        "Arrow",
        "convert each split to Parquet, for example with \
         datasets.load_from_disk(FOLDER).to_parquet(\"train.parquet\") or \
         pyarrow.parquet.write_table",
    ),
    (
        &["h5", "hdf5", "npy", "npz", "pkl"],
        "HDF5, NumPy or pickle",
        "load the arrays in Python, and save each image as a PNG file in a folder for its class",
    ),
    (
        &["mdb", "rec", "beton", "mds"],
        "LMDB, RecordIO, FFCV or MDS",
        "read it with the library that wrote it, and save the images in a folder for each class",
    ),
    (
        &["tgz", "tar.gz", "tar.xz", "tar.bz2", "7z", "rar"],
        "a compressed archive",
        "unpack it first (if it holds one class, into a folder named after that class)",
    ),
];

/// If one of `files` is in a known unsupported format, returns a message with a conversion hint.
pub fn describe(files: &[PathBuf]) -> Option<Diagnostic> {
    FORMATS.iter().find_map(|(extensions, format, hint)| {
        let file = files.iter().find(|file| {
            // Also try the name without a shard suffix, as in `train.tfrecord-00000-of-00004`.
            let name = file_name(file).to_lowercase().replace("-of-", "");
            let name = name.trim_end_matches(|ch: char| ch.is_ascii_digit() || ch == '*');
            let names = [
                name.trim_end_matches('-').to_owned(),
                file_name(file).to_lowercase(),
            ];
            extensions.iter().any(|extension| {
                names
                    .iter()
                    .any(|name| name.ends_with(&format!(".{extension}")))
            })
        })?;
        Some(
            invalid(format!(
                "{:?} is {format}, which is not supported",
                file_name(file)
            ))
            .hint(hint),
        )
    })
}

/// The message for a dataset that seems to have one archive per class. Used when the archived
/// images have neither labels nor folders.
pub(super) fn archive_per_class(files: &[PathBuf]) -> Option<Diagnostic> {
    let archives = files
        .iter()
        .filter(|file| Format::from_path(file).is_some());
    let names = Vec::from_iter(archives.map(|file| file_name(file).into_owned()));
    (names.len() > 1).then(|| {
        invalid(format!(
            "its images are in the archives {}, but one archive per class is not supported",
            format_names(&names)
        ))
        .hint(
            "unpack each into a folder named after its class, for example with `tar -xf \
                 NAME.tar --one-top-level` or `unzip NAME.zip -d NAME`",
        )
    })
}

/// Replaces a "no images found" `error` with a more specific one, if the files at `path` show the
/// cause.
pub(super) fn explain(files: &Files, path: &Path, error: ImagesError) -> ImagesError {
    let files = all_files(files, path).unwrap_or_else(|_| vec![path.to_path_buf()]);
    let reason = describe(&files).or_else(|| archive_per_class(&files));
    reason.map_or(error, |reason| unusable(path, reason))
}
