//! The ways in which datasets with targets lie on disks, each read as a table.

mod coco;
mod siblings;
mod yolo;

use std::path::{Path, PathBuf};

use convoy_common::spec::is_remote;
use convoy_common::task::{Field, Kind, Task};
use serde_json::{Value, json};

use crate::images::error::{ImagesError, unusable};
use crate::images::listing::{Found, Listing};
use crate::images::manifest::{self, FILES, LABELS, column_name, has_ending};
use crate::images::sources::{self, Source};
use crate::images::{FoundSplits, find, folders};

/// A row for each sample.
pub(super) struct Table {
    /// For messages.
    pub(super) path: PathBuf,
    /// Where the files lie that cells name.
    pub(super) folder: PathBuf,
    /// The image of each row.
    pub(super) files: Listing,
    pub(super) rows: Vec<Row>,
    /// What numbers of classes stand for, if the data say it.
    pub(super) class_names: Vec<String>,
}

pub(super) struct Row {
    /// In a manifest.
    pub(super) line: Option<u64>,
    /// An object, by [`column_name`].
    pub(super) cells: Value,
}

impl Table {
    fn new(path: &Path, folder: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            folder: folder.to_path_buf(),
            files: Listing::of(folder),
            rows: Vec::new(),
            class_names: Vec::new(),
        }
    }

    fn push(&mut self, image: &Path, line: Option<u64>, cells: Value) {
        self.files.push(image, 0);
        self.rows.push(Row { line, cells });
    }
}

/// What the column or folder of a field may be called, the likeliest first. Usual names count for the only field of a kind.
pub(super) fn names_of(field: &Field, task: &Task) -> Vec<String> {
    let usual: &[&str] = match field.kind {
        Kind::Class => &LABELS,
        Kind::Classes => &["labels", "tags", "label"],
        Kind::Mask { .. } => &[
            "masks",
            "mask",
            "segmentationclass",
            "annotations",
            "labels",
        ],
        Kind::Instances { .. } => &["instances", "segmentationobject"],
        Kind::Boxes { .. } => &["objects", "boxes", "annotations", "labels"],
        Kind::Text { .. } | Kind::Numbers { .. } | Kind::Image | Kind::View => &[],
    };
    let is_alike =
        |other: &&Field| std::mem::discriminant(&other.kind) == std::mem::discriminant(&field.kind);
    let is_only = task.fields().filter(is_alike).count() == 1;
    let is_free = |name: &&&str| {
        is_only
            && task
                .fields()
                .all(|other| column_name(&other.name) != **name)
    };
    let own = column_name(&field.name);
    [own.clone(), own + "s"]
        .into_iter()
        .chain(usual.iter().filter(is_free).map(|name| (*name).to_owned()))
        .collect()
}

/// The splits in a folder, also as YOLO, Pascal VOC and COCO lay them out.
#[must_use]
pub fn find_task_splits(folder: &Path) -> FoundSplits {
    const PLACES: [&str; 8] = [
        "images/*",
        "ImageSets/Main/*.txt",
        "ImageSets/Segmentation/*.txt",
        "annotations/instances_*2017.json",
        "annotations/instances_*.json",
        "annotations/*.json",
        "*.csv",
        "*.jsonl",
    ];
    let at = |place: &str| {
        FoundSplits::of(|names| {
            names
                .iter()
                .map(|name| folder.join(place.replace('*', name)))
                .find(|path| path.exists())
        })
    };
    PLACES
        .into_iter()
        .find_map(at)
        .unwrap_or_else(|| folders::find_splits(folder))
}

/// Finds out which it is.
pub(super) fn read(key: &'static str, path: &Path, task: &Task) -> Result<Table, ImagesError> {
    if is_remote(path) {
        return classified(key, path, task);
    }
    match sources::find(key, path)? {
        Source::Manifest(file) if sources::is_manifest(&file.to_string_lossy()) => {
            listed(&file, task)
        }
        _ if task.without_image => Err(unusable(
            path,
            "the network takes no images; name a .csv, .tsv or .jsonl file with its inputs",
        )),
        Source::Manifest(file) if has_ending(&file, &["json"]) => coco::read(&file),
        Source::Manifest(file) if has_ending(&file, &["txt"]) => {
            siblings::of_image_set(&file, task)
        }
        Source::Manifest(image) => {
            let mut table = Table::new(path, Path::new(""));
            table.push(&image, None, json!({}));
            Ok(table)
        }
        Source::Folders(folder) => of_folder(key, &folder, task),
        Source::Shards(_) | Source::Tables(_) => classified(key, path, task),
    }
}

fn of_folder(key: &'static str, folder: &Path, task: &Task) -> Result<Table, ImagesError> {
    if let Some(file) = coco::inside(folder) {
        return coco::read(&file);
    }
    let has_class = task.fields().any(|field| field.kind == Kind::Class);
    let images = siblings::images_in(folder)?;
    match images {
        None if has_class && folders::entries(folder)?.images.is_empty() => {
            classified(key, folder, task)
        }
        images => siblings::read(folder, images.as_deref().unwrap_or(folder), task),
    }
}

/// A manifest with a column for each field.
fn listed(path: &Path, task: &Task) -> Result<Table, ImagesError> {
    let folder = path.parent().unwrap_or(Path::new(""));
    let mut table = Table::new(path, folder);
    let needed: &[&[&str]] = if task.without_image { &[] } else { &[&FILES] };
    manifest::each_line(path, needed, &mut |line, cells| {
        let image = match task.without_image {
            true => format!("{}:{line}", path.file_name().unwrap_or_default().display()).into(),
            false => manifest::find(
                folder,
                &manifest::value(&cells, &FILES).ok_or("there is no file name")?,
            )?,
        };
        table.push(&image, Some(line), cells);
        Ok(())
    })?;
    Ok(table)
}

/// Whatever classifiers train on.
fn classified(key: &'static str, path: &Path, task: &Task) -> Result<Table, ImagesError> {
    if let Some(Field { name, .. }) = task
        .fields()
        .find(|field| !matches!(field.kind, Kind::Class | Kind::View))
    {
        let reason = format!(
            "the network takes {name:?}, and class folders, archives, Parquet files and buckets give only a class for each image; list the samples in a metadata.csv or metadata.jsonl on a disk"
        );
        return Err(unusable(path, reason));
    }
    let Found { files, classes } = find(key, path, None)?;
    let row = |index| Row {
        line: None,
        cells: json!({ "label": files.label(index) }),
    };
    Ok(Table {
        rows: (0..files.len()).map(row).collect(),
        files,
        class_names: classes,
        ..Table::new(path, path)
    })
}
