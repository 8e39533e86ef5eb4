//! LabelMe: a JSON file of shapes and flags for each image.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::files::audit;
use crate::images::recognition::Content;
use crate::images::samples::annotation::{Annotated, Annotation};
use crate::images::samples::boxes::{Unit, around};
use crate::images::samples::regions::Shape;
use crate::images::samples::{Labels, rotation};

/// Marks what is not labelled.
const IGNORE: &str = "__ignore__";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    shapes: Vec<Drawn>,
    flags: Option<BTreeMap<String, bool>>,
    image_width: Option<f64>,
    image_height: Option<f64>,
}

#[derive(Deserialize)]
struct Drawn {
    label: String,
    points: Vec<[f64; 2]>,
    /// The first releases had only polygons, and did not say so.
    shape_type: Option<String>,
    /// Shapes of one group and label are one object.
    group_id: Option<i64>,
    #[serde(flatten)]
    other_keys: serde_json::Value,
}

/// What label files with these texts hold, if they are LabelMe's.
pub(crate) fn content(texts: &[String]) -> Option<Content> {
    let files = texts
        .iter()
        .filter_map(|text| serde_json::from_str(text).ok());
    let files: Vec<File> = files.collect();
    let has_shapes = files.iter().any(|file| !file.shapes.is_empty());
    let mut flags = files.iter().flat_map(|file| file.flags.iter().flatten());
    texts
        .iter()
        .any(|text| text.contains("\"shapes\""))
        .then(|| Content {
            has_boxes: has_shapes || files.is_empty(),
            has_masks: has_shapes || files.is_empty(),
            has_tags: flags.any(|(_, is_set)| *is_set),
        })
}

pub(crate) fn parse(text: &str, labels: &mut Labels) -> Result<Annotation, String> {
    let file: File =
        serde_json::from_str(text).map_err(|error| format!("it is no file of LabelMe: {error}"))?;
    let (mut objects, mut groups) = (Vec::<Annotated>::new(), BTreeMap::new());
    for drawn in &file.shapes {
        let Some(shape) = shape(drawn)?.filter(|_| drawn.label != IGNORE) else {
            let example = || format!("in {:?}", labels.file);
            audit::count(
                "shape",
                "of a kind that is not read (points, lines, bitmaps), left out",
                example,
            );
            continue;
        };
        if drawn.shape_type.as_deref() == Some("rectangle") && drawn.points.len() == 2 {
            rotation::check(&drawn.other_keys, &labels.file);
        }
        let label = labels.add(drawn.label.trim());
        let group = drawn
            .group_id
            .map(|group| *groups.entry((group, label)).or_insert(objects.len()));
        match group.and_then(|index| objects.get_mut(index)) {
            Some(object) => object.shapes.push(shape),
            None => objects.push(Annotated::from_shape(label, shape)),
        }
    }
    let flags = file
        .flags
        .iter()
        .flatten()
        .filter(|(name, is_set)| **is_set && *name != IGNORE);
    Ok(Annotation {
        unit: Unit::Pixels([file.image_width, file.image_height].map(Option::unwrap_or_default)),
        objects,
        tags: flags.map(|(name, _)| labels.add(name)).collect(),
    })
}

fn shape(drawn: &Drawn) -> Result<Option<Shape>, String> {
    let points = drawn.points.iter();
    Ok(
        match (
            drawn.shape_type.as_deref().unwrap_or("polygon"),
            &drawn.points[..],
        ) {
            ("polygon" | "rotation" | "oriented_rectangle", _) => Some(Shape::polygon(
                points
                    .map(|point| point.map(|value| value as f32))
                    .collect(),
            )?),
            ("rectangle", _) => points
                .map(|[x, y]| [*x, *y, *x, *y])
                .reduce(around)
                .map(Shape::rectangle),
            ("circle", [centre, [x, y]]) => Some(Shape::ellipse(
                *centre,
                [libm::hypot(x - centre[0], y - centre[1]); 2],
            )),
            _ => None,
        },
    )
}
