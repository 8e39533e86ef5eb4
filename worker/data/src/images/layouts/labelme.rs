//! Parses LabelMe annotations: one JSON file of shapes and flags per image.
//!
//! ```text
//! {"shapes": [{"label": "dog", "shape_type": "rectangle", "points": [[4, 8], [60, 90]]}],
//!  "flags": {"outdoor": true}, "imageWidth": 640, "imageHeight": 480}
//! ```
//!
//! Points are in pixels. Flags that are set label the whole image.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::files::Audit;
use crate::images::json::{self, Coordinate};
use crate::images::samples::annotation::{AnnotatedObject, Annotation};
use crate::images::samples::boxes::{CoordinateUnit, enclosing_box};
use crate::images::samples::regions::Shape;
use crate::images::samples::{LabelInterner, rotation};

/// The label of shapes and flags that should be skipped.
const IGNORE: &str = "__ignore__";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct File {
    pub shapes: Vec<RawShape>,
    pub flags: Option<BTreeMap<String, bool>>,
    image_width: Option<Coordinate>,
    image_height: Option<Coordinate>,
}

#[derive(Deserialize)]
pub struct RawShape {
    label: String,
    points: Vec<[Coordinate; 2]>,
    /// Absent in files of early releases, which had only polygons.
    shape_type: Option<String>,
    /// Shapes of one group and label are one object.
    group_id: Option<i64>,
    #[serde(flatten)]
    other_keys: serde_json::Value,
}

pub(crate) fn parse(
    audit: &Audit,
    text: &str,
    label_interner: &mut LabelInterner,
) -> Result<Annotation, String> {
    let file: File =
        json::from_text(text).map_err(|error| format!("it is not a LabelMe file: {error}"))?;
    let (mut objects, mut groups) = (Vec::<AnnotatedObject>::new(), BTreeMap::new());
    for raw in &file.shapes {
        let Some(shape) = convert_shape(raw)?.filter(|_| raw.label != IGNORE) else {
            let example = || format!("in {:?}", label_interner.file);
            audit.count(
                "shape",
                "skipped (points, lines and bitmaps are not supported)",
                example,
            );
            continue;
        };
        if raw.shape_type.as_deref() == Some("rectangle") && raw.points.len() == 2 {
            rotation::check(audit, &raw.other_keys, &label_interner.file);
        }
        let label = label_interner.add(raw.label.trim());
        // The index of the group's object. For a new group it is one past the end, so one is added.
        let group = raw
            .group_id
            .map(|group| *groups.entry((group, label)).or_insert(objects.len()));
        match group.and_then(|index| objects.get_mut(index)) {
            Some(object) => object.shapes.push(shape),
            None => objects.push(AnnotatedObject::from_shape(label, shape)),
        }
    }
    let flags = file
        .flags
        .iter()
        .flatten()
        .filter(|(name, is_set)| **is_set && *name != IGNORE);
    Ok(Annotation {
        unit: CoordinateUnit::Pixels(
            [file.image_width, file.image_height].map(|side| side.map_or(0.0, |side| side.0)),
        ),
        objects,
        tags: flags.map(|(name, _)| label_interner.add(name)).collect(),
    })
}

/// Returns `None` for unsupported shapes, such as points and lines.
fn convert_shape(raw: &RawShape) -> Result<Option<Shape>, String> {
    let numbers = Vec::from_iter(raw.points.iter().map(|[x, y]| [x.0, y.0]));
    let points = numbers.iter();
    Ok(
        match (raw.shape_type.as_deref().unwrap_or("polygon"), &numbers[..]) {
            ("polygon" | "rotation" | "oriented_rectangle", _) => Some(Shape::polygon(
                points
                    .map(|point| point.map(|value| value as f32))
                    .collect(),
            )?),
            ("rectangle", _) => points
                .map(|[x, y]| [*x, *y, *x, *y])
                .reduce(enclosing_box)
                .map(Shape::rectangle),
            ("circle", [centre, [x, y]]) => Some(Shape::ellipse(
                *centre,
                [libm::hypot(x - centre[0], y - centre[1]); 2],
            )),
            _ => None,
        },
    )
}
