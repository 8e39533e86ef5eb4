//! Finds the images of one tar archive and their labels. Only headers and labels are read.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use super::CLASSES_FILE;
use crate::files::Files;
use crate::files::archive::for_each_tar_file;
use crate::images::error::{ImagesError, invalid, unusable};
use crate::images::folders::{is_image, is_junk_name};
use crate::images::sheet::{LABEL_COLUMNS, non_empty_lines, scalar};

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// A label file holds only an index, a name or a small JSON object.
const MAX_LABEL_BYTES: u64 = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TarIndex {
    /// The length of the archive.
    pub(crate) bytes: u64,
    pub(crate) images: Vec<TarImage>,
    /// The list of classes within the archive.
    pub(super) classes: Option<Vec<String>>,
    pub(crate) warning: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TarImage {
    #[serde(serialize_with = "lossy")]
    pub(crate) name: PathBuf,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
    pub(crate) label: Option<String>,
    /// Whether the label came from a file with a name like `a.b.cls`, which WebDataset itself would
    /// not read as a label.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_extra_dots: bool,
    /// The checksum of the bytes from `offset` to the next image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) crc: Option<u32>,
}

impl TarImage {
    /// The label, if it is a number.
    pub(crate) fn class_index(&self) -> Option<u32> {
        self.label.as_ref()?.parse().ok()
    }
}

fn lossy<S: Serializer>(name: &Path, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&name.to_string_lossy())
}

pub(crate) fn index(
    files: &Files,
    file: impl Read + Seek + Clone,
    path: &Path,
) -> Result<TarIndex, ImagesError> {
    let (bytes, mut images) = (checked_length(file.clone(), path)?, Vec::new());
    // Maps a sample key to the index of its image in `images`.
    let mut samples: HashMap<PathBuf, usize> = HashMap::new();
    // `labels` has `(sample key, label, has extra dots)` for each label file. They are matched
    // after the scan, because a label file may come before its image.
    let (mut labels, mut classes) = (Vec::new(), None);
    let scanned = for_each_tar_file(files, file, path, &mut |entry| {
        let name = entry.path()?.into_owned();
        let mut parts = name.iter().map(OsStr::to_string_lossy);
        if parts.any(|part| is_junk_name(&part)) {
            return Ok(());
        }
        let (offset, bytes) = (entry.raw_file_position(), entry.size());
        let (sample, extension) = split_sample_key(&name);
        if is_image(&name) {
            // Index `a.b.jpg` under both `a` and `a.b`, so that either label file finds it.
            samples.entry(sample).or_insert(images.len());
            samples
                .entry(name.with_extension(""))
                .or_insert(images.len());
            images.push(TarImage {
                name,
                offset,
                bytes,
                ..TarImage::default()
            });
        } else if name.ends_with(CLASSES_FILE) {
            let text = io::read_to_string(entry.take(MAX_LABEL_BYTES)).unwrap_or_default();
            let names = non_empty_lines(&text).map(|(_, line)| line.to_owned());
            classes = Some(names.collect());
        } else if let Some((sample, parse)) = label_file(&name, sample, &extension) {
            let mut text = String::new();
            let result = entry.take(MAX_LABEL_BYTES).read_to_string(&mut text);
            result.map_err(|error| io::Error::other(format!("{name:?} can't be read: {error}")))?;
            labels.push((sample, parse(&text), extension.contains('.')));
        }
        Ok(())
    });
    let warning = scanned.map_err(|error| unusable(path, error))?;
    for (sample, label, has_extra_dots) in labels {
        let image = samples
            .get(&sample)
            .and_then(|index| images.get_mut(*index));
        let Some(image) = image else {
            continue;
        };
        // A label file with extra dots never replaces a label that the image already has.
        let keeps_label = has_extra_dots && image.label.is_some();
        if label.is_some() && !keeps_label {
            (image.label, image.has_extra_dots) = (label, has_extra_dots);
        }
    }
    Ok(TarIndex {
        bytes,
        images,
        classes,
        warning,
    })
}

/// Returns the length of the archive. Fails if it is compressed.
fn checked_length(mut file: impl Read + Seek, path: &Path) -> Result<u64, ImagesError> {
    let mut magic = [0; GZIP_MAGIC.len()];
    let read = file.read(&mut magic).map_err(ImagesError::io(path))?;
    if magic[..read] == GZIP_MAGIC {
        let reason =
            invalid("it is compressed, but archives must be uncompressed for random access")
                .hint("gunzip it first, or unpack it into a folder");
        return Err(unusable(path, reason));
    }
    file.seek(SeekFrom::End(0)).map_err(ImagesError::io(path))
}

/// Splits a file name at its first dot into the sample key and the extension.
fn split_sample_key(name: &Path) -> (PathBuf, String) {
    let file = name.file_name().unwrap_or_default().to_string_lossy();
    let (sample, extension) = file.split_once('.').unwrap_or((&file, ""));
    (name.with_file_name(sample), extension.to_lowercase())
}

/// Returns the sample key and parser for a label file. A name with more dots than WebDataset allows
/// is split at its last dot.
fn label_file(name: &Path, sample: PathBuf, extension: &str) -> Option<(PathBuf, LabelParser)> {
    if let Some(parse) = label_parser(extension) {
        return Some((sample, parse));
    }
    let parse = label_parser(extension.rsplit('.').next()?)?;
    Some((name.with_extension(""), parse))
}

type LabelParser = fn(&str) -> Option<String>;

/// Returns `None` if files with this extension hold no label.
fn label_parser(extension: &str) -> Option<LabelParser> {
    match extension {
        "cls" => Some(|text| Some(text.trim().to_owned()).filter(|label| !label.is_empty())),
        "json" => Some(|text| {
            let values: Value = serde_json::from_str(text).ok()?;
            LABEL_COLUMNS.iter().find_map(|name| scalar(&values[*name]))
        }),
        _ => None,
    }
}
