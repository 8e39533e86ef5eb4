//! Parses the content of a table cell, or of a text file next to an image, into an input or target.

use std::str::FromStr;

use convoy_common::spec::{BoxFormat, DecimalMark, LabelsSpec};
use convoy_common::task::{FieldKind, MISSING, encode};
use serde::Deserialize;
use serde_json::Value;

use super::annotation::{AnnotatedObject, Annotation};
use super::boxes::CoordinateUnit;
use super::cells::{Cell, strip_zero_fraction};
use super::objects::{CLASS_KEYS, DEFAULT_CLASS, ObjectList, parse_json_text};
use super::{LabelInterner, missing, rotation};
use crate::files::Files;
use crate::images::error::quote_truncated;
use crate::images::json::{self, Coordinate};
use crate::images::layouts::{label_studio, paired};
use crate::images::lookup::FileLookup;

const OBJECTS_HINT: &str =
    r#"write {"bbox": [[left, top, width, height], ...], "category": [...]}"#;

pub(crate) struct ValueReader<'a> {
    pub(crate) spec: &'a LabelsSpec,
    pub(crate) labels: &'a mut LabelInterner,
    /// Finds the files that cells refer to.
    pub(crate) lookup: &'a mut FileLookup,
    pub(crate) files: &'a Files,
}

impl ValueReader<'_> {
    pub(crate) fn parse_cell(&mut self, value: &Value, kind: &FieldKind) -> Result<Cell, String> {
        // Missing-value markers don't apply to text fields, where "NA" may be meant literally.
        let is_text = matches!(kind, FieldKind::Text { .. });
        if value.is_null() || (!is_text && self.is_missing(value)) {
            return Ok(Cell::Missing);
        }
        Ok(match kind {
            FieldKind::View => Cell::Missing,
            FieldKind::Class => Cell::Class(self.intern_label(value)?),
            FieldKind::Classes => Cell::Classes(self.parse_classes(value)?),
            FieldKind::Image => Cell::File(self.lookup.find(&cell_text(value)?)?),
            FieldKind::Mask { .. } | FieldKind::Instances { .. } | FieldKind::Boxes { .. } => {
                self.parse_objects(value, kind)?
            }
            FieldKind::Text { length, alphabet } => {
                let values = encode(&cell_text(value)?, alphabet.as_deref());
                let values = values.map_err(|ch| {
                    format!(
                        "{ch:?} is not in the model's \
                         \"alphabet\"; add this character to the alphabet, and export the model again"
                    )
                })?;
                let unit = alphabet.as_ref().map_or("bytes", |_| "characters");
                check_length(values.len(), *length, unit)?;
                Cell::Values {
                    values,
                    padding: 0.0,
                }
            }
            FieldKind::Numbers { length } => {
                let values = self.parse_numbers(value, *length)?;
                check_length(values.len(), *length, "numbers")?;
                Cell::Values {
                    values,
                    padding: f32::NAN,
                }
            }
        })
    }

    /// Whether `data.labels.missing_values` lists the value.
    fn is_missing(&self, value: &Value) -> bool {
        self.spec.missing_values.is_some()
            && cell_text(value).is_ok_and(|text| missing::is_listed(self.spec, &text))
    }

    pub(crate) fn intern_label(&mut self, value: &Value) -> Result<u32, String> {
        Ok(self
            .labels
            .add(strip_zero_fraction(&cell_text(value)?).trim()))
    }

    /// Parses boxes or masks from a JSON value, from JSON text, or from the file that the cell
    /// names.
    fn parse_objects(&mut self, value: &Value, kind: &FieldKind) -> Result<Cell, String> {
        if let Some(object_list) = ObjectList::new(value, &Value::Null) {
            return self.parse_object_list(&object_list, kind);
        }
        let parsed = parse_json_text(value);
        let annotation = match parsed.as_ref().unwrap_or(value) {
            Value::Array(regions) if regions.iter().all(label_studio::is_region) => {
                label_studio::parse_regions(&self.files.audit, regions, self.labels)?
            }
            Value::Array(objects) => self.parse_create_ml(objects)?,
            Value::Object(_) => return Err(format!("the cell has no `bbox` list; {OBJECTS_HINT}")),
            name @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
                let name = self.lookup.find(&cell_text(name)?)?;
                let path = self.lookup.folder.join(&name);
                let cell =
                    paired::read_label_file(self.files, &path, name, kind, self.spec, self.labels);
                return cell.map_err(|error| error.to_string());
            }
        };
        annotation.to_cell(&self.files.audit, kind, &self.labels.file)
    }

    /// Apple's Create ML format gives the centre and size of each box.
    fn parse_create_ml(&mut self, objects: &[Value]) -> Result<Annotation, String> {
        let object = |object: &Value| {
            rotation::check(&self.files.audit, object, &self.labels.file);
            let numbers =
                ["x", "y", "width", "height"].map(|key| json::number(&object["coordinates"][key]));
            let [Some(x), Some(y), Some(width), Some(height)] = numbers else {
                return Err(format!(
                    "{} is not a Label Studio or Create ML object",
                    quote_truncated(&object.to_string())
                ));
            };
            Ok(AnnotatedObject::from_box(
                self.intern_label(&object["label"])?,
                BoxFormat::Cxcywh.edges([x, y, width, height]),
            ))
        };
        Ok(Annotation::new(
            CoordinateUnit::Pixels([0.0; 2]),
            objects.iter().map(object).collect::<Result<_, _>>()?,
        ))
    }

    pub(crate) fn parse_object_list(
        &mut self,
        object_list: &ObjectList,
        kind: &FieldKind,
    ) -> Result<Cell, String> {
        rotation::check(&self.files.audit, &object_list.0, &self.labels.file);
        let (boxes, default_class) = (
            object_list.boxes().unwrap_or_default(),
            Value::from(DEFAULT_CLASS),
        );
        let classes = object_list.list(&CLASS_KEYS).unwrap_or_else(|| {
            let reason =
                "with boxes but no `category` or `label` list (all boxes get the same class)";
            self.files.audit.count("row", reason, || {
                quote_truncated(&object_list.0.to_string())
            });
            vec![&default_class; boxes.len()]
        });
        if boxes.len() != classes.len() {
            return Err(format!(
                "the number of boxes ({}) does not match the number of categories ({})",
                boxes.len(),
                classes.len()
            ));
        }
        let crowds = object_list
            .list(&["iscrowd", "is_crowd"])
            .unwrap_or_default();
        let format = self.spec.box_format.unwrap_or_default();
        let object = |(index, bbox): (usize, &Value)| {
            let bbox = <[Coordinate; 4]>::deserialize(bbox)
                .map_err(|error| format!("{error}; {OBJECTS_HINT}"))?
                .map(|number| number.0);
            Ok(AnnotatedObject {
                is_crowd: crowds
                    .get(index)
                    .is_some_and(|flag| **flag == 1 || **flag == true),
                ..AnnotatedObject::from_box(self.intern_label(classes[index])?, format.edges(bbox))
            })
        };
        let annotated: Result<_, String> = boxes.into_iter().enumerate().map(object).collect();
        let unit = match self.spec.normalized_boxes {
            true => CoordinateUnit::Normalized,
            false => CoordinateUnit::Pixels(
                Deserialize::deserialize(&object_list.0["image_size"]).unwrap_or_default(),
            ),
        };
        Annotation::new(unit, annotated?).to_cell(&self.files.audit, kind, &self.labels.file)
    }

    /// Parses a multi-label cell: either a list of the classes present, or a flag for each class.
    fn parse_classes(&mut self, value: &Value) -> Result<Vec<(u32, f32)>, String> {
        let json_text = value.as_str().filter(|text| text.starts_with('{'));
        let parsed: Option<Value> = json_text.and_then(|text| serde_json::from_str(text).ok());
        let value = parsed.as_ref().unwrap_or(value);
        // Label Studio wraps multiple labels in `{"choices": [...]}`.
        let value = value
            .get("choices")
            .filter(|choices| choices.is_array())
            .unwrap_or(value);
        if let Value::Object(flags) = value {
            return flags
                .iter()
                .map(|(name, flag)| self.parse_class_flag(name, flag))
                .collect();
        }
        let items = match (self.spec.separator, self.spec.multi_hot) {
            (Some(separator), _) => split_items(value, &[separator])?,
            (None, true) => split_items(value, &['|', ';', ',', ' '])?,
            (None, false) => split_items(value, &['|', ';', ','])?,
        };
        if self.spec.multi_hot {
            let flags = items.iter().enumerate();
            return flags
                .map(|(index, flag)| self.parse_class_flag(&index.to_string(), flag))
                .collect();
        }
        // A list such as `0,1,0` is probably a flag per class, not the classes 0 and 1.
        if items.len() > 2 && items.iter().all(is_binary_flag) {
            self.files.audit.reject_if_strict(format!(
                "{} is read as the classes 0 and 1; if it is a multi-hot vector, set data.labels.multi_hot = true",
                quote_truncated(&value.to_string())
            ))?;
        }
        let present = items.iter().filter(|item| !item.is_null());
        present
            .map(|item| Ok((self.intern_label(item)?, 1.0)))
            .collect()
    }

    /// Returns the label and a value from 0 to 1. An empty or negative flag means "unknown", unless
    /// the spec says that it means "absent".
    fn parse_class_flag(&mut self, name: &str, flag: &Value) -> Result<(u32, f32), String> {
        let label = self.labels.add(name.trim());
        if self.is_missing(flag) {
            return Ok((label, MISSING));
        }
        match parse_number(flag)? as f32 {
            flag if flag.is_nan() && self.spec.blank_is_absent => Ok((label, 0.0)),
            -1.0 if self.spec.minus_one_is_absent => Ok((label, 0.0)),
            flag if flag.is_nan() || flag < 0.0 => Ok((label, MISSING)),
            flag if flag <= 1.0 => Ok((label, flag)),
            flag => Err(format!(
                "the value for the class {} must be from 0 to 1, or empty if unknown (got {flag})",
                quote_truncated(name)
            )),
        }
    }

    fn parse_numbers(&self, value: &Value, length: usize) -> Result<Vec<f32>, String> {
        // In a single number, a comma is part of the number.
        let separators: &[char] = match length {
            1 => &['|', ';', ' '],
            _ => &['|', ';', ',', ' '],
        };
        let parse = |item: &Value| {
            if self.is_missing(item) {
                return Ok(f32::NAN);
            }
            parse_finite(item, self.spec.decimal_mark)
        };
        split_items(value, separators)?.iter().map(parse).collect()
    }
}

pub(crate) fn check_length(actual: usize, length: usize, unit: &str) -> Result<(), String> {
    match actual > length {
        true => Err(format!(
            "it has {actual} {unit}, but the model takes at most {length}; raise \"length\" \
             where the model declares this input or target, and export the model again"
        )),
        false => Ok(()),
    }
}

pub fn cell_text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => Err(format!(
            "expected a single string or number, but got {}",
            quote_truncated(&value.to_string())
        )),
    }
}

/// Whether the value is 0 or 1 in any notation, including booleans.
pub fn is_binary_flag(value: &Value) -> bool {
    parse_number(value).is_ok_and(|flag| flag == 0.0 || flag == 1.0)
}

/// Returns the items of a JSON array or of a list written as text, including Python's syntax.
/// Splits on the first of `separators` that occurs. Empty items become null.
pub fn split_items(value: &Value, separators: &[char]) -> Result<Vec<Value>, String> {
    if let Value::Array(items) = value {
        return Ok(items.clone());
    }
    let text = cell_text(value)?;
    let text = text.trim_matches(['[', ']']).trim();
    let separator = separators
        .iter()
        .copied()
        .find(|candidate| text.contains(*candidate));
    let items = text
        .split_terminator(|ch| Some(ch) == separator)
        .map(|item| item.trim().trim_matches(['"', '\'']));
    // Repeated spaces are one separator. With other separators, an empty item is a null.
    let items = items.filter(|item| !item.is_empty() || separator != Some(' '));
    Ok(items
        .map(|item| Some(item).filter(|item| !item.is_empty()).into())
        .collect())
}

/// Returns NaN for a missing value.
pub fn parse_number(value: &Value) -> Result<f64, String> {
    parse_finite(value, None)
}

/// Parses directly to `T`, since going through `f64` could round an `f32` differently.
fn parse_finite<T: FromStr + Copy + Into<f64>>(
    value: &Value,
    decimal_mark: Option<DecimalMark>,
) -> Result<T, String> {
    let normalised = normalise_number(value, decimal_mark)?;
    let number: Option<T> = normalised.parse().ok();
    let number = number.filter(|number| !(*number).into().is_infinite());
    number.ok_or_else(|| format!("{} is not a number", quote_truncated(&normalised)))
}

/// Rewrites a number in the syntax that `str::parse` accepts.
fn normalise_number(value: &Value, decimal_mark: Option<DecimalMark>) -> Result<String, String> {
    if value.is_null() {
        return Ok("NaN".to_owned());
    }
    let text = cell_text(value)?;
    let decimal_mark = decimal_mark.filter(|_| value.is_string());
    Ok(match (text.to_lowercase().as_str(), decimal_mark) {
        ("true", _) => "1".to_owned(),
        ("false", _) => "0".to_owned(),
        ("na" | "n/a" | "null" | "none", _) => "NaN".to_owned(),
        _ if missing::is_standard_marker(&text) => "NaN".to_owned(),
        (_, Some(DecimalMark::Point)) => text.replace(',', ""),
        (_, Some(DecimalMark::Comma)) => text.replace('.', "").replace(',', "."),
        (_, None) => text.replace(',', "."),
    })
}

/// Whether the commas in `text` could be thousands separators, as in `16,800`.
pub fn has_thousands_separators(text: &str) -> bool {
    let integer_part = text.trim_start_matches('-').split('.').next();
    let groups: Vec<&str> = integer_part.unwrap_or_default().split(',').collect();
    let are_digits = groups.iter().all(|group| group.parse::<u16>().is_ok());
    matches!(&groups[..], [first, rest @ ..] if are_digits
        && !rest.is_empty()
        && first.len() <= 3
        && !first.starts_with('0')
        && rest.iter().all(|group| group.len() == 3))
}
