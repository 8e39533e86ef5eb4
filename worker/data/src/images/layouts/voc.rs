//! The Pascal VOC layout: one XML file of bounding boxes per image.
//!
//! ```text
//! <annotation>
//!   <size><width>500</width><height>375</height></size>
//!   <object><name>dog</name><bndbox><xmin>48</xmin> ... <ymax>371</ymax></bndbox></object>
//! </annotation>
//! ```
//!
//! This module parses one file; [`super::paired`] finds the file of each image.

use convoy_common::spec::BoxFormat;
use serde::Deserialize;

use super::SplitRequest;
use crate::files::Audit;
use crate::images::error::{ImagesError, quote_truncated, unusable};
use crate::images::folders::has_extension;
use crate::images::samples::annotation::{AnnotatedObject, Annotation};
use crate::images::samples::boxes::CoordinateUnit;
use crate::images::samples::{LabelInterner, SampleList, rotation};

#[derive(Deserialize)]
struct Voc {
    #[serde(default)]
    object: Vec<Object>,
    #[serde(default)]
    size: Size,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Size {
    width: String,
    height: String,
}

#[derive(Deserialize)]
struct Object {
    name: String,
    bndbox: Option<Edges>,
    robndbox: Option<RotatedBox>,
    #[serde(default)]
    attributes: Vec<Attributes>,
}

/// A roLabelImg box. The angle is in radians.
#[derive(Deserialize)]
struct RotatedBox {
    cx: f64,
    cy: f64,
    w: f64,
    h: f64,
    angle: f64,
}

/// CVAT's attributes. Their `rotation` is in degrees.
#[derive(Deserialize)]
struct Attributes {
    #[serde(default)]
    attribute: Vec<Attribute>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Attribute {
    name: String,
    value: String,
}

impl Object {
    /// Left, top, right and bottom. For a rotated box, those of the upright box around it.
    fn edges(&self) -> Option<[f64; 4]> {
        if let Some(RotatedBox {
            cx,
            cy,
            w,
            h,
            angle,
        }) = self.robndbox
        {
            let upright = BoxFormat::Cxcywh.edges([cx, cy, w, h]);
            return Some(rotation::upright_bounds(upright, angle.to_degrees()));
        }
        let mut attributes = self.attributes.iter().flat_map(|group| &group.attribute);
        let degrees = attributes.find(|attribute| attribute.name == "rotation");
        let degrees = degrees.and_then(|attribute| attribute.value.trim().parse().ok());
        let bounds = self.bndbox.as_ref()?;
        let edges = [bounds.xmin, bounds.ymin, bounds.xmax, bounds.ymax];
        Some(rotation::upright_bounds(edges, degrees.unwrap_or(0.0)))
    }
}

#[derive(Deserialize)]
struct Edges {
    xmin: f64,
    ymin: f64,
    xmax: f64,
    ymax: f64,
}

pub(crate) fn parse(
    audit: &Audit,
    text: &str,
    label_interner: &mut LabelInterner,
) -> Result<Annotation, String> {
    let Voc { object, size } = quick_xml::de::from_str(text)
        .map_err(|error| format!("it is not a Pascal VOC annotation: {error}"))?;
    if audit.is_active() && object.iter().all(|item| item.robndbox.is_none()) {
        // Other tools may store an angle in any tag.
        for (tag, content) in text.split('<').filter_map(|piece| piece.split_once('>')) {
            rotation::check(
                audit,
                &serde_json::json!({ tag: content.trim() }),
                &label_interner.file,
            );
        }
    }
    let convert = |object: Object| {
        let edges = object
            .edges()
            .ok_or("it is not a Pascal VOC annotation: an object has no bndbox")?;
        Ok(AnnotatedObject::from_box(
            label_interner.add(object.name.trim()),
            edges,
        ))
    };
    let sides = [size.width, size.height].map(|side| side.trim().parse().unwrap_or_default());
    let objects = object
        .into_iter()
        .map(convert)
        .collect::<Result<_, String>>()?;
    Ok(Annotation::new(CoordinateUnit::Pixels(sides), objects))
}

/// Rejects numeric class names that, without `data.layout`, would be misread as class indexes.
pub(crate) fn check_numeric_names(
    list: &SampleList,
    request: &SplitRequest<'_>,
) -> Result<(), ImagesError> {
    let names = &list.class_names;
    // With the classes ["1", "2"], the label "1" would be taken as index 1, which is class "2".
    let is_misread = |label: &String| {
        let index = label
            .parse::<usize>()
            .ok()
            .filter(|_| names.contains(label));
        index
            .and_then(|index| names.get(index))
            .is_some_and(|name| name != label)
    };
    let mut labels = list.labels.entries.iter();
    let misread = labels.find(|(label, file)| has_extension(file, &["xml"]) && is_misread(label));
    match misread.filter(|_| !request.has_explicit_layout()) {
        Some((label, file)) => request.files.audit.reject_if_strict(unusable(
            file,
            format!(
                "the class name {} would be misread as a class index; set data.layout = \"voc\"",
                quote_truncated(label)
            ),
        )),
        None => Ok(()),
    }
}
