//! Pascal VOC: an XML file of boxes for each image.

use convoy_common::spec::BoxFormat;
use serde::Deserialize;

use super::Request;
use crate::files::audit;
use crate::images::error::{ImagesError, cut, unusable};
use crate::images::folders::has_extension;
use crate::images::recognition::Content;
use crate::images::samples::annotation::{Annotated, Annotation};
use crate::images::samples::boxes::Unit;
use crate::images::samples::{Labels, SampleList, rotation};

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

/// Of roLabelImg, with the angle in radians.
#[derive(Deserialize)]
struct RotatedBox {
    cx: f64,
    cy: f64,
    w: f64,
    h: f64,
    angle: f64,
}

/// Of CVAT, whose `rotation` is in degrees.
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
            return Some(rotation::enclosing(upright, angle.to_degrees()));
        }
        let mut attributes = self.attributes.iter().flat_map(|all| &all.attribute);
        let degrees = attributes.find(|one| one.name == "rotation");
        let degrees = degrees.and_then(|one| one.value.trim().parse().ok());
        let own = self.bndbox.as_ref()?;
        let edges = [own.xmin, own.ymin, own.xmax, own.ymax];
        Some(rotation::enclosing(edges, degrees.unwrap_or(0.0)))
    }
}

#[derive(Deserialize)]
struct Edges {
    xmin: f64,
    ymin: f64,
    xmax: f64,
    ymax: f64,
}

/// What label files with these texts hold, if they are VOC's.
pub(crate) fn content(texts: &[String]) -> Option<Content> {
    let is_voc = texts.iter().any(|text| text.contains("<annotation"));
    is_voc.then_some(Content::BOXES)
}

pub(crate) fn parse(text: &str, labels: &mut Labels) -> Result<Annotation, String> {
    let Voc { object, size } = quick_xml::de::from_str(text)
        .map_err(|error| format!("it is no annotation of Pascal VOC: {error}"))?;
    if audit::is_active() && object.iter().all(|one| one.robndbox.is_none()) {
        // Other tools put an angle anywhere.
        for (tag, content) in text.split('<').filter_map(|piece| piece.split_once('>')) {
            rotation::check(&serde_json::json!({ tag: content.trim() }), &labels.file);
        }
    }
    let annotated = |object: Object| {
        let edges = object
            .edges()
            .ok_or("it is no annotation of Pascal VOC: an object has no bndbox")?;
        Ok(Annotated::from_box(labels.add(object.name.trim()), edges))
    };
    let sides = [size.width, size.height].map(|side| side.trim().parse().unwrap_or_default());
    let objects = object
        .into_iter()
        .map(annotated)
        .collect::<Result<_, String>>()?;
    Ok(Annotation::new(Unit::Pixels(sides), objects))
}

/// Without `data.layout`, names that are numbers are indexes into the list of classes.
pub(crate) fn check_digits(list: &SampleList, request: &Request<'_>) -> Result<(), ImagesError> {
    let names = &list.class_names;
    let is_misread = |label: &String| {
        let index = label
            .parse::<usize>()
            .ok()
            .filter(|_| names.contains(label));
        index
            .and_then(|index| names.get(index))
            .is_some_and(|name| name != label)
    };
    let mut labels = list.labels.written.iter();
    let misread = labels.find(|(label, file)| has_extension(file, &["xml"]) && is_misread(label));
    match misread.filter(|_| !request.is_declared()) {
        Some((label, file)) => audit::refuse(unusable(
            file,
            format!(
                "the name {} would be taken as an index into the list of classes; set data.layout = \"voc\"",
                cut(label)
            ),
        )),
        None => Ok(()),
    }
}
