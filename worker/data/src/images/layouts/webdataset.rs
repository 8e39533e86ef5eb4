//! Images in tar archives, read where they lie: WebDataset's shards, where `1.jpg` and `1.cls` are one sample, and folders that were packed.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use convoy_common::document::decode_text;
use convoy_common::spec::DataLayout;
use serde_json::Value;
use tar::{Builder, Header};

use super::{Request, takes_only_classes};
use crate::files::archive::each_tar_file;
use crate::files::{self, audit};
use crate::images::error::{ImagesError, listed, unusable};
use crate::images::folders::{is_image, is_left_behind, is_split};
use crate::images::listing::{Listing, Place};
use crate::images::recognition::{Part, Survey};
use crate::images::samples::SampleList;
use crate::images::shards;
use crate::images::sheet::{LABELS, MAX_BYTES, filled_lines, scalar};
use crate::images::sources::{self, Source};
use crate::images::unsupported::archive_per_class;

/// Names of the classes, one in a line, beside shards whose labels are numbers.
pub(crate) const CLASSES: &str = "classes.txt";
const GZIP: [u8; 2] = [0x1f, 0x8b];
/// A label is a number or a name, or an entry of some JSON.
const MOST_LABEL_BYTES: u64 = 1 << 20;

/// An image in an archive.
pub(crate) struct Member {
    pub(crate) name: PathBuf,
    pub(crate) place: Place,
    label: Option<String>,
    /// Whether that is of a file with more dots in its name than WebDataset allows.
    has_dots: bool,
}

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    if !takes_only_classes(survey.task) {
        return Vec::new();
    }
    let series = survey.packed_parts(DataLayout::Webdataset, &["tar"], are_shards);
    series.into_iter().map(|(part, _)| part).collect()
}

/// Whether archives have a label beside each image, or are several with class folders. Any other
/// is read as a folder.
pub(crate) fn are_shards(archives: &[PathBuf]) -> bool {
    let mut images = Vec::new();
    let first = archives
        .first()
        .filter(|first| scan(first, 0, &mut images).is_ok());
    let has_labels = images.iter().any(|image| image.label.is_some());
    let has_folders = |first: &PathBuf| label_by_folder("", first, &mut images).is_ok();
    has_labels || (archives.len() > 1 && first.is_some_and(has_folders))
}

/// All images of the archives, in their order.
pub(crate) fn read(request: &Request<'_>) -> Result<SampleList, ImagesError> {
    request.check_only_classes()?;
    let key = request.key;
    let Source::Shards(archives) = &sources::find(key, request.path)? else {
        return Err(unusable(request.path, "it names no tar archives"));
    };
    shards::check(request.path, archives)?;
    let (mut images, mut inner_lists) = (Vec::new(), Vec::new());
    for (number, archive) in (0..).zip(archives) {
        inner_lists.extend(scan(archive, number, &mut images)?.map(|names| (archive, names)));
        inner_lists.dedup_by(|a, b| a.1 == b.1);
    }
    let first = || archives.first().cloned().unwrap_or_default();
    if images.is_empty() {
        return Err(ImagesError::NoImages { key, path: first() });
    }
    for image in images
        .iter_mut()
        .filter(|image| image.has_dots && !request.is_declared())
    {
        let reason = format!(
            "the label of {:?} is passed over, because of the dots in its name; set data.layout = \"webdataset\"",
            image.name
        );
        audit::refuse(unusable(&first(), reason))?;
        image.label = None;
    }
    if images.iter().all(|image| image.label.is_none()) {
        label_by_folder(key, &first(), &mut images).map_err(|error| {
            let reason = archive_per_class(archives)
                .filter(|_| matches!(error, ImagesError::NoClasses { .. }));
            reason.map_or(error, |reason| unusable(request.path, reason))
        })?;
    }
    let mut list = request.list(request.path);
    list.class_names = names_beside(&first())?;
    check_inner_lists(&inner_lists, &list.class_names)?;
    list.files = Listing::of_archives(archives).map_err(ImagesError::io(&first()))?;
    for Member {
        name, place, label, ..
    } in images
    {
        let archive = &archives[place.archive as usize];
        let Some(label) = label else {
            return Err(ImagesError::Unusable {
                path: archive.clone(),
                reason: format!(
                    "there is no label for {name:?}: others have a .cls file beside them"
                ),
            });
        };
        list.labels.file.clone_from(archive);
        list.push_class(&label, request.task);
        list.files.push_packed(&name, 0, place);
    }
    Ok(list)
}

/// `lists` has each archive whose own list of classes differs from that of the one before.
fn check_inner_lists(
    lists: &[(&PathBuf, Vec<String>)],
    used: &[String],
) -> Result<(), ImagesError> {
    if let [(first, names), (second, others), ..] = lists {
        let reason = format!(
            "its {CLASSES} has {}, and that in {first:?} {}; write all shards with one list of classes",
            listed(others),
            listed(names)
        );
        return audit::refuse_new_job(unusable(second, reason));
    }
    if let Some((archive, names)) = lists.first().filter(|(_, names)| names != used) {
        audit::note(format!(
            "the {CLASSES} within {archive:?} ({}) is not used; put it beside the shards",
            listed(names)
        ));
    }
    Ok(())
}

fn names_beside(archive: &Path) -> Result<Vec<String>, ImagesError> {
    let file = archive.with_file_name(CLASSES);
    if !files::is_file(&file) {
        return Ok(Vec::new());
    }
    let bytes = files::read(&file, MAX_BYTES).map_err(|source| ImagesError::Io {
        path: file.clone(),
        source,
    })?;
    let text = decode_text(&bytes, &file.display().to_string())?;
    // Some web servers answer with a page for every file that they don't have.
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
pub(crate) fn scan(
    path: &Path,
    number: u32,
    images: &mut Vec<Member>,
) -> Result<Option<Vec<String>>, ImagesError> {
    let mut samples: HashMap<PathBuf, usize> = HashMap::new();
    let (mut labels, mut classes) = (Vec::new(), None);
    let scanned = each_tar_file(&open(path)?, path, &mut |entry| {
        let name = entry.path()?.into_owned();
        let mut parts = name.iter().map(OsStr::to_string_lossy);
        if parts.any(|part| is_left_behind(&part)) {
            return Ok(());
        }
        let (offset, bytes) = (entry.raw_file_position(), entry.size());
        let (sample, ending) = sample(&name);
        if is_image(&name) {
            samples.entry(sample).or_insert(images.len());
            samples
                .entry(name.with_extension(""))
                .or_insert(images.len());
            let place = Place {
                archive: number,
                offset,
                bytes,
            };
            images.push(Member {
                name,
                place,
                label: None,
                has_dots: false,
            });
        } else if name.ends_with(CLASSES) {
            let text = io::read_to_string(entry.take(MOST_LABEL_BYTES)).unwrap_or_default();
            classes = Some(
                filled_lines(&text)
                    .map(|(_, line)| line.to_owned())
                    .collect(),
            );
        } else if let Some((sample, read)) = label_file(&name, sample, &ending) {
            let mut text = String::new();
            let read_all = entry
                .by_ref()
                .take(MOST_LABEL_BYTES)
                .read_to_string(&mut text);
            read_all
                .map_err(|error| io::Error::other(format!("{name:?} can't be read: {error}")))?;
            labels.push((sample, read(&text), ending.contains('.')));
        }
        Ok(())
    });
    scanned.map_err(|error| unusable(path, error))?;
    for (sample, label, has_dots) in labels {
        let image = samples
            .get(&sample)
            .and_then(|index| images.get_mut(*index));
        if let Some(image) =
            image.filter(|image| label.is_some() && !(has_dots && image.label.is_some()))
        {
            (image.label, image.has_dots) = (label, has_dots);
        }
    }
    Ok(classes)
}

/// Adds a file to an archive.
pub(crate) fn append(
    archive: &mut Builder<impl Write>,
    name: &str,
    bytes: &[u8],
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_size(bytes.len() as u64);
    header.set_mode(0o644);
    archive.append_data(&mut header, name, bytes)
}

fn open(path: &Path) -> Result<File, ImagesError> {
    let opened = || {
        let mut file = File::open(files::locate(path)?)?;
        let mut beginning = [0; GZIP.len()];
        let read = file.read(&mut beginning)?;
        file.seek(SeekFrom::Start(0))?;
        Ok((file, beginning[..read] == GZIP))
    };
    let (file, is_compressed) = opened().map_err(|source| ImagesError::Io {
        path: path.to_path_buf(),
        source,
    })?;
    if is_compressed {
        return Err(ImagesError::Unusable {
            path: path.to_path_buf(),
            reason: "it is compressed, but images are read from where they lie: gunzip it first"
                .to_owned(),
        });
    }
    Ok(file)
}

/// The name up to its first dot, which all files of a sample share, and what follows.
fn sample(name: &Path) -> (PathBuf, String) {
    let file = name.file_name().unwrap_or_default().to_string_lossy();
    let (sample, ending) = file.split_once('.').unwrap_or((&file, ""));
    (name.with_file_name(sample), ending.to_lowercase())
}

/// The sample that a file labels. A name with more dots than WebDataset allows counts up to its last.
fn label_file(name: &Path, sample: PathBuf, ending: &str) -> Option<(PathBuf, ReadLabel)> {
    if let Some(read) = label_of(ending) {
        return Some((sample, read));
    }
    let read = label_of(ending.rsplit('.').next()?)?;
    Some((name.with_extension(""), read))
}

type ReadLabel = fn(&str) -> Option<String>;

/// How the label is read from a file with this ending, if it has one.
fn label_of(ending: &str) -> Option<ReadLabel> {
    match ending {
        "cls" => Some(|text| Some(text.trim().to_owned()).filter(|label| !label.is_empty())),
        "json" => Some(|text| {
            let values: Value = serde_json::from_str(text).ok()?;
            LABELS.iter().find_map(|name| scalar(&values[*name]))
        }),
        _ => None,
    }
}

/// Images that somebody packed with the folders of their classes.
fn label_by_folder(
    key: &'static str,
    path: &Path,
    images: &mut [Member],
) -> Result<(), ImagesError> {
    let folders: Vec<Vec<String>> = images
        .iter()
        .map(|image| {
            let folders = image.name.parent().into_iter().flat_map(Path::iter);
            let names = folders.map(|part| part.to_string_lossy().into_owned());
            names.filter(|part| part != ".").collect()
        })
        .collect();
    let level = |level: usize| folders.iter().map(move |names| names.get(level));
    // One folder may lie around all others.
    let is_around = |depth: &usize| {
        let first = level(*depth).next().flatten();
        first.is_some()
            && level(*depth).all(|name| name == first)
            && level(depth + 1).all(|name| name.is_some())
    };
    let depth = (0..).take_while(is_around).count();
    if level(depth).any(|name| name.is_none()) {
        let path = path.to_path_buf();
        return Err(ImagesError::NoClasses { key, path });
    }
    let mut splits: Vec<String> = level(depth).flatten().cloned().collect();
    splits.sort_unstable();
    splits.dedup();
    if splits.len() > 1 && splits.iter().all(|name| is_split(Path::new(name))) {
        return Err(ImagesError::Unusable {
            path: path.to_path_buf(),
            reason: "it holds several splits: unpack it, and name the folder of one".to_owned(),
        });
    }
    for (image, mut names) in images.iter_mut().zip(folders) {
        image.label = Some(names.swap_remove(depth));
    }
    Ok(())
}
