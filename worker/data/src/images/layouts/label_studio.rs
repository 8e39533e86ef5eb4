//! Label Studio's JSON: a list of tasks, each with an image and the results of its annotators.
//! Its CSV and JSON-MIN are tables, whose cells hold the same regions.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_common::spec::DataLayout;
use serde::Deserialize;
use serde_json::Value;

use super::{Request, coco};
use crate::files::audit;
use crate::images::error::{ImagesError, cut, unusable};
use crate::images::recognition::names::shown;
use crate::images::recognition::{Content, Part, Survey, spread};
use crate::images::samples::annotation::{Annotated, Annotation};
use crate::images::samples::boxes::Unit;
use crate::images::samples::regions::{Runs, Shape};
use crate::images::samples::{Labels, SampleList};

/// Values of a brush mask for each pixel: red, green, blue and opacity.
const BRUSH_CHANNELS: u64 = 4;

#[derive(Deserialize)]
struct Task {
    data: BTreeMap<String, Value>,
    #[serde(default, alias = "completions")]
    annotations: Vec<Answer>,
}

#[derive(Deserialize)]
struct Answer {
    #[serde(default)]
    was_cancelled: bool,
    #[serde(default)]
    ground_truth: bool,
    #[serde(default)]
    result: Vec<Value>,
}

impl Task {
    fn image(&self) -> &str {
        let named = ["image", "img", "image_url", "url"]
            .iter()
            .filter_map(|key| self.data.get(*key));
        let mut values = named.chain(self.data.values());
        values.find_map(Value::as_str).unwrap_or_default()
    }

    fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.annotations
            .iter()
            .filter(|answer| !answer.was_cancelled)
    }
}

pub(crate) fn is_export(path: &Path) -> bool {
    let head = coco::head(path);
    let has_results = ["\"annotations\"", "\"completions\""]
        .iter()
        .any(|key| head.contains(key));
    head.starts_with('[')
        && has_results
        && (head.contains("\"result\"") || head.contains("\"data\""))
}

fn tasks(path: &Path) -> Result<Vec<Task>, ImagesError> {
    coco::parse_json(path, "Label Studio's")
}

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    let part = |path: &Path| {
        let file = survey.root.join(path);
        let tasks = survey.readable(path, is_export(&file).then(|| tasks(&file))?)?;
        let results = || {
            tasks
                .iter()
                .flat_map(Task::answers)
                .flat_map(|answer| &answer.result)
        };
        let has = |keys: &[&str]| {
            results().any(|result| keys.iter().any(|key| !result["value"][*key].is_null()))
        };
        let content = Content {
            has_boxes: has(&[
                "rectanglelabels",
                "labels",
                "polygonlabels",
                "brushlabels",
                "ellipselabels",
            ]),
            has_masks: has(&["points", "rle", "radiusX"]),
            has_tags: has(&["choices"]),
        };
        let part = Part {
            samples: tasks.len(),
            evidence: format!("{} is an export of Label Studio", shown(path)),
            ..Part::new(
                DataLayout::LabelStudio,
                path,
                content.fit(survey.task, true),
            )
        };
        part.with_images(
            survey,
            &Vec::from_iter(spread(&tasks, 2_000).map(|task| task.image().to_owned())),
        )
    };
    survey
        .documents(&["json"])
        .into_iter()
        .filter_map(part)
        .collect()
}

/// Of several annotations of a task, the ground truth counts, or else the last.
pub(crate) fn read(request: &Request<'_>) -> Result<SampleList, ImagesError> {
    let mut images = request.lookup();
    let mut list = request.list(&images.folder);
    for task in tasks(request.path)? {
        let name = task.image();
        let wrong =
            |reason: String| unusable(request.path, format!("the task of {}: {reason}", cut(name)));
        let Some(answer) = task.answers().max_by_key(|answer| answer.ground_truth) else {
            audit::count("task", "without an annotation, left out", || cut(name));
            continue;
        };
        if task.answers().count() > 1 {
            audit::count(
                "task",
                "with several annotations, of which one is taken",
                || cut(name),
            );
        }
        let annotation = regions(&answer.result, &mut list.labels).map_err(wrong)?;
        if let Some(file) = request.find(&mut images, name).map_err(wrong)? {
            list.push_annotated(&file, &annotation, request.task)?;
        }
    }
    list.are_names = true;
    Ok(list)
}

pub(crate) fn is_region(value: &Value) -> bool {
    let mut keys = value.as_object().into_iter().flat_map(|value| value.keys());
    keys.any(|key| key == "original_width" || key == "value")
}

/// Of results, or of their values with the size of the image among them, as tables have them.
pub(crate) fn regions(results: &[Value], labels: &mut Labels) -> Result<Annotation, String> {
    let sides = results.iter().find_map(|result| {
        let [width, height] = ["original_width", "original_height"].map(|key| result[key].as_f64());
        Some([width?, height?])
    });
    let mut annotation = Annotation::new(sides.map_or(Unit::Shares, Unit::Pixels), Vec::new());
    for result in results {
        let value = result.get("value").unwrap_or(result);
        let texts = |key: &str| {
            value[key]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
        };
        // Choices of a region are its attributes.
        if value.get("x").or(value.get("points")).is_none() {
            annotation
                .tags
                .extend(texts("choices").map(|choice| labels.add(choice)));
        }
        let mut keys = value.as_object().into_iter().flat_map(|value| value.keys());
        let Some(label) = keys
            .find(|key| key.ends_with("labels"))
            .and_then(|key| texts(key).next())
        else {
            continue;
        };
        match object(value, sides.unwrap_or([1.0; 2]))? {
            Some((edges, shapes)) => annotation.objects.push(Annotated {
                label: labels.add(label),
                edges,
                shapes: Vec::from_iter(shapes),
                is_crowd: false,
            }),
            None => audit::count("shape", "of a kind that is not read, left out", || {
                cut(label)
            }),
        }
    }
    Ok(annotation)
}

/// A box or a shape. Its numbers are per cent of the image's sides.
type Object = (Option<[f64; 4]>, Option<Shape>);

fn object(value: &Value, [width, height]: [f64; 2]) -> Result<Option<Object>, String> {
    let scaled =
        |x: &Value, y: &Value| Some([x.as_f64()? * width / 100.0, y.as_f64()? * height / 100.0]);
    let pair = |x: &str, y: &str| scaled(&value[x], &value[y]);
    let degrees = value["rotation"].as_f64().unwrap_or_default();
    let shape = if let Some(points) = value["points"].as_array() {
        let points = points
            .iter()
            .map(|point| Some(scaled(&point[0], &point[1])?.map(|one| one as f32)));
        Shape::polygon(
            points
                .collect::<Option<_>>()
                .ok_or("a point of a polygon is no pair of numbers")?,
        )?
    } else if let Some(bytes) = value["rle"].as_array() {
        let bytes: Option<Vec<u8>> = bytes
            .iter()
            .map(|byte| byte.as_u64()?.try_into().ok())
            .collect();
        let lengths = bytes
            .and_then(|bytes| brush(&bytes))
            .ok_or("its brush mask is damaged")?;
        Runs::alternating(lengths, [0, 0, width as u32, height as u32], true)?
    } else if let Some((centre, radii)) = pair("x", "y").zip(pair("radiusX", "radiusY")) {
        Shape::ellipse(centre, radii).rotated(degrees, centre)
    } else if let Some(([x, y], [across, down])) = pair("x", "y").zip(pair("width", "height")) {
        let edges = [x, y, x + across, y + down];
        if degrees == 0.0 {
            return Ok(Some((Some(edges), None)));
        }
        Shape::rectangle(edges).rotated(degrees, [x, y])
    } else {
        return Ok(None);
    };
    Ok(Some((None, Some(shape))))
}

/// The lengths of the runs of pixels outside and inside a brush mask, in turns.
///
/// Its bits are a count of values (32), the bits of a value (5) and four sizes of lengths (4 each),
/// all but the first less one. Then come runs: whether one value repeats (1), which size (2), the
/// length less one, and the value or values.
fn brush(bytes: &[u8]) -> Option<Vec<u32>> {
    let mut position = 0_usize;
    let mut bits = |count: u64| {
        (0..count).try_fold(0_u64, |number, _| {
            let bit = bytes.get(position / 8)? >> (7 - position % 8) & 1;
            position += 1;
            Some(number << 1 | u64::from(bit))
        })
    };
    let (values, value_bits) = (bits(32)?, bits(5)? + 1);
    let sizes = [bits(4)? + 1, bits(4)? + 1, bits(4)? + 1, bits(4)? + 1];
    let (mut lengths, mut done) = (vec![0_u32], 0_u64);
    while done < values {
        let (repeats, size) = (bits(1)? == 1, bits(2)?);
        let length = bits(sizes[size as usize])? + 1;
        let (pieces, piece) = if repeats { (1, length) } else { (length, 1) };
        for _ in 0..pieces {
            let is_inside = bits(value_bits)? >= 128;
            // The last value of a pixel decides.
            let pixels = (done + piece) / BRUSH_CHANNELS - done / BRUSH_CHANNELS;
            done += piece;
            if pixels > 0 && is_inside == (lengths.len() % 2 == 1) {
                lengths.push(0);
            }
            *lengths.last_mut()? += pixels as u32;
        }
    }
    Some(lengths)
}
