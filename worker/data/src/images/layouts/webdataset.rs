//! Reads images from tar archives (*shards*) without unpacking them. Supports two layouts:
//!
//! ```text
//! 1.jpg, 1.cls, 2.jpg, 2.json    WebDataset: a sample's files agree up to the first dot
//! cat/1.jpg, dog/2.jpg           class folders, used if no image has a label file
//! ```

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use convoy_common::document::decode_text;
use serde_json::Value;
use tar::{Builder, Header};

use super::SplitRequest;
use crate::files::archive::for_each_tar_file;
use crate::files::{Audit, Files, Subject};
use crate::images::error::{ImagesError, format_names, unusable};
use crate::images::folders::{is_image, is_junk_name, is_split};
use crate::images::listing::{ArchiveLocation, Listing};
use crate::images::samples::SampleList;
use crate::images::sheet::{LABEL_COLUMNS, MAX_BYTES, non_empty_lines, scalar};
use crate::images::sources::{self, Source};
use crate::images::unsupported::archive_per_class;

/// Lists class names, one per line. Stored next to shards whose labels are indexes.
pub const CLASSES_FILE: &str = "classes.txt";
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// A label file holds only an index, a name or a small JSON object.
const MAX_LABEL_BYTES: u64 = 1 << 20;

/// An image in an archive.
pub struct ArchivedImage {
    pub(crate) name: PathBuf,
    pub(crate) location: ArchiveLocation,
    pub label: Option<String>,
    /// Whether the label file has a name like `a.b.cls`, which WebDataset would not read as a
    /// label. Such labels are used only with `data.layout`.
    has_extra_dots: bool,
}

/// Lists all images in archive order.
pub(crate) fn read(request: &SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    let files = request.files;
    request.check_only_classes()?;
    let key = request.key;
    let Source::Shards(archives) = &sources::find(files, key, request.path)? else {
        return Err(unusable(request.path, "it names no tar archives"));
    };
    files.check(Subject::Shards(request.path, archives))?;
    let (mut images, mut embedded_class_lists) = (Vec::new(), Vec::new());
    for (archive_index, archive) in (0..).zip(archives) {
        embedded_class_lists.extend(
            scan(files, archive, archive_index, &mut images)?.map(|names| (archive, names)),
        );
        embedded_class_lists.dedup_by(|a, b| a.1 == b.1);
    }
    let first = || archives.first().cloned().unwrap_or_default();
    if images.is_empty() {
        return Err(ImagesError::NoImages { key, path: first() });
    }
    for image in images
        .iter_mut()
        .filter(|image| image.has_extra_dots && !request.has_explicit_layout())
    {
        let reason = format!(
            "the label of {:?} is passed over, because of the dots in its name; set data.layout = \"webdataset\"",
            image.name
        );
        files.audit.reject_if_strict(unusable(&first(), reason))?;
        image.label = None;
    }
    if images.iter().all(|image| image.label.is_none()) {
        label_by_folder(key, &first(), &mut images).map_err(|error| {
            let reason = archive_per_class(archives)
                .filter(|_| matches!(error, ImagesError::NoClasses { .. }));
            reason.map_or(error, |reason| unusable(request.path, reason))
        })?;
    }
    let mut list = request.empty_list(request.path);
    list.class_names = read_classes_file(files, &first())?;
    check_embedded_class_lists(&files.audit, &embedded_class_lists, &list.class_names)?;
    list.images = Listing::from_archives(files, archives).map_err(ImagesError::io(&first()))?;
    for ArchivedImage {
        name,
        location,
        label,
        ..
    } in images
    {
        let archive = &archives[location.archive as usize];
        let Some(label) = label else {
            let reason =
                format!("there is no label for {name:?}: others have a .cls file beside them");
            return Err(unusable(archive, reason));
        };
        list.labels.file.clone_from(archive);
        list.push_class(&label, request.task);
        list.images.push_packed(&name, 0, location);
    }
    Ok(list)
}

/// `lists` has an entry for each archive whose class list differs from the previous archive's.
fn check_embedded_class_lists(
    audit: &Audit,
    lists: &[(&PathBuf, Vec<String>)],
    used: &[String],
) -> Result<(), ImagesError> {
    if let [(first, names), (second, other_names), ..] = lists {
        let reason = format!(
            "its {CLASSES_FILE} has {}, and that in {first:?} {}; write all shards with one list of classes",
            format_names(other_names),
            format_names(names)
        );
        return audit.reject_if_new_job(unusable(second, reason));
    }
    if let Some((archive, names)) = lists.first().filter(|(_, names)| names != used) {
        audit.warn(format!(
            "the {CLASSES_FILE} within {archive:?} ({}) is not used; put it beside the shards",
            format_names(names)
        ));
    }
    Ok(())
}

fn read_classes_file(files: &Files, archive: &Path) -> Result<Vec<String>, ImagesError> {
    let file = archive.with_file_name(CLASSES_FILE);
    if !files.is_file(&file) {
        return Ok(Vec::new());
    }
    let bytes = files
        .read(&file, MAX_BYTES)
        .map_err(ImagesError::io(&file))?;
    let text = decode_text(&bytes, &file.display().to_string())?;
    // Some web servers return an HTML page for any missing file.
    let first = text
        .trim_start()
        .lines()
        .next()
        .unwrap_or_default()
        .to_lowercase();
    if first.starts_with("<!doctype html") || first.starts_with("<html") {
        return Ok(Vec::new());
    }
    let names = text.trim_end().lines();
    Ok(names.map(|name| name.trim().to_owned()).collect())
}

/// Adds the images of one archive, and returns its list of classes if it has one.
/// Only headers and labels are read.
pub fn scan(
    files: &Files,
    path: &Path,
    archive_index: u32,
    images: &mut Vec<ArchivedImage>,
) -> Result<Option<Vec<String>>, ImagesError> {
    let mut samples: HashMap<PathBuf, usize> = HashMap::new();
    let (mut labels, mut classes) = (Vec::new(), None);
    let scanned = for_each_tar_file(files, &open(files, path)?, path, &mut |entry| {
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
            let location = ArchiveLocation {
                archive: archive_index,
                offset,
                bytes,
            };
            images.push(ArchivedImage {
                name,
                location,
                label: None,
                has_extra_dots: false,
            });
        } else if name.ends_with(CLASSES_FILE) {
            let text = io::read_to_string(entry.take(MAX_LABEL_BYTES)).unwrap_or_default();
            classes = Some(
                non_empty_lines(&text)
                    .map(|(_, line)| line.to_owned())
                    .collect(),
            );
        } else if let Some((sample, parse)) = label_file(&name, sample, &extension) {
            let mut text = String::new();
            let result = entry
                .by_ref()
                .take(MAX_LABEL_BYTES)
                .read_to_string(&mut text);
            result.map_err(|error| io::Error::other(format!("{name:?} can't be read: {error}")))?;
            labels.push((sample, parse(&text), extension.contains('.')));
        }
        Ok(())
    });
    scanned.map_err(|error| unusable(path, error))?;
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
    Ok(classes)
}

/// Adds a file to an archive.
pub fn append(archive: &mut Builder<impl Write>, name: &str, bytes: &[u8]) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_size(bytes.len() as u64);
    header.set_mode(0o644);
    archive.append_data(&mut header, name, bytes)
}

fn open(files: &Files, path: &Path) -> Result<File, ImagesError> {
    let try_open = || {
        let mut file = File::open(files.locate(path)?)?;
        let mut magic = [0; GZIP_MAGIC.len()];
        let read = file.read(&mut magic)?;
        file.seek(SeekFrom::Start(0))?;
        Ok((file, magic[..read] == GZIP_MAGIC))
    };
    let (file, is_compressed) = try_open().map_err(ImagesError::io(path))?;
    if is_compressed {
        let reason = "it is compressed, but images are read in place: gunzip it first";
        return Err(unusable(path, reason));
    }
    Ok(file)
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

/// Labels each image with the name of its class folder inside the archive.
pub fn label_by_folder(
    key: &'static str,
    path: &Path,
    images: &mut [ArchivedImage],
) -> Result<(), ImagesError> {
    let folders: Vec<Vec<String>> = images
        .iter()
        .map(|image| {
            let folders = image.name.parent().into_iter().flat_map(Path::iter);
            let names = folders.map(|part| part.to_string_lossy().into_owned());
            names.filter(|part| part != ".").collect()
        })
        .collect();
    // Each image's folder at this depth, or `None` if the image is not nested that deep.
    let level = |depth: usize| folders.iter().map(move |names| names.get(depth));
    // Skip folders that merely wrap all the others.
    let is_wrapper = |depth: &usize| {
        let first = level(*depth).next().flatten();
        first.is_some()
            && level(*depth).all(|name| name == first)
            && level(depth + 1).all(|name| name.is_some())
    };
    let depth = (0..).take_while(is_wrapper).count();
    if level(depth).any(|name| name.is_none()) {
        let path = path.to_path_buf();
        return Err(ImagesError::NoClasses { key, path });
    }
    let mut splits: Vec<String> = level(depth).flatten().cloned().collect();
    splits.sort_unstable();
    splits.dedup();
    if splits.len() > 1 && splits.iter().all(|name| is_split(Path::new(name))) {
        let reason = "it holds several splits: unpack it, and name the folder of one";
        return Err(unusable(path, reason));
    }
    for (image, mut names) in images.iter_mut().zip(folders) {
        image.label = Some(names.swap_remove(depth));
    }
    Ok(())
}
