//! COCO's JSON file: images, categories and boxes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Value, json};

use super::Table;
use crate::images::error::{ImagesError, unusable};
use crate::images::manifest;

/// What labelling tools call it beside its images.
const NAMES: [&str; 4] = [
    "_annotations.coco.json",
    "annotations.json",
    "labels.json",
    "result.json",
];

#[derive(Deserialize)]
struct Coco {
    images: Vec<Image>,
    annotations: Vec<Annotation>,
    categories: Vec<Category>,
}

#[derive(Deserialize)]
struct Image {
    id: i64,
    file_name: String,
    #[serde(default)]
    width: f64,
    #[serde(default)]
    height: f64,
}

#[derive(Deserialize)]
struct Annotation {
    image_id: i64,
    category_id: i64,
    bbox: [f64; 4],
    #[serde(default)]
    iscrowd: Value,
}

#[derive(Deserialize)]
struct Category {
    id: i64,
    name: String,
}

pub(super) fn inside(folder: &Path) -> Option<PathBuf> {
    NAMES
        .iter()
        .map(|name| folder.join(name))
        .find(|path| crate::files::is_file(path))
}

/// Images and classes in the order of their ids, as COCO's own tool takes them.
pub(super) fn read(path: &Path) -> Result<Table, ImagesError> {
    let wrong = |reason: String| unusable(path, reason);
    let parsed = serde_json::from_str(&manifest::text(path)?);
    let Coco {
        mut images,
        annotations,
        mut categories,
    } = parsed.map_err(|error| wrong(format!("it is not in COCO's format: {error}")))?;
    images.sort_by_key(|image| image.id);
    categories.sort_by_key(|category| category.id);
    let mut of_image: BTreeMap<i64, (Vec<_>, Vec<_>, Vec<_>)> = images
        .iter()
        .map(|image| (image.id, Default::default()))
        .collect();
    for Annotation {
        image_id,
        category_id,
        bbox,
        iscrowd,
    } in annotations
    {
        let unknown = |what, id| {
            wrong(format!(
                "an annotation has the {what} {id}, which the file does not list"
            ))
        };
        let class = categories.binary_search_by_key(&category_id, |category| category.id);
        let class = class.map_err(|_| unknown("category_id", category_id))?;
        of_image
            .get_mut(&image_id)
            .ok_or_else(|| unknown("image_id", image_id))?
            .extend([(bbox, class, iscrowd)]);
    }
    let folder = folder_of_images(path, images.first().map_or("", |image| &image.file_name));
    let mut table = Table::new(path, &folder);
    for Image {
        id,
        file_name,
        width,
        height,
    } in images
    {
        let (bbox, category, iscrowd) = of_image
            .remove(&id)
            .ok_or_else(|| wrong(format!("two images have the id {id}")))?;
        let cells = json!({"objects": {"bbox": bbox, "category": category, "iscrowd": iscrowd, "image_size": [width, height]}});
        table.push(
            &manifest::find(&folder, &file_name).map_err(wrong)?,
            None,
            cells,
        );
    }
    table.class_names = categories
        .into_iter()
        .map(|category| category.name)
        .collect();
    Ok(table)
}

/// Beside the file, or as COCO has it: `train2017` beside `annotations/instances_train2017.json`.
fn folder_of_images(path: &Path, image: &str) -> PathBuf {
    let beside = path.parent().unwrap_or(Path::new(""));
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let split = stem.rsplit('_').next().unwrap_or_default();
    let below = ["", split, &format!("images/{split}"), "images", "data"];
    let mut folders = [beside.to_path_buf(), beside.join("..")]
        .into_iter()
        .flat_map(|above| below.map(|name| above.join(name)));
    folders
        .find(|folder| manifest::find(folder, image).is_ok())
        .unwrap_or_else(|| beside.to_path_buf())
}
