//! "CVAT for images": one XML file with the boxes, polygons, masks and tags of all images.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_common::spec::DataLayout;
use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

use super::{Request, coco};
use crate::files::audit;
use crate::images::error::{ImagesError, cut, unusable, wrong};
use crate::images::recognition::names::{Role, shown};
use crate::images::recognition::{Content, Part, Survey, spread};
use crate::images::samples::annotation::{Annotated, Annotation};
use crate::images::samples::boxes::Unit;
use crate::images::samples::cells::Cell;
use crate::images::samples::regions::{Runs, Shape};
use crate::images::samples::{Labels, SampleList};
use crate::images::sheet;

/// An element with its attributes.
struct Element {
    name: String,
    attributes: BTreeMap<String, String>,
}

struct Image {
    element: Element,
    children: Vec<Element>,
}

impl Element {
    fn new(start: &BytesStart<'_>) -> Result<Self, String> {
        let mut attributes = BTreeMap::new();
        for attribute in start.attributes() {
            let attribute = attribute.map_err(|error| error.to_string())?;
            let raw = String::from_utf8_lossy(&attribute.value);
            let value = quick_xml::escape::unescape(&raw).map_err(|error| error.to_string())?;
            let key = String::from_utf8_lossy(attribute.key.as_ref());
            attributes.insert(key.into_owned(), value.into_owned());
        }
        let name = String::from_utf8_lossy(start.name().as_ref()).into_owned();
        Ok(Self { name, attributes })
    }

    fn text(&self, key: &str) -> &str {
        self.attributes.get(key).map_or("", String::as_str)
    }

    fn list<T: std::str::FromStr>(&self, key: &str) -> Result<Vec<T>, String> {
        let words = self
            .text(key)
            .split([',', ';'])
            .map(|word| word.trim().parse().ok());
        let reason = || {
            format!(
                "{key} of a {} is {}, not numbers",
                self.name,
                cut(self.text(key))
            )
        };
        words.collect::<Option<_>>().ok_or_else(reason)
    }

    fn numbers<const N: usize>(&self, keys: [&str; N]) -> Result<[f64; N], String> {
        let mut numbers = [0.0; N];
        for (number, key) in numbers.iter_mut().zip(keys) {
            *number = self.list(key)?[0];
        }
        Ok(numbers)
    }

    /// 0 where it is missing.
    fn optional(&self, key: &str) -> f64 {
        self.text(key).parse().unwrap_or_default()
    }
}

/// Goes through the images, and returns the names of the labels in their order.
fn each_image(
    path: &Path,
    take: &mut dyn FnMut(Image) -> Result<(), ImagesError>,
) -> Result<Vec<String>, ImagesError> {
    let text = sheet::text(path)?;
    let mut reader = Reader::from_str(&text);
    reader.config_mut().expand_empty_elements = true;
    let (mut open, mut names, mut image) = (Vec::<String>::new(), Vec::new(), None);
    loop {
        let event = reader.read_event();
        let at = |reason: String| {
            let before = text.bytes().take(reader.buffer_position() as usize);
            wrong(
                path,
                1 + before.filter(|byte| *byte == b'\n').count() as u64,
                reason,
            )
        };
        match event.map_err(|error| at(error.to_string()))? {
            Event::Start(start) => {
                let element = Element::new(&start).map_err(at)?;
                open.push(element.name.clone());
                match (element.name.as_str(), open.len(), &mut image) {
                    ("track", 2, _) => {
                        return Err(at(
                            "it has tracks of a video; export the task as \"CVAT for images\""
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
                    ("name", _, None) if open.ends_with(&["label".into(), "name".into()]) => {
                        let name = inner_text(&mut reader, &start);
                        names.push(name.map_err(|reason| unusable(path, reason))?);
                        open.pop();
                    }
                    _ => {}
                }
            }
            Event::End(_) => {
                open.pop();
                image
                    .take_if(|_| open.len() == 1)
                    .map_or(Ok(()), &mut *take)?;
            }
            Event::Eof if open.is_empty() => return Ok(names),
            Event::Eof => return Err(at("the file is cut off; export it again".to_owned())),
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

fn inner_text(
    reader: &mut Reader<&[u8]>,
    start: &BytesStart<'_>,
) -> Result<String, quick_xml::Error> {
    let written = reader.read_text(start.name())?;
    Ok(quick_xml::escape::unescape(&written.decode()?)?
        .trim()
        .to_owned())
}

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    let is_cvat = |path: &&Path| coco::head(&survey.root.join(path)).contains("<annotations");
    let documents = survey.documents(&["xml"]).into_iter().filter(is_cvat);
    documents.flat_map(|path| parts(survey, path)).collect()
}

fn parts(survey: &Survey<'_>, path: &Path) -> Vec<Part> {
    let (mut subsets, mut content) = (BTreeMap::<String, Vec<String>>::new(), Content::default());
    let read = each_image(&survey.root.join(path), &mut |image| {
        let has = |names: &[&str]| {
            image
                .children
                .iter()
                .any(|child| names.contains(&&*child.name))
        };
        content.has_masks |= has(&["polygon", "mask", "ellipse"]);
        content.has_boxes |= content.has_masks || has(&["box"]);
        content.has_tags |= has(&["tag"]);
        let names = subsets
            .entry(image.element.text("subset").to_owned())
            .or_default();
        names.push(image.element.text("name").to_owned());
        Ok(())
    });
    if survey.readable(path, read).is_none() {
        return Vec::new();
    }
    if subsets.len() < 2 || !subsets.keys().any(|name| Role::from_name(name).is_some()) {
        subsets = BTreeMap::from([(String::new(), subsets.into_values().flatten().collect())]);
    }
    let part = |(subset, names): (String, Vec<String>)| {
        let part = Part {
            role: Role::from_name(&subset).or(Role::from_path(path)),
            subset: Some(subset).filter(|subset| !subset.is_empty()),
            samples: names.len(),
            evidence: format!("{} is an export of CVAT", shown(path)),
            ..Part::new(DataLayout::Cvat, path, content.fit(survey.task, true))
        };
        part.with_images(survey, &Vec::from_iter(spread(&names, 2_000).cloned()))
    };
    subsets.into_iter().filter_map(part).collect()
}

/// Samples have the order of the file, and classes that of its labels.
pub(crate) fn read(request: &Request<'_>) -> Result<SampleList, ImagesError> {
    let mut images = request.lookup();
    let mut list = request.list(&images.folder);
    let names = each_image(request.path, &mut |mut image| {
        let name = image.element.text("name").to_owned();
        let is_in = |subset| {
            image.element.text("subset") == subset || name.split('/').any(|folder| folder == subset)
        };
        if !request.subset.is_none_or(is_in) {
            return Ok(());
        }
        let wrong =
            |reason: String| unusable(request.path, format!("the image {}: {reason}", cut(&name)));
        image
            .children
            .sort_by_key(|child| child.optional("z_order") as i64);
        let annotation = annotation(&image, &mut list.labels).map_err(wrong)?;
        match request.find(&mut images, &name).map_err(wrong)? {
            Some(file) => list.push_annotated(&file, &annotation, request.task),
            None => Ok(()),
        }
    })?;
    // The list has the labels of tags and objects alike, of which a classifier learns only some.
    let has_tags = list.cells.iter().any(|cell| matches!(cell, Cell::Class(_)));
    list.class_names = if has_tags { Vec::new() } else { names };
    list.are_names = true;
    Ok(list)
}

fn annotation(image: &Image, labels: &mut Labels) -> Result<Annotation, String> {
    let sides = ["width", "height"].map(|key| image.element.optional(key));
    let mut annotation = Annotation::new(Unit::Pixels(sides), Vec::new());
    for child in &image.children {
        let (mut label, degrees) = (
            || labels.add(child.text("label").trim()),
            child.optional("rotation"),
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
                    annotation.objects.push(Annotated::from_box(label(), edges));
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
                Runs::alternating(child.list("rle")?, window.map(|side| side as u32), true)?
            }
            _ => {
                let example = || format!("a {} in {}", child.name, cut(image.element.text("name")));
                audit::count("shape", "of a kind that is not read, left out", example);
                continue;
            }
        };
        annotation
            .objects
            .push(Annotated::from_shape(label(), shape));
    }
    Ok(annotation)
}
