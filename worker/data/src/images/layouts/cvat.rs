//! Reads "CVAT for images" exports: one XML file with the boxes, polygons, masks and tags of all
//! images.
//!
//! ```text
//! <annotations>                                             depth 1
//!   <meta> ... <label><name>dog</name></label> ... </meta>
//!   <image name="a.jpg" width="640" height="480">           depth 2
//!     <box label="dog" xtl="4" ytl="8" xbr="60" ybr="90"/>  depth 3
//!   </image>
//! </annotations>
//! ```

use std::collections::BTreeMap;
use std::path::Path;

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};

use super::SplitRequest;
use crate::files::{Audit, Files};
use crate::images::error::{ImagesError, line_error, quote_truncated, unusable};
use crate::images::samples::annotation::{AnnotatedObject, Annotation};
use crate::images::samples::boxes::CoordinateUnit;
use crate::images::samples::cells::Cell;
use crate::images::samples::regions::{Runs, Shape};
use crate::images::samples::{LabelInterner, SampleList};
use crate::images::sheet;

/// An element with its attributes.
pub struct Element {
    pub name: String,
    attributes: BTreeMap<String, String>,
}

pub struct Image {
    pub element: Element,
    pub children: Vec<Element>,
}

impl Element {
    fn new(start: &BytesStart<'_>) -> Result<Self, String> {
        let mut attributes = BTreeMap::new();
        for attribute in start.attributes() {
            let attribute = attribute.map_err(|error| error.to_string())?;
            let value = unescape(&attribute.value).map_err(|error| error.to_string())?;
            attributes.insert(attribute.key.as_ref().to_owned(), value.into_owned());
        }
        let name = start.name().as_ref().to_owned();
        Ok(Self { name, attributes })
    }

    pub fn text(&self, key: &str) -> &str {
        self.attributes.get(key).map_or("", String::as_str)
    }

    fn list<T: std::str::FromStr>(&self, key: &str) -> Result<Vec<T>, String> {
        let items = self
            .text(key)
            .split([',', ';'])
            .map(|item| item.trim().parse().ok());
        let reason = || {
            format!(
                "the attribute {key} of <{}> must be numeric (got {})",
                self.name,
                quote_truncated(self.text(key))
            )
        };
        items.collect::<Option<_>>().ok_or_else(reason)
    }

    fn numbers<const N: usize>(&self, keys: [&str; N]) -> Result<[f64; N], String> {
        let mut numbers = [0.0; N];
        for (number, key) in numbers.iter_mut().zip(keys) {
            *number = self.list(key)?[0];
        }
        Ok(numbers)
    }

    fn number_or_zero(&self, key: &str) -> f64 {
        self.text(key).parse().unwrap_or_default()
    }
}

/// Calls `visit` for each image, and returns the declared label names in file order.
pub fn for_each_image(
    files: &Files,
    path: &Path,
    visit: &mut dyn FnMut(Image) -> Result<(), ImagesError>,
) -> Result<Vec<String>, ImagesError> {
    let text = sheet::read_text(files, path)?;
    let mut reader = Reader::from_str(&text);
    reader.config_mut().expand_empty_elements = true;
    // `names` collects the declared labels. `image` is the `<image>` being read, if any.
    let (mut open_tags, mut names, mut image) = (Vec::<String>::new(), Vec::new(), None);
    loop {
        let event = reader.read_event();
        let error_here =
            |reason: String| line_error(path, line_at(&text, reader.buffer_position()), reason);
        match event.map_err(|error| error_here(error.to_string()))? {
            Event::Start(start) => {
                let element = Element::new(&start).map_err(error_here)?;
                open_tags.push(element.name.clone());
                // The number of open tags is the element's depth, as shown at the top of this file.
                match (element.name.as_str(), open_tags.len(), &mut image) {
                    ("track", 2, _) => {
                        return Err(error_here(
                            "video tracks are not supported; export the task as \"CVAT for images\""
                                .to_owned(),
                        ));
                    }
                    ("image", 2, _) => {
                        image = Some(Image {
                            element,
                            children: Vec::new(),
                        })
                    }
                    (_, 3, Some(Image { children, .. })) => children.push(element),
                    ("name", _, None) if open_tags.ends_with(&["label".into(), "name".into()]) => {
                        let name = inner_text(&mut reader, &start);
                        names.push(name.map_err(|reason| unusable(path, reason))?);
                        // `inner_text` has consumed the end tag, so no `Event::End` follows for it.
                        open_tags.pop();
                    }
                    _ => {}
                }
            }
            Event::End(_) => {
                open_tags.pop();
                if open_tags.len() == 1
                    && let Some(finished) = image.take()
                {
                    visit(finished)?;
                }
            }
            Event::Eof if open_tags.is_empty() => return Ok(names),
            Event::Eof => {
                return Err(error_here(
                    "the file is truncated; export it again".to_owned(),
                ));
            }
            Event::Empty(_)
            | Event::Text(_)
            | Event::CData(_)
            | Event::Comment(_)
            | Event::Decl(_)
            | Event::PI(_)
            | Event::DocType(_)
            | Event::GeneralRef(_) => {}
        }
    }
}

fn line_at(text: &str, offset: u64) -> u64 {
    let before = text.bytes().take(offset as usize);
    1 + before.filter(|byte| *byte == b'\n').count() as u64
}

fn inner_text(
    reader: &mut Reader<&[u8]>,
    start: &BytesStart<'_>,
) -> Result<String, quick_xml::Error> {
    let raw = reader.read_text(start.name())?;
    Ok(unescape(&raw)?.trim().to_owned())
}

/// Reads one split. Samples are in file order, and classes in the order of the declared labels.
pub(crate) fn read(request: &SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    let mut images = request.lookup();
    let mut list = request.empty_list(&images.folder);
    let names = for_each_image(request.files, request.path, &mut |mut image| {
        let name = image.element.text("name").to_owned();
        let is_in_subset = |subset| {
            image.element.text("subset") == subset || name.split('/').any(|folder| folder == subset)
        };
        if !request.subset.is_none_or(is_in_subset) {
            return Ok(());
        }
        let invalid = |reason: String| {
            unusable(
                request.path,
                format!("the image {}: {reason}", quote_truncated(&name)),
            )
        };
        // Order the shapes from back to front.
        image
            .children
            .sort_by_key(|child| child.number_or_zero("z_order") as i64);
        let annotation =
            annotation(&request.files.audit, &image, &mut list.labels).map_err(invalid)?;
        let file = request.find_image(&mut images, &name);
        match file.map_err(|reason| invalid(reason.to_string()))? {
            Some(file) => list.push_annotated(&file, &annotation, request.task),
            None => Ok(()),
        }
    })?;
    // The declared labels cover both tags and objects, but a classifier uses only the tags.
    let has_tags = list.cells.iter().any(|cell| matches!(cell, Cell::Class(_)));
    list.class_names = if has_tags { Vec::new() } else { names };
    list.labels_are_names = true;
    Ok(list)
}

fn annotation(
    audit: &Audit,
    image: &Image,
    label_interner: &mut LabelInterner,
) -> Result<Annotation, String> {
    let sides = ["width", "height"].map(|key| image.element.number_or_zero(key));
    let mut annotation = Annotation::new(CoordinateUnit::Pixels(sides), Vec::new());
    for child in &image.children {
        // `label` is a closure, so that the label of a skipped shape is not added.
        let (mut label, degrees) = (
            || label_interner.add(child.text("label").trim()),
            child.number_or_zero("rotation"),
        );
        let shape = match child.name.as_str() {
            "tag" => {
                annotation.tags.push(label());
                continue;
            }
            "box" => {
                let edges @ [left, top, right, bottom] =
                    child.numbers(["xtl", "ytl", "xbr", "ybr"])?;
                if degrees == 0.0 {
                    annotation
                        .objects
                        .push(AnnotatedObject::from_box(label(), edges));
                    continue;
                }
                Shape::rectangle(edges)
                    .rotated(degrees, [left.midpoint(right), top.midpoint(bottom)])
            }
            "polygon" => Shape::flat_polygon(&child.list("points")?)?,
            "ellipse" => {
                let centre = child.numbers(["cx", "cy"])?;
                Shape::ellipse(centre, child.numbers(["rx", "ry"])?).rotated(degrees, centre)
            }
            "mask" => {
                let window = child.numbers(["left", "top", "width", "height"])?;
                // The runs cover only `window`. `true` means that they go along the rows.
                Runs::from_alternating(child.list("rle")?, window.map(|side| side as u32), true)?
            }
            _ => {
                let example = || {
                    format!(
                        "a {} in {}",
                        child.name,
                        quote_truncated(image.element.text("name"))
                    )
                };
                audit.count("shape", "skipped (unsupported type)", example);
                continue;
            }
        };
        annotation
            .objects
            .push(AnnotatedObject::from_shape(label(), shape));
    }
    Ok(annotation)
}
