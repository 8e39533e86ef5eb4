//! Pascal VOC: an XML file of boxes for each image.

use serde::Deserialize;

use super::Request;
use crate::files::audit;
use crate::images::error::{ImagesError, cut, unusable};
use crate::images::folders::has_extension;
use crate::images::recognition::Content;
use crate::images::samples::annotation::{Annotated, Annotation};
use crate::images::samples::boxes::Unit;
use crate::images::samples::{Labels, SampleList};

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
    bndbox: Edges,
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
    let annotated = |Object { name, bndbox }| {
        let edges = [bndbox.xmin, bndbox.ymin, bndbox.xmax, bndbox.ymax];
        Annotated::from_box(labels.add(name.trim()), edges)
    };
    let sides = [size.width, size.height].map(|side| side.trim().parse().unwrap_or_default());
    let objects = object.into_iter().map(annotated).collect();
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
