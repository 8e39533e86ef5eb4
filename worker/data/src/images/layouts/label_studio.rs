//! Reads Label Studio's JSON export: a list of tasks, each with an image and its annotations. The
//! CSV and JSON-MIN exports are read as tables, whose cells hold the same regions.
//!
//! ```text
//! [{"data": {"image": "/data/upload/1/a.jpg"},
//!   "annotations": [{"result": [{"original_width": 640, "original_height": 480, "value":
//!     {"x": 10, "y": 20, "width": 30, "height": 40, "rectanglelabels": ["dog"]}}]}]}]
//! ```
//!
//! Each item of `result` is a *region*. Its coordinates are percentages of the image size.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;

use super::{SplitRequest, coco};
use crate::files::{Audit, Files};
use crate::images::error::{ImagesError, quote_truncated, unusable};
use crate::images::samples::annotation::{AnnotatedObject, Annotation};
use crate::images::samples::boxes::CoordinateUnit;
use crate::images::samples::regions::{Runs, Shape};
use crate::images::samples::{LabelInterner, SampleList};

/// A brush mask has four values per pixel: red, green, blue and opacity.
const BRUSH_CHANNELS: u64 = 4;

#[derive(Deserialize)]
pub struct Task {
    data: BTreeMap<String, Value>,
    #[serde(default, alias = "completions")]
    annotations: Vec<Completion>,
}

/// One annotation of a task, which Label Studio also calls a completion.
#[derive(Deserialize)]
pub struct Completion {
    #[serde(default)]
    was_cancelled: bool,
    #[serde(default)]
    ground_truth: bool,
    #[serde(default)]
    pub result: Vec<Value>,
}

impl Task {
    pub fn image(&self) -> &str {
        let known_keys = ["image", "img", "image_url", "url"]
            .iter()
            .filter_map(|key| self.data.get(*key));
        let mut values = known_keys.chain(self.data.values());
        values.find_map(Value::as_str).unwrap_or_default()
    }

    pub fn completions(&self) -> impl Iterator<Item = &Completion> {
        self.annotations
            .iter()
            .filter(|completion| !completion.was_cancelled)
    }
}

pub fn read_tasks(files: &Files, path: &Path) -> Result<Vec<Task>, ImagesError> {
    coco::parse_json(files, path, "Label Studio's")
}

/// If a task has several annotations, uses the one marked as ground truth, or else the last.
pub(crate) fn read(request: &SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    let files = request.files;
    let mut images = request.lookup();
    let mut list = request.empty_list(&images.folder);
    for task in read_tasks(files, request.path)? {
        let name = task.image();
        let invalid = |reason: String| {
            unusable(
                request.path,
                format!("the task for the image {}: {reason}", quote_truncated(name)),
            )
        };
        let Some(completion) = task
            .completions()
            .max_by_key(|completion| completion.ground_truth)
        else {
            files
                .audit
                .count("task", "skipped (no annotation)", || quote_truncated(name));
            continue;
        };
        if task.completions().count() > 1 {
            files.audit.count(
                "task",
                "with several annotations (only one is used)",
                || quote_truncated(name),
            );
        }
        let annotation =
            parse_regions(&files.audit, &completion.result, &mut list.labels).map_err(invalid)?;
        let file = request.find_image(&mut images, name);
        if let Some(file) = file.map_err(|reason| invalid(reason.to_string()))? {
            list.push_annotated(&file, &annotation, request.task)?;
        }
    }
    list.labels_are_names = true;
    Ok(list)
}

pub(crate) fn is_region(value: &Value) -> bool {
    let mut keys = value.as_object().into_iter().flat_map(|value| value.keys());
    keys.any(|key| key == "original_width" || key == "value")
}

/// Converts the regions of one annotation. Accepts full result objects, or their bare values with
/// the image size inline, as in table exports.
pub fn parse_regions(
    audit: &Audit,
    results: &[Value],
    label_interner: &mut LabelInterner,
) -> Result<Annotation, String> {
    let sides = results.iter().find_map(|result| {
        let [width, height] = ["original_width", "original_height"].map(|key| result[key].as_f64());
        Some([width?, height?])
    });
    let mut annotation = Annotation::new(
        sides.map_or(CoordinateUnit::Normalized, CoordinateUnit::Pixels),
        Vec::new(),
    );
    for result in results {
        let value = result.get("value").unwrap_or(result);
        let texts = |key: &str| {
            value[key]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
        };
        // Choices attached to a region are attributes of that region, not image tags.
        if value.get("x").or(value.get("points")).is_none() {
            annotation
                .tags
                .extend(texts("choices").map(|choice| label_interner.add(choice)));
        }
        // The label is under a key named after the shape, such as `rectanglelabels`.
        let mut keys = value.as_object().into_iter().flat_map(|value| value.keys());
        let Some(label) = keys
            .find(|key| key.ends_with("labels"))
            .and_then(|key| texts(key).next())
        else {
            continue;
        };
        match parse_object(value, sides.unwrap_or([1.0; 2]))? {
            Some((edges, shapes)) => annotation.objects.push(AnnotatedObject {
                label: label_interner.add(label),
                edges,
                shapes: Vec::from_iter(shapes),
                is_crowd: false,
            }),
            None => audit.count("shape", "skipped (unsupported type)", || {
                quote_truncated(label)
            }),
        }
    }
    Ok(annotation)
}

/// An object's box edges or its shape; exactly one is set.
type Object = (Option<[f64; 4]>, Option<Shape>);

/// Parses the geometry of a region, or returns `None` for an unsupported type. Coordinates in
/// `value` are percentages of the image's width and height.
fn parse_object(value: &Value, [width, height]: [f64; 2]) -> Result<Option<Object>, String> {
    let scaled =
        |x: &Value, y: &Value| Some([x.as_f64()? * width / 100.0, y.as_f64()? * height / 100.0]);
    let pair = |x: &str, y: &str| scaled(&value[x], &value[y]);
    let degrees = value["rotation"].as_f64().unwrap_or_default();
    // The keys tell the type: a polygon, a brush mask, an ellipse or a rectangle.
    let shape = if let Some(points) = value["points"].as_array() {
        let points = points
            .iter()
            .map(|point| Some(scaled(&point[0], &point[1])?.map(|coordinate| coordinate as f32)));
        Shape::polygon(
            points
                .collect::<Option<_>>()
                .ok_or("each polygon point must be a pair of numbers")?,
        )?
    } else if let Some(bytes) = value["rle"].as_array() {
        let bytes: Option<Vec<u8>> = bytes
            .iter()
            .map(|byte| byte.as_u64()?.try_into().ok())
            .collect();
        let lengths = bytes
            .and_then(|bytes| decode_brush(&bytes))
            .ok_or("its brush mask is damaged")?;
        Runs::from_alternating(lengths, [0, 0, width as u32, height as u32], true)?
    } else if let Some((centre, radii)) = pair("x", "y").zip(pair("radiusX", "radiusY")) {
        Shape::ellipse(centre, radii).rotated(degrees, centre)
    } else if let Some(([x, y], [box_width, box_height])) =
        pair("x", "y").zip(pair("width", "height"))
    {
        let edges = [x, y, x + box_width, y + box_height];
        if degrees == 0.0 {
            return Ok(Some((Some(edges), None)));
        }
        Shape::rectangle(edges).rotated(degrees, [x, y])
    } else {
        return Ok(None);
    };
    Ok(Some((None, Some(shape))))
}

/// Decodes a brush mask into alternating run lengths of pixels outside and inside the mask.
///
/// The header has the value count (32 bits), the bits per value minus one (5), and four
/// length-field widths minus one (4 each). Each run has a repeat flag (1), a width selector (2),
/// the length minus one, and then one repeated value or all values.
fn decode_brush(bytes: &[u8]) -> Option<Vec<u32>> {
    let mut position = 0_usize;
    // Reads the next `count` bits as a number, most significant first.
    let mut bits = |count: u64| {
        (0..count).try_fold(0_u64, |number, _| {
            let bit = bytes.get(position / 8)? >> (7 - position % 8) & 1;
            position += 1;
            Some(number << 1 | u64::from(bit))
        })
    };
    let (values, value_bits) = (bits(32)?, bits(5)? + 1);
    let sizes = [bits(4)? + 1, bits(4)? + 1, bits(4)? + 1, bits(4)? + 1];
    let (mut lengths, mut decoded) = (vec![0_u32], 0_u64);
    while decoded < values {
        let (repeats, size) = (bits(1)? == 1, bits(2)?);
        let length = bits(sizes[size as usize])? + 1;
        // A repeated value is read once and covers the whole run. Otherwise each value is read and
        // covers one position.
        let (pieces, piece) = if repeats { (1, length) } else { (length, 1) };
        for _ in 0..pieces {
            let is_inside = bits(value_bits)? >= 128;
            // The number of pixels whose last channel (opacity) this value covers. That channel
            // decides whether a pixel is inside.
            let pixels = (decoded + piece) / BRUSH_CHANNELS - decoded / BRUSH_CHANNELS;
            decoded += piece;
            // Runs alternate and start outside, so with an odd count the last one is outside. Start
            // a new run if these pixels are of the other kind.
            let is_last_run_outside = lengths.len() % 2 == 1;
            if pixels > 0 && is_inside == is_last_run_outside {
                lengths.push(0);
            }
            *lengths.last_mut()? += pixels as u32;
        }
    }
    Some(lengths)
}
