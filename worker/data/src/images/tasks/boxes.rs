//! Boxes as Pascal VOC, YOLO and COCO write them.

use std::path::Path;

use convoy_common::task::{BOX_VALUES, MISSING};
use serde::Deserialize;
use serde_json::Value;

use super::cells::Label;
use crate::images::manifest::{self, cut, has_ending};
use crate::images::view::Placement;

/// A row without a box.
const PADDING: [f32; BOX_VALUES] = [0.0, 0.0, 0.0, 0.0, MISSING, 0.0];
/// YOLO's numbers are shares of the image; tools round them a little beyond it.
const SHARES: std::ops::RangeInclusive<f64> = -0.1..=1.1;

/// Something in an image.
#[derive(Debug)]
pub(super) struct Object {
    pub(super) label: Label,
    /// Left, top, right, bottom.
    pub(super) edges: [f64; 4],
    unit: Unit,
    /// Many of a class in one box: finding them is neither right nor wrong.
    is_crowd: bool,
}

/// What the edges of a box are measured in.
#[derive(Clone, Copy, Debug)]
enum Unit {
    /// Shares of the image's sides.
    Shares,
    /// Pixels of the image when it was annotated, at this width and height; 0 where the annotation does not say.
    Pixels([f64; 2]),
}

impl Unit {
    /// To pixels of an image with these sides.
    fn scales(self, [width, height]: [f64; 2]) -> Result<[f64; 2], String> {
        match self {
            Self::Shares => Ok([width, height]),
            Self::Pixels([across, down]) if across <= 0.0 || down <= 0.0 => Ok([1.0; 2]),
            // Up to the rounding of both sides.
            Self::Pixels([across, down])
                if (width * down - height * across).abs() <= across + down =>
            {
                Ok([width / across, height / down])
            }
            Self::Pixels([across, down]) => Err(format!(
                "it has {width}x{height} pixels as it is shown, and its boxes are for {across}x{down}: it was cropped or turned, perhaps by its EXIF tag"
            )),
        }
    }
}

impl Object {
    pub(super) fn row(&self, [left, top, right, bottom]: [f64; 4]) -> [f64; BOX_VALUES] {
        [
            left,
            top,
            right,
            bottom,
            self.label.class.into(),
            self.is_crowd.into(),
        ]
    }
}

/// So many values of [`Kind::Boxes`](convoy_common::task::Kind::Boxes). A box that is cropped away leaves its row empty, so that the others keep theirs.
pub(super) fn values(
    objects: &[Object],
    placement: &Placement,
    count: usize,
) -> Result<Vec<f32>, String> {
    let sides = [placement.source.0, placement.source.1].map(f64::from);
    let row = |object: &Object| {
        let scales = object.unit.scales(sides)?;
        let seen = placement.edges(std::array::from_fn(|edge| {
            object.edges[edge] * scales[edge % 2]
        }));
        Ok(seen.map_or(PADDING, |edges| object.row(edges).map(|value| value as f32)))
    };
    let mut rows = objects
        .iter()
        .map(row)
        .collect::<Result<Vec<_>, String>>()?;
    rows.resize(count / BOX_VALUES, PADDING);
    Ok(rows.into_flattened())
}

/// Of a cell: the name of a file of VOC or YOLO, or COCO's boxes as Hugging Face's datasets list them.
pub(super) fn parse(value: &Value, folder: &Path) -> Result<Vec<Object>, String> {
    let Some(name) = value.as_str() else {
        return listed(value).and_then(checked);
    };
    let path = folder.join(manifest::find(folder, name)?);
    let text = manifest::text(&path).map_err(|error| error.to_string())?;
    let objects = if has_ending(&path, &["xml"]) {
        voc(&text)
    } else {
        yolo(&text)
    };
    objects
        .and_then(checked)
        .map_err(|reason| format!("{path:?}: {reason}"))
}

fn checked(objects: Vec<Object>) -> Result<Vec<Object>, String> {
    for (number, Object { edges, .. }) in (1..).zip(&objects) {
        if !edges.iter().all(|edge| edge.is_finite()) || edges[2] < edges[0] || edges[3] < edges[1]
        {
            return Err(format!(
                "box {number} ends before it begins: left, top, right and bottom are {edges:?}"
            ));
        }
    }
    let is_share = |object: &Object| {
        matches!(object.unit, Unit::Pixels(_))
            && object.edges.iter().all(|edge| *edge < 2.0)
            && object.edges[2].fract() > 0.0
    };
    if !objects.is_empty() && objects.iter().all(is_share) {
        return Err("its boxes lie within the first pixels: give them in pixels, not as shares of the image".to_owned());
    }
    Ok(objects)
}

#[derive(Deserialize)]
struct Listed {
    bbox: Vec<[f64; 4]>,
    #[serde(
        alias = "categories",
        alias = "label",
        alias = "labels",
        alias = "category_id"
    )]
    category: Vec<Value>,
    #[serde(default)]
    iscrowd: Vec<Value>,
    #[serde(default)]
    image_size: [f64; 2],
}

fn listed(value: &Value) -> Result<Vec<Object>, String> {
    let form = r#"write {"bbox": [[left, top, width, height], ...], "category": [...]}"#;
    let Listed {
        bbox,
        category,
        iscrowd,
        image_size,
    } = Listed::deserialize(value).map_err(|error| format!("{error}; {form}"))?;
    if bbox.len() != category.len() {
        return Err(format!(
            "it has {} boxes and {} categories",
            bbox.len(),
            category.len()
        ));
    }
    let object = |(index, [left, top, width, height]): (usize, [f64; 4])| {
        Ok(Object {
            label: Label::of(&category[index])?,
            edges: [left, top, left + width, top + height],
            unit: Unit::Pixels(image_size),
            is_crowd: iscrowd
                .get(index)
                .is_some_and(|mark| *mark == 1 || *mark == true),
        })
    };
    bbox.into_iter().enumerate().map(object).collect()
}

#[derive(Deserialize)]
struct Voc {
    #[serde(default)]
    object: Vec<VocObject>,
    #[serde(default)]
    size: VocSize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct VocSize {
    width: String,
    height: String,
}

#[derive(Deserialize)]
struct VocObject {
    name: String,
    bndbox: VocBox,
}

#[derive(Deserialize)]
struct VocBox {
    xmin: f64,
    ymin: f64,
    xmax: f64,
    ymax: f64,
}

fn voc(text: &str) -> Result<Vec<Object>, String> {
    let Voc { object, size } = quick_xml::de::from_str(text)
        .map_err(|error| format!("it is no annotation of Pascal VOC: {error}"))?;
    let of = |VocObject { name, bndbox }| Object {
        label: Label::new(&name),
        edges: [bndbox.xmin, bndbox.ymin, bndbox.xmax, bndbox.ymax],
        unit: Unit::Pixels(
            [&size.width, &size.height].map(|side| side.trim().parse().unwrap_or_default()),
        ),
        is_crowd: false,
    };
    Ok(object.into_iter().map(of).collect())
}

fn yolo(text: &str) -> Result<Vec<Object>, String> {
    let object = |line: &str| {
        let mut words = line.split_whitespace();
        let label = Label::of(&words.next()?.into()).ok()?;
        let share = |word: &str| {
            word.replace(',', ".")
                .parse()
                .ok()
                .filter(|share| SHARES.contains(share))
        };
        let [x, y, width, height] = words
            .map(share)
            .collect::<Option<Vec<f64>>>()?
            .try_into()
            .ok()?;
        let edges = [
            x - width / 2.0,
            y - height / 2.0,
            x + width / 2.0,
            y + height / 2.0,
        ];
        Some(Object {
            label,
            edges,
            unit: Unit::Shares,
            is_crowd: false,
        })
    };
    let lines = (1..)
        .zip(text.lines())
        .filter(|(_, line)| !line.trim().is_empty());
    let form =
        "YOLO's lines have a class, then x and y of the centre, width and height, each from 0 to 1";
    lines
        .map(|(number, line)| {
            object(line).ok_or_else(|| format!("line {number} is {}; {form}", cut(line)))
        })
        .collect()
}
