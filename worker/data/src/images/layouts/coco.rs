//! Reads COCO datasets: one JSON file with images, categories, and objects as boxes, polygons or
//! run-length encoded masks.
//!
//! ```text
//! {"images": [{"id": 1, "file_name": "a.jpg", "width": 640, "height": 480}],
//!  "categories": [{"id": 7, "name": "dog"}],
//!  "annotations": [{"image_id": 1, "category_id": 7, "bbox": [4, 8, 56, 82]}]}
//! ```

mod file;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use convoy_common::task::FieldKind;
use serde::de::{DeserializeOwned, IgnoredAny};

use self::file::{
    Category, Coco, Crowd, LooseSegmentation, Object, Presence, Rotation, Segmentation,
    SegmentationField,
};
use super::{SplitRequest, is_mask};
use crate::files::Files;
use crate::images::error::{ImagesError, unusable};
use crate::images::lookup::{FileLookup, parent, stem};
use crate::images::samples::annotation::{AnnotatedObject, Annotation};
use crate::images::samples::boxes::CoordinateUnit;
use crate::images::samples::{SampleList, rotation};
use crate::images::{json, sheet};

/// The name of the format in errors.
const FORMAT: &str = "COCO's";

/// File names that labelling tools use for annotations stored next to the images.
const ANNOTATION_FILES: [&str; 4] = [
    "_annotations.coco.json",
    "annotations.json",
    "labels.json",
    "result.json",
];
/// The file is streamed, so the limit can be high; Objects365 has 10 GB.
const MAX_BYTES: u64 = 16 << 30;

pub(crate) fn find_annotation_file(files: &Files, folder: &Path) -> Option<PathBuf> {
    let mut paths = ANNOTATION_FILES.iter().map(|name| folder.join(name));
    paths.find(|path| files.is_file(path))
}

/// What an annotation file holds.
pub struct Outline {
    /// The file names of the images.
    pub images: Vec<String>,
    /// The number of annotations.
    pub objects: usize,
    pub has_boxes: bool,
    pub has_masks: bool,
}

/// Parses the file without its shapes.
pub fn outline(files: &Files, path: &Path) -> Result<Outline, ImagesError> {
    let Coco {
        images,
        annotations,
        ..
    } = parse::<Presence>(files, path)?;
    let has_masks = annotations.iter().any(|object| object.segmentation.0);
    Ok(Outline {
        images: images.iter().map(|image| image.name().to_owned()).collect(),
        objects: annotations.len(),
        has_boxes: has_masks || annotations.iter().any(|object| object.bbox.0.is_some()),
        has_masks,
    })
}

/// Parses a JSON file that may be very large. `format` is used in error messages.
pub(crate) fn parse_json<T: DeserializeOwned>(
    files: &Files,
    path: &Path,
    format: &str,
) -> Result<T, ImagesError> {
    parse_standard(files, path)?.map_or_else(|| parse_lenient(files, path, format), Ok)
}

/// Parses with the fast, strict parser. Returns `None` unless the file is standard JSON that
/// matches `T`.
fn parse_standard<T: DeserializeOwned>(
    files: &Files,
    path: &Path,
) -> Result<Option<T>, ImagesError> {
    let mut reader = open_json(files, path)?;
    if is_utf16(&mut reader, path)? {
        return Ok(serde_json::from_str(&sheet::read_text(files, path)?).ok());
    }
    Ok(serde_json::from_reader(reader).ok())
}

/// Parses with the slow parser, which also accepts `NaN` and names the offending field in errors.
fn parse_lenient<T: DeserializeOwned>(
    files: &Files,
    path: &Path,
    format: &str,
) -> Result<T, ImagesError> {
    let mut reader = open_json(files, path)?;
    let parsed = if is_utf16(&mut reader, path)? {
        json::from_reader(sheet::read_text(files, path)?.as_bytes())
    } else {
        json::from_reader(reader)
    };
    parsed.map_err(|reason| unusable(path, format!("it is not in {format} format: {reason}")))
}

/// Whether the file starts with a UTF-16 byte order mark. Such a file can't be streamed, and must
/// be decoded as a whole.
fn is_utf16(reader: &mut impl BufRead, path: &Path) -> Result<bool, ImagesError> {
    let start = reader.fill_buf().map_err(ImagesError::io(path))?;
    Ok(matches!(start, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]))
}

/// Returns a reader that starts after a UTF-8 byte order mark.
fn open_json(files: &Files, path: &Path) -> Result<impl BufRead, ImagesError> {
    const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
    let (content, bytes) = files.stream(path).map_err(ImagesError::io(path))?;
    if bytes > MAX_BYTES {
        let reason =
            format!("an annotation file must be at most {MAX_BYTES} bytes (got {bytes}); split it");
        return Err(unusable(path, reason));
    }
    let mut reader = BufReader::with_capacity(1 << 16, content);
    let start = reader.fill_buf().map_err(ImagesError::io(path))?;
    if start.starts_with(BYTE_ORDER_MARK) {
        reader.consume(BYTE_ORDER_MARK.len());
    }
    Ok(reader)
}

fn parse<S: SegmentationField>(files: &Files, path: &Path) -> Result<Coco<S>, ImagesError> {
    parse_json(files, path, FORMAT)
}

/// Reads one split. Images and classes are ordered by id, as in COCO's reference tool.
pub(crate) fn read(request: &SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    let files = request.files;
    if request.task.fields().any(|field| is_mask(&field.kind)) {
        return read_with_shapes(request);
    }
    // Segmentations are large, so skip them. Parse again only if a box is missing or rotated.
    let coco = parse::<IgnoredAny>(files, request.path)?;
    let are_boxes_enough = coco
        .annotations
        .iter()
        .all(|object| object.bbox.0.is_some() && !matches!(object.rotation, Rotation::Degrees(_)));
    if are_boxes_enough {
        return build_samples(request, coco);
    }
    read_with_shapes(request)
}

fn read_with_shapes(request: &SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    if let Some(coco) = parse_standard::<Coco<Segmentation>>(request.files, request.path)? {
        return build_samples(request, coco);
    }
    let coco: Coco<LooseSegmentation> = parse_lenient(request.files, request.path, FORMAT)?;
    build_samples(request, coco)
}

fn build_samples<S: SegmentationField>(
    request: &SplitRequest<'_>,
    mut coco: Coco<S>,
) -> Result<SampleList, ImagesError> {
    let files = request.files;
    let invalid = |reason: String| unusable(request.path, reason);
    // Sort by id, so that duplicates are adjacent and the annotations below can be matched by
    // binary search.
    coco.images.sort_by(|a, b| a.id.cmp(&b.id));
    coco.categories.sort_by(|a, b| a.id.cmp(&b.id));
    if let Some([image, _]) = coco.images.array_windows().find(|[a, b]| a.id == b.id) {
        return Err(invalid(format!("two images have the id {}", image.id)));
    }
    if request.has_explicit_layout() {
        drop_parent_categories(&mut coco);
    }
    let first_image = coco.images.first().map_or("", |image| image.name());
    let folder = request.images.map_or_else(
        || find_image_folder(files, request.path, first_image),
        Path::to_path_buf,
    );
    let (mut images, mut list) = (FileLookup::new(files, &folder), request.empty_list(&folder));
    // For each category, the index of its name in `list.labels`.
    let labels = Vec::from_iter(
        coco.categories
            .iter()
            .map(|entry| list.labels.add(&entry.name.0)),
    );
    // In the same order as `coco.images`.
    let mut objects_by_image = Vec::from_iter(coco.images.iter().map(|_| Vec::new()));
    for object in coco.annotations {
        let unknown = |key, id| {
            invalid(format!(
                "an annotation refers to the {key} {id}, which is not defined in the file"
            ))
        };
        let class = coco
            .categories
            .binary_search_by(|entry| entry.id.cmp(&object.category_id));
        let class = class.map_err(|_| unknown("category_id", &object.category_id))?;
        let image = coco
            .images
            .binary_search_by(|entry| entry.id.cmp(&object.image_id));
        let image = image.map_err(|_| unknown("image_id", &object.image_id))?;
        objects_by_image[image].push(convert_object(object, labels[class], request));
    }
    let has_masks = request.task.fields().any(|field| is_mask(&field.kind));
    for (image, mut objects) in coco.images.iter().zip(objects_by_image) {
        files
            .report_progress()
            .map_err(ImagesError::io(request.path))?;
        // COCO has no z-order, so put large objects first to keep small ones visible.
        if has_masks {
            objects.sort_by_key(|object| {
                Reverse(object.edges.map(|[l, t, r, b]| ((r - l) * (b - t)) as u64))
            });
        }
        let unit = CoordinateUnit::Pixels([image.width.0, image.height.0]);
        // `None` means that the image is skipped.
        if let Some(name) = request
            .find_image(&mut images, image.name())
            .map_err(|reason| unusable(request.path, reason))?
        {
            list.push_annotated(&name, &annotation(unit, objects, request), request.task)?;
        }
    }
    let name = |label: &u32| list.labels.entries[*label as usize].0.clone();
    (list.class_names, list.labels_are_names) = (labels.iter().map(name).collect(), true);
    Ok(list)
}

/// Builds one image's annotation. If the model has a class input or target, annotations without a
/// box or shape label the whole image, as in iNaturalist.
fn annotation(
    unit: CoordinateUnit,
    mut objects: Vec<AnnotatedObject>,
    request: &SplitRequest<'_>,
) -> Annotation {
    let has_class = request
        .task
        .fields()
        .any(|field| field.kind == FieldKind::Class);
    let is_tag = |object: &mut AnnotatedObject| {
        has_class && object.edges.is_none() && object.shapes.is_empty()
    };
    let tags = objects
        .extract_if(.., is_tag)
        .map(|tag| tag.label)
        .collect();
    Annotation {
        unit,
        objects,
        tags,
    }
}

fn convert_object<S: SegmentationField>(
    object: Object<S>,
    label: u32,
    request: &SplitRequest<'_>,
) -> AnnotatedObject {
    let format = request.spec.labels.box_format.unwrap_or_default();
    let mut edges = object.bbox.0.map(|bbox| format.edges(bbox));
    let shapes = object.segmentation.shapes();
    match object.rotation {
        Rotation::None => {}
        Rotation::Degrees(degrees) if shapes.is_empty() => {
            edges = edges.map(|edges| rotation::upright_bounds(edges, degrees));
        }
        // The outline and its box may already include the rotation, so only warn.
        Rotation::Degrees(_) => {
            rotation::report(&request.files.audit, "attributes.rotation", request.path)
        }
        Rotation::UnknownKey(key) => rotation::report(&request.files.audit, &key, request.path),
    }
    AnnotatedObject {
        label,
        edges,
        shapes,
        is_crowd: object.iscrowd == Crowd::Yes
            || (object.iscrowd == Crowd::LooseYes && request.has_explicit_layout()),
    }
}

/// Removes top-level categories that no object uses and that are another's `supercategory`.
/// Roboflow adds the dataset's name in this way, and it must not become a class.
fn drop_parent_categories<S>(coco: &mut Coco<S>) {
    let used = BTreeSet::from_iter(coco.annotations.iter().map(|object| &object.category_id));
    // Each supercategory's name, with the id of the category that refers to it.
    let parents = coco
        .categories
        .iter()
        .filter_map(|entry| Some((entry.supercategory.as_str()?, &entry.id)));
    let parents = Vec::from_iter(parents.filter(|(name, _)| !name.is_empty()));
    let is_parent = |category: &Category| {
        !used.contains(&category.id)
            && category
                .supercategory
                .as_str()
                .is_none_or(|supercategory| supercategory == "none")
            && parents
                .iter()
                .any(|(name, id)| **name == category.name.0 && **id != category.id)
    };
    // Decide for all categories first, because `is_parent` borrows the list.
    let mut dropped = Vec::from_iter(coco.categories.iter().map(is_parent)).into_iter();
    coco.categories.retain(|_| dropped.next() == Some(false));
}

/// Finds the folder that contains `image`. Searches next to the JSON file at `path`, and where COCO
/// itself puts it: `train2017` for `annotations/instances_train2017.json`.
fn find_image_folder(files: &Files, path: &Path, image: &str) -> PathBuf {
    let (json_folder, stem) = (parent(path), stem(path));
    let split = stem.rsplit('_').next().unwrap_or_default();
    let subfolders = ["", split, &format!("images/{split}"), "images", "data"];
    let bases = [json_folder.to_path_buf(), json_folder.join("..")].into_iter();
    let mut folders = bases.flat_map(|base| subfolders.map(|name| base.join(name)));
    let has_image = |folder: &PathBuf| {
        [image, &image.replace('\\', "/")]
            .iter()
            .any(|name| files.is_file(&folder.join(name)))
    };
    folders
        .find(has_image)
        .unwrap_or_else(|| json_folder.to_path_buf())
}
