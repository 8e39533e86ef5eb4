//! From what is written in a cell, or in a text file beside an image, to an input or target.

use convoy_common::spec::{BoxFormat, DecimalMark, LabelsSpec};
use convoy_common::task::{FieldKind, MISSING, encode};
use serde::Deserialize;
use serde_json::Value;

use super::annotation::{Annotated, Annotation};
use super::boxes::Unit;
use super::cells::{Cell, whole};
use super::objects::{CLASS_KEYS, OBJECT, Objects};
use super::{Labels, rotation};
use crate::files::audit;
use crate::images::error::cut;
use crate::images::layouts::{label_studio, paired};
use crate::images::lookup::Lookup;

const OBJECTS_FORM: &str =
    r#"write {"bbox": [[left, top, width, height], ...], "category": [...]}"#;

pub(crate) struct ValueReader<'a> {
    pub(crate) spec: &'a LabelsSpec,
    pub(crate) labels: &'a mut Labels,
    /// Finds the files that cells name.
    pub(crate) files: &'a mut Lookup,
}

impl ValueReader<'_> {
    pub(crate) fn cell(&mut self, value: &Value, kind: &FieldKind) -> Result<Cell, String> {
        if value.is_null() {
            return Ok(Cell::Missing);
        }
        Ok(match kind {
            FieldKind::View => Cell::Missing,
            FieldKind::Class => Cell::Class(self.label(value)?),
            FieldKind::Classes => Cell::Classes(self.classes(value)?),
            FieldKind::Image => Cell::File(self.files.find(&text(value)?)?),
            FieldKind::Mask { .. } | FieldKind::Instances { .. } | FieldKind::Boxes { .. } => {
                self.objects(value, kind)?
            }
            FieldKind::Text { length, alphabet } => {
                let values = encode(&text(value)?, alphabet.as_deref());
                let values = values.map_err(|symbol| format!("{symbol:?} is not in the network's \"alphabet\"; add it, and export the network again"))?;
                let unit = alphabet.as_ref().map_or("bytes", |_| "characters");
                check_length(values.len(), *length, unit)?;
                Cell::Values {
                    values,
                    padding: 0.0,
                }
            }
            FieldKind::Numbers { length } => {
                let values = self.numbers(value, *length)?;
                check_length(values.len(), *length, "numbers")?;
                Cell::Values {
                    values,
                    padding: f32::NAN,
                }
            }
        })
    }

    pub(crate) fn label(&mut self, value: &Value) -> Result<u32, String> {
        Ok(self.labels.add(whole(&text(value)?).trim()))
    }

    /// Of JSON, also as text in a cell, or of the file that the cell names.
    fn objects(&mut self, value: &Value, kind: &FieldKind) -> Result<Cell, String> {
        if let Some(objects) = Objects::new(value, &Value::Null) {
            return self.listed(&objects, kind);
        }
        let written = value.as_str().filter(|text| text.starts_with(['[', '{']));
        let parsed: Option<Value> = written.and_then(|text| serde_json::from_str(text).ok());
        let annotation = match parsed.as_ref().unwrap_or(value) {
            Value::Array(regions) if regions.iter().all(label_studio::is_region) => {
                label_studio::regions(regions, self.labels)?
            }
            Value::Array(objects) => self.create_ml(objects)?,
            Value::Object(_) => return Err(format!("it has no list `bbox`; {OBJECTS_FORM}")),
            name @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
                let name = self.files.find(&text(name)?)?;
                let path = self.files.folder.join(&name);
                let cell = paired::cell(&path, name, kind, self.spec, self.labels);
                return cell.map_err(|error| error.to_string());
            }
        };
        annotation.cell(kind, &self.labels.file)
    }

    /// Apple's Create ML has the centre and the size of each box.
    fn create_ml(&mut self, objects: &[Value]) -> Result<Annotation, String> {
        let object = |object: &Value| {
            rotation::check(object, &self.labels.file);
            let numbers =
                ["x", "y", "width", "height"].map(|key| object["coordinates"][key].as_f64());
            let [Some(x), Some(y), Some(width), Some(height)] = numbers else {
                return Err(format!(
                    "{} is no object of Label Studio or Create ML",
                    cut(&object.to_string())
                ));
            };
            Ok(Annotated::from_box(
                self.label(&object["label"])?,
                BoxFormat::Cxcywh.edges([x, y, width, height]),
            ))
        };
        Ok(Annotation::new(
            Unit::Pixels([0.0; 2]),
            objects.iter().map(object).collect::<Result<_, _>>()?,
        ))
    }

    pub(crate) fn listed(&mut self, objects: &Objects, kind: &FieldKind) -> Result<Cell, String> {
        rotation::check(&objects.0, &self.labels.file);
        let (boxes, unnamed) = (objects.boxes().unwrap_or_default(), Value::from(OBJECT));
        let classes = objects.list(&CLASS_KEYS).unwrap_or_else(|| {
            let reason = "with boxes and no list `category` or `label`, so with one class";
            audit::count("row", reason, || cut(&objects.0.to_string()));
            vec![&unnamed; boxes.len()]
        });
        if boxes.len() != classes.len() {
            return Err(format!(
                "it has {} boxes and {} categories",
                boxes.len(),
                classes.len()
            ));
        }
        let crowds = objects.list(&["iscrowd", "is_crowd"]).unwrap_or_default();
        let format = self.spec.box_format.unwrap_or_default();
        let object = |(index, bbox): (usize, &Value)| {
            let bbox = Deserialize::deserialize(bbox)
                .map_err(|error| format!("{error}; {OBJECTS_FORM}"))?;
            Ok(Annotated {
                is_crowd: crowds
                    .get(index)
                    .is_some_and(|mark| **mark == 1 || **mark == true),
                ..Annotated::from_box(self.label(classes[index])?, format.edges(bbox))
            })
        };
        let all: Result<_, String> = boxes.into_iter().enumerate().map(object).collect();
        let unit = match self.spec.normalized_boxes {
            true => Unit::Shares,
            false => {
                Unit::Pixels(Deserialize::deserialize(&objects.0["image_size"]).unwrap_or_default())
            }
        };
        Annotation::new(unit, all?).cell(kind, &self.labels.file)
    }

    /// The classes that are present, or a mark for each class.
    fn classes(&mut self, value: &Value) -> Result<Vec<(u32, f32)>, String> {
        let written = value.as_str().filter(|text| text.starts_with('{'));
        let parsed: Option<Value> = written.and_then(|text| serde_json::from_str(text).ok());
        let value = parsed.as_ref().unwrap_or(value);
        // Label Studio wraps several choices.
        let value = value
            .get("choices")
            .filter(|all| all.is_array())
            .unwrap_or(value);
        if let Value::Object(marks) = value {
            return marks
                .iter()
                .map(|(name, mark)| self.mark(name, mark))
                .collect();
        }
        let items = match (self.spec.separator, self.spec.multi_hot) {
            (Some(separator), _) => items(value, &[separator])?,
            (None, true) => items(value, &['|', ';', ',', ' '])?,
            (None, false) => items(value, &['|', ';', ','])?,
        };
        if self.spec.multi_hot {
            let marks = items.iter().enumerate();
            return marks
                .map(|(index, mark)| self.mark(&index.to_string(), mark))
                .collect();
        }
        if items.len() > 2 && items.iter().all(is_mark) {
            audit::refuse(format!(
                "{} is read as the classes 0 and 1; if it has a mark for each class, set data.labels.multi_hot = true",
                cut(&value.to_string())
            ))?;
        }
        let present = items.iter().filter(|item| !item.is_null());
        present.map(|item| Ok((self.label(item)?, 1.0))).collect()
    }

    fn mark(&mut self, name: &str, mark: &Value) -> Result<(u32, f32), String> {
        let label = self.labels.add(name.trim());
        match number(mark, None)? as f32 {
            -1.0 if self.spec.minus_one_is_absent => Ok((label, 0.0)),
            mark if mark.is_nan() || mark < 0.0 => Ok((label, MISSING)),
            mark if mark <= 1.0 => Ok((label, mark)),
            mark => Err(format!(
                "the class {} has {mark}; write 1, 0, or nothing where it is not known",
                cut(name)
            )),
        }
    }

    fn numbers(&self, value: &Value, length: usize) -> Result<Vec<f32>, String> {
        // A single one may hold a comma.
        let separators: &[char] = match length {
            1 => &['|', ';', ' '],
            _ => &['|', ';', ',', ' '],
        };
        let parse = |item: &Value| {
            let written = plain_number(item, self.spec.decimal_mark)?;
            let number = written.parse().ok().filter(|one: &f32| !one.is_infinite());
            number.ok_or_else(|| format!("{} is no number", cut(&written)))
        };
        items(value, separators)?.iter().map(parse).collect()
    }
}

pub(crate) fn check_length(found: usize, length: usize, unit: &str) -> Result<(), String> {
    match found > length {
        true => Err(format!(
            "it has {found} {unit}, and the network takes {length}; raise its \"length\", and export the network again"
        )),
        false => Ok(()),
    }
}

pub(crate) fn text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => {
            Err(format!("{} is not one value", cut(&value.to_string())))
        }
    }
}

/// Whether it is 0 or 1, however written.
pub(crate) fn is_mark(value: &Value) -> bool {
    number(value, None).is_ok_and(|mark| mark == 0.0 || mark == 1.0)
}

/// Of a list of JSON, or of one that is written into a cell, also as Python prints it. The first
/// of the separators that occurs counts; an empty item is null.
pub(crate) fn items(value: &Value, separators: &[char]) -> Result<Vec<Value>, String> {
    if let Value::Array(items) = value {
        return Ok(items.clone());
    }
    let text = text(value)?;
    let text = text.trim_matches(['[', ']']).trim();
    let separator = separators.iter().copied().find(|one| text.contains(*one));
    let items = text
        .split_terminator(|symbol| Some(symbol) == separator)
        .map(|item| item.trim().trim_matches(['"', '\'']));
    let items = items.filter(|item| !item.is_empty() || separator != Some(' '));
    Ok(items
        .map(|item| Some(item).filter(|item| !item.is_empty()).into())
        .collect())
}

/// NaN for one that is missing.
pub(crate) fn number(value: &Value, mark: Option<DecimalMark>) -> Result<f64, String> {
    let written = plain_number(value, mark)?;
    let number = written.parse().ok().filter(|one: &f64| !one.is_infinite());
    number.ok_or_else(|| format!("{} is no number", cut(&written)))
}

/// As Rust parses it.
fn plain_number(value: &Value, mark: Option<DecimalMark>) -> Result<String, String> {
    if value.is_null() {
        return Ok("NaN".to_owned());
    }
    let text = text(value)?;
    let mark = mark.filter(|_| value.is_string());
    Ok(match (text.to_lowercase().as_str(), mark) {
        ("true", _) => "1".to_owned(),
        ("false", _) => "0".to_owned(),
        ("na" | "n/a" | "null" | "none", _) => "NaN".to_owned(),
        (_, Some(DecimalMark::Point)) => text.replace(',', ""),
        (_, Some(DecimalMark::Comma)) => text.replace('.', "").replace(',', "."),
        (_, None) => text.replace(',', "."),
    })
}

/// Whether its commas may group thousands, as in `16,800`.
pub(crate) fn has_thousands(text: &str) -> bool {
    let whole = text.trim_start_matches('-').split('.').next();
    let groups: Vec<&str> = whole.unwrap_or_default().split(',').collect();
    let are_digits = groups.iter().all(|group| group.parse::<u16>().is_ok());
    matches!(&groups[..], [first, rest @ ..] if are_digits
        && !rest.is_empty()
        && first.len() <= 3
        && !first.starts_with('0')
        && rest.iter().all(|group| group.len() == 3))
}
