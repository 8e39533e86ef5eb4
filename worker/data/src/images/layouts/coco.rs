//! COCO: one JSON file with images, categories, and objects as boxes, polygons or run lengths.

mod file;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;
use convoy_common::task::FieldKind;
use serde::de::{DeserializeOwned, IgnoredAny};

use self::file::{Category, Coco, Crowd, Object, Outline, Presence, Rotation, Segmentation};
use super::{Request, is_mask};
use crate::files;
use crate::images::error::{ImagesError, cut, unusable};
use crate::images::lookup::{Lookup, parent, stem};
use crate::images::recognition::names::shown;
use crate::images::recognition::{Content, Fit, Part, Survey, spread};
use crate::images::samples::annotation::{Annotated, Annotation};
use crate::images::samples::boxes::Unit;
use crate::images::samples::{SampleList, rotation};
use crate::images::sheet;

/// What labelling tools call it beside its images.
const NAMES: [&str; 4] = [
    "_annotations.coco.json",
    "annotations.json",
    "labels.json",
    "result.json",
];
/// It is read as a stream; Objects365 has 10 GB.
const MAX_BYTES: u64 = 16 << 30;
/// By which the kind of a file is told.
const HEAD_BYTES: u64 = 64 << 10;

pub(crate) fn inside(folder: &Path) -> Option<PathBuf> {
    let mut paths = NAMES.iter().map(|name| folder.join(name));
    paths.find(|path| files::is_file(path))
}

/// The beginning of a text file, from its first sign.
pub(crate) fn head(path: &Path) -> String {
    let mut bytes = files::read(path, HEAD_BYTES).unwrap_or_default();
    // Of UTF-16, the letters of ASCII remain.
    bytes.retain(|byte| byte.is_ascii() && *byte != 0);
    String::from_utf8_lossy(&bytes).trim_start().to_owned()
}

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    let part = |path: &Path| {
        let head = head(&survey.root.join(path));
        let keys = [
            "\"categories\"",
            "\"file_name\"",
            "\"category_id\"",
            "\"licenses\"",
        ];
        let is_coco = head.starts_with('{') && keys.iter().any(|key| head.contains(key));
        let coco: Coco<Presence> =
            survey.readable(path, is_coco.then(|| parse(&survey.root.join(path)))?)?;
        let has = |is_so: fn(&Object<Presence>) -> bool| coco.annotations.iter().any(is_so);
        let has_boxes = has(|object| object.bbox.0.is_some() || object.segmentation.0);
        let content = Content {
            has_boxes,
            has_masks: has(|object| object.segmentation.0),
            has_tags: !has_boxes,
        };
        let is_other = ["keypoints", "stuff"]
            .iter()
            .any(|word| stem(path).contains(word));
        let fit = content.fit(survey.task, true);
        let fit = if is_other { fit.max(Fit::Guessed) } else { fit };
        let names =
            Vec::from_iter(spread(&coco.images, 2_000).map(|image| image.name().to_owned()));
        let part = Part {
            samples: coco.images.len(),
            evidence: format!("{} has {} objects", shown(path), coco.annotations.len()),
            ..Part::new(DataLayout::Coco, path, fit)
        };
        part.with_images(survey, &names)
            .filter(|_| !coco.annotations.is_empty())
    };
    let documents = survey.documents(&["json"]).into_iter();
    let is_other = |path: &&Path| {
        ["captions", "panoptic", "image_info"]
            .iter()
            .any(|word| stem(path).starts_with(word))
    };
    documents
        .filter(|path| !is_other(path))
        .filter_map(part)
        .collect()
}

/// A JSON file of any length.
pub(crate) fn parse_json<T: DeserializeOwned>(path: &Path, format: &str) -> Result<T, ImagesError> {
    let (content, bytes) = files::stream(path).map_err(ImagesError::io(path))?;
    if bytes > MAX_BYTES {
        let reason = format!(
            "it has {bytes} bytes, and a file of annotations at most {MAX_BYTES}; split it"
        );
        return Err(unusable(path, reason));
    }
    let mut reader = BufReader::with_capacity(1 << 16, content);
    let parsed = match reader.fill_buf().map_err(ImagesError::io(path))? {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => serde_json::from_str(&sheet::text(path)?),
        start => {
            let mark = if start.starts_with("\u{feff}".as_bytes()) {
                3
            } else {
                0
            };
            reader.consume(mark);
            serde_json::from_reader(reader)
        }
    };
    parsed.map_err(|error| {
        let reason = error.to_string();
        let reason = if reason.len() > 200 {
            cut(&reason)
        } else {
            reason
        };
        unusable(path, format!("it is not in {format} format: {reason}"))
    })
}

fn parse<S: Outline>(path: &Path) -> Result<Coco<S>, ImagesError> {
    parse_json(path, "COCO's")
}

/// Images and classes in the order of their ids, as COCO's own tool takes them.
pub(crate) fn read(request: &Request<'_>) -> Result<SampleList, ImagesError> {
    if request.task.fields().any(|field| is_mask(&field.kind)) {
        return samples(request, parse::<Segmentation>(request.path)?);
    }
    let coco = parse::<IgnoredAny>(request.path)?;
    match coco
        .annotations
        .iter()
        .all(|object| object.bbox.0.is_some() && !matches!(object.rotation, Rotation::Degrees(_)))
    {
        true => samples(request, coco),
        false => samples(request, parse::<Segmentation>(request.path)?),
    }
}

fn samples<S: Outline>(
    request: &Request<'_>,
    mut coco: Coco<S>,
) -> Result<SampleList, ImagesError> {
    let wrong = |reason: String| unusable(request.path, reason);
    coco.images.sort_by(|a, b| a.id.cmp(&b.id));
    coco.categories.sort_by(|a, b| a.id.cmp(&b.id));
    if let Some([image, _]) = coco.images.array_windows().find(|[a, b]| a.id == b.id) {
        return Err(wrong(format!("two images have the id {}", image.id)));
    }
    if request.is_declared() {
        drop_parents(&mut coco);
    }
    let first = coco.images.first().map_or("", |image| image.name());
    let folder = request
        .images
        .map_or_else(|| folder_of_images(request.path, first), Path::to_path_buf);
    let (mut images, mut list) = (Lookup::new(&folder), request.list(&folder));
    let labels = Vec::from_iter(coco.categories.iter().map(|one| list.labels.add(&one.name)));
    let mut of_image = Vec::from_iter(coco.images.iter().map(|_| Vec::new()));
    for object in coco.annotations {
        let unknown = |what, id| {
            wrong(format!(
                "an annotation has the {what} {id}, which the file does not list"
            ))
        };
        let class = coco
            .categories
            .binary_search_by(|one| one.id.cmp(&object.category_id));
        let class = class.map_err(|_| unknown("category_id", &object.category_id))?;
        let image = coco
            .images
            .binary_search_by(|one| one.id.cmp(&object.image_id));
        let image = image.map_err(|_| unknown("image_id", &object.image_id))?;
        of_image[image].push(annotated(object, labels[class], request));
    }
    let has_masks = request.task.fields().any(|field| is_mask(&field.kind));
    for (image, mut objects) in coco.images.iter().zip(of_image) {
        files::advance().map_err(ImagesError::io(request.path))?;
        // The file has no order of depth: small objects stay visible in front of large ones.
        if has_masks {
            objects.sort_by_key(|object| {
                Reverse(object.edges.map(|[l, t, r, b]| ((r - l) * (b - t)) as u64))
            });
        }
        let unit = Unit::Pixels([image.width.0, image.height.0]);
        if let Some(name) = request.find(&mut images, image.name()).map_err(wrong)? {
            list.push_annotated(&name, &annotation(unit, objects, request), request.task)?;
        }
    }
    let name = |label: &u32| list.labels.written[*label as usize].0.clone();
    (list.class_names, list.are_names) = (labels.iter().map(name).collect(), true);
    Ok(list)
}

/// For a class, annotations without a box are of the whole image, as in iNaturalist.
fn annotation(unit: Unit, mut objects: Vec<Annotated>, request: &Request<'_>) -> Annotation {
    let has_class = request
        .task
        .fields()
        .any(|field| field.kind == FieldKind::Class);
    let is_tag =
        |object: &mut Annotated| has_class && object.edges.is_none() && object.shapes.is_empty();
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

fn annotated<S: Outline>(object: Object<S>, label: u32, request: &Request<'_>) -> Annotated {
    let format = request.spec.labels.box_format.unwrap_or_default();
    let mut edges = object.bbox.0.map(|bbox| format.edges(bbox));
    let shapes = object.segmentation.shapes();
    match object.rotation {
        Rotation::None => {}
        Rotation::Degrees(degrees) if shapes.is_empty() => {
            edges = edges.map(|edges| rotation::enclosing(edges, degrees));
        }
        // An outline, and the box around it, may be rotated already.
        Rotation::Degrees(_) => rotation::report("attributes.rotation", request.path),
        Rotation::UnknownKey(key) => rotation::report(&key, request.path),
    }
    Annotated {
        label,
        edges,
        shapes,
        is_crowd: object.iscrowd == Crowd::Yes
            || (object.iscrowd == Crowd::Loosely && request.is_declared()),
    }
}

/// Roboflow lists the name of the whole set as a category that no object has.
fn drop_parents<S>(coco: &mut Coco<S>) {
    let used = BTreeSet::from_iter(coco.annotations.iter().map(|object| &object.category_id));
    let parents = coco
        .categories
        .iter()
        .filter_map(|one| Some((one.supercategory.as_str()?, &one.id)));
    let parents = Vec::from_iter(parents.filter(|(name, _)| !name.is_empty()));
    let is_parent = |category: &Category| {
        !used.contains(&category.id)
            && category
                .supercategory
                .as_str()
                .is_none_or(|own| own == "none")
            && parents
                .iter()
                .any(|(name, id)| **name == category.name && **id != category.id)
    };
    let mut dropped = Vec::from_iter(coco.categories.iter().map(is_parent)).into_iter();
    coco.categories.retain(|_| dropped.next() == Some(false));
}

/// Beside the file, or as COCO has it: `train2017` beside `annotations/instances_train2017.json`.
fn folder_of_images(path: &Path, image: &str) -> PathBuf {
    let (beside, stem) = (parent(path), stem(path));
    let split = stem.rsplit('_').next().unwrap_or_default();
    let below = ["", split, &format!("images/{split}"), "images", "data"];
    let aboves = [beside.to_path_buf(), beside.join("..")].into_iter();
    let mut folders = aboves.flat_map(|above| below.map(|name| above.join(name)));
    let has_it = |folder: &PathBuf| {
        [image, &image.replace('\\', "/")]
            .iter()
            .any(|name| files::is_file(&folder.join(name)))
    };
    folders.find(has_it).unwrap_or_else(|| beside.to_path_buf())
}
