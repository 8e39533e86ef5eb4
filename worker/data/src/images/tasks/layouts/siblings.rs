//! A folder of images beside a folder for each target, whose files are named as the images: `images/train/a.jpg` and `labels/train/a.txt`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use convoy_common::task::{Field, Kind, Task};
use serde_json::{Value, json};

use super::{Table, names_of};
use crate::images::error::{ImagesError, unusable};
use crate::images::folders::{entries, images_below};
use crate::images::manifest::{self, column_name, cut, has_ending, wrong};

/// What the folder of the images is called.
const IMAGES: [&str; 5] = ["images", "jpegimages", "image", "img", "imgs"];
/// Files with a line for each class.
const CLASS_NAMES: [&str; 4] = [
    "classes.txt",
    "labels/classes.txt",
    "obj.names",
    "../classes.txt",
];

fn is_of_images(folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default();
    IMAGES.iter().any(|one| name.eq_ignore_ascii_case(one))
}

/// The folder of the images in this one.
pub(super) fn images_in(folder: &Path) -> Result<Option<PathBuf>, ImagesError> {
    let found = entries(folder)?
        .folders
        .into_iter()
        .find(|name| is_of_images(name));
    Ok(found.map(|name| folder.join(name)))
}

/// All images below `images`.
pub(super) fn read(path: &Path, images: &Path, task: &Task) -> Result<Table, ImagesError> {
    table(path, images, &images_below(images)?, task)
}

/// Those that a list of Pascal VOC names: `ImageSets/Main/train.txt`.
pub(super) fn of_image_set(path: &Path, task: &Task) -> Result<Table, ImagesError> {
    let beside = Path::new(".").join(path).with_file_name("");
    let images = ["", "..", "../.."]
        .iter()
        .find_map(|up| images_in(&beside.join(up)).ok()?);
    let images = images.ok_or_else(|| {
        unusable(
            path,
            "there is no folder \"JPEGImages\" or \"images\" beside it, or up to two folders above",
        )
    })?;
    let all: BTreeMap<PathBuf, PathBuf> = images_below(&images)?
        .into_iter()
        .map(|file| (file.with_extension(""), file))
        .collect();
    let text = manifest::text(path)?;
    let lines = (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, name)| !name.is_empty());
    let file = |(line, name): (u64, &str)| {
        let named = images.join(name);
        let found = all
            .get(&named)
            .or_else(|| all.get(&named.with_extension("")));
        found.cloned().ok_or_else(|| {
            wrong(
                path,
                line,
                format!("there is no image {} in {images:?}", cut(name)),
            )
        })
    };
    table(
        path,
        &images,
        &lines.map(file).collect::<Result<Vec<_>, _>>()?,
        task,
    )
}

fn table(path: &Path, images: &Path, files: &[PathBuf], task: &Task) -> Result<Table, ImagesError> {
    // The folder of a split may lie within that of the images.
    let named = images
        .ancestors()
        .take(2)
        .find(|folder| is_of_images(folder));
    let (top, root) = (
        named.unwrap_or(images),
        named.and_then(Path::parent).unwrap_or(images),
    );
    let mut table = Table::new(path, root);
    for file in files {
        table.push(file.strip_prefix(root).unwrap_or(file), None, json!({}));
    }
    let within: Vec<&Path> = files
        .iter()
        .map(|file| file.strip_prefix(top).unwrap_or(file))
        .collect();
    let siblings = entries(&Path::new(".").join(root))?.folders;
    for field in task.fields() {
        let called = |name: String| {
            siblings
                .iter()
                .find(|one| column_name(&one.to_string_lossy()) == name)
                .map(PathBuf::as_path)
        };
        // Labelling tools save beside the image.
        let beside = top
            .strip_prefix(root)
            .ok()
            .filter(|_| endings(&field.kind).contains(&"txt"));
        for folder in names_of(field, task)
            .into_iter()
            .filter_map(called)
            .chain(beside)
        {
            if add_column(&mut table, field, folder, &within)? {
                break;
            }
        }
    }
    table.class_names = class_names(root, task)?;
    Ok(table)
}

fn class_names(root: &Path, task: &Task) -> Result<Vec<String>, ImagesError> {
    let first = |names: &[&str]| {
        names
            .iter()
            .map(|name| root.join(name))
            .find(|file| crate::files::is_file(file))
    };
    if let Some(file) = first(&CLASS_NAMES) {
        return Ok(manifest::text(&file)?
            .lines()
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect());
    }
    let has_boxes = task
        .fields()
        .any(|field| matches!(field.kind, Kind::Boxes { .. }));
    let yaml = first(&["data.yaml", "../data.yaml"]).filter(|_| has_boxes);
    yaml.map_or(Ok(Vec::new()), |file| super::yolo::class_names(&file))
}

fn endings(kind: &Kind) -> &'static [&'static str] {
    match kind {
        // Masks in other formats are found too, and refused with the reason.
        Kind::Mask { .. } | Kind::Instances { .. } | Kind::Image => {
            &["png", "jpg", "jpeg", "webp", "bmp", "tif", "tiff", "gif"]
        }
        Kind::Boxes { .. } => &["txt", "xml"],
        Kind::Class | Kind::Classes | Kind::Text { .. } | Kind::Numbers { .. } => &["txt"],
        Kind::View => &[],
    }
}

/// Whether `folder` has the field for any of the images.
fn add_column(
    table: &mut Table,
    field: &Field,
    folder: &Path,
    images: &[&Path],
) -> Result<bool, ImagesError> {
    let file_of = |image: &&Path| {
        let endings = endings(&field.kind)
            .iter()
            .flat_map(|ending| [(*ending).to_owned(), ending.to_uppercase()]);
        endings
            .map(|ending| folder.join(image).with_extension(ending))
            .find(|file| crate::files::is_file(&table.folder.join(file)))
    };
    let files: Vec<Option<PathBuf>> = images.iter().map(file_of).collect();
    let Some(first) = files.iter().flatten().next() else {
        return Ok(false);
    };
    let (are_boxes, is_text) = (
        matches!(field.kind, Kind::Boxes { .. }),
        has_ending(first, &["txt"]),
    );
    for (row, file) in table.rows.iter_mut().zip(files) {
        row.cells[column_name(&field.name)] = match file {
            Some(file) if is_text && !are_boxes => {
                manifest::text(&table.folder.join(file))?.trim().into()
            }
            Some(file) => file.to_string_lossy().into(),
            // With YOLO, an image without a file shows nothing.
            None if is_text && are_boxes => json!({"bbox": [], "category": []}),
            None => Value::Null,
        };
    }
    Ok(true)
}
