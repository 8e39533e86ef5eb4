//! What a table says of one input or target of one sample.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use convoy_common::task::{Kind, MISSING, encode};
use serde_json::Value;

use super::boxes::{self, Object};
use crate::images::manifest::{cut, find};

/// A class as it is written, and its index once all classes are known.
#[derive(Debug)]
pub(super) struct Label {
    pub(super) written: String,
    pub(super) class: u32,
}

#[derive(Debug)]
pub(super) enum Cell {
    Missing,
    Class(Label),
    /// Each with 1, 0 or [`MISSING`]; all others have 0.
    Classes(Vec<(Label, f32)>),
    /// A mask or an image, from the table's folder.
    File(PathBuf),
    Boxes(Vec<Object>),
    /// Characters or numbers, and what fills them up to their length.
    Values {
        values: Vec<f32>,
        padding: f32,
    },
}

impl Label {
    pub(super) fn new(written: &str) -> Self {
        Self {
            written: written.trim().to_owned(),
            class: 0,
        }
    }

    /// pandas writes whole numbers as `3.0` in a column with empty cells.
    pub(super) fn of(value: &Value) -> Result<Self, String> {
        let text = text(value)?;
        let whole = text
            .strip_suffix(".0")
            .filter(|whole| whole.parse::<u32>().is_ok());
        Ok(Self::new(whole.unwrap_or(&text)))
    }
}

impl Cell {
    /// Files that it names are looked for in `folder`.
    pub(super) fn parse(value: &Value, kind: &Kind, folder: &Path) -> Result<Self, String> {
        if value.is_null() {
            return Ok(Self::Missing);
        }
        Ok(match kind {
            Kind::View => Self::Missing,
            Kind::Class => Self::Class(Label::of(value)?),
            Kind::Classes => Self::Classes(classes(value)?),
            Kind::Mask { .. } | Kind::Instances { .. } | Kind::Image => {
                Self::File(find(folder, &text(value)?)?)
            }
            Kind::Boxes { length, .. } => {
                Self::Boxes(within(boxes::parse(value, folder)?, *length, "boxes")?)
            }
            Kind::Text { length, alphabet } => {
                let values = encode(&text(value)?, alphabet.as_deref());
                let values = values.map_err(|symbol| format!("{symbol:?} is not in the network's \"alphabet\"; add it, and export the network again"))?;
                let unit = if alphabet.is_some() {
                    "characters"
                } else {
                    "bytes"
                };
                Self::Values {
                    values: within(values, *length, unit)?,
                    padding: 0.0,
                }
            }
            Kind::Numbers { length } => Self::Values {
                values: within(numbers(value, *length)?, *length, "numbers")?,
                padding: f32::NAN,
            },
        })
    }

    pub(super) fn has_gaps(&self) -> bool {
        match self {
            Self::Missing => true,
            Self::Classes(labels) => labels.iter().any(|(_, mark)| *mark == MISSING),
            Self::Values { values, .. } => values.iter().any(|value| value.is_nan()),
            Self::Class(_) | Self::File(_) | Self::Boxes(_) => false,
        }
    }

    pub(super) fn labels(&mut self) -> Vec<&mut Label> {
        match self {
            Self::Class(label) => vec![label],
            Self::Classes(labels) => labels.iter_mut().map(|(label, _)| label).collect(),
            Self::Boxes(objects) => objects.iter_mut().map(|object| &mut object.label).collect(),
            Self::Missing | Self::File(_) | Self::Values { .. } => Vec::new(),
        }
    }

    pub(super) fn hash(&self, hasher: &mut blake3::Hasher) {
        let numbers: Vec<f64> = match self {
            Self::Missing => vec![MISSING.into()],
            Self::Class(label) => vec![label.class.into()],
            Self::Classes(labels) => labels
                .iter()
                .flat_map(|(label, value)| [label.class.into(), (*value).into()])
                .collect(),
            Self::File(name) => name
                .as_os_str()
                .as_bytes()
                .iter()
                .map(|byte| (*byte).into())
                .collect(),
            Self::Boxes(objects) => objects
                .iter()
                .flat_map(|object| object.row(object.edges))
                .collect(),
            Self::Values { values, .. } => values.iter().map(|value| (*value).into()).collect(),
        };
        hasher.update(&(numbers.len() as u64).to_le_bytes());
        for number in numbers {
            hasher.update(&number.to_le_bytes());
        }
    }
}

fn within<T>(items: Vec<T>, length: usize, unit: &str) -> Result<Vec<T>, String> {
    match items.len() {
        found if found > length => Err(format!(
            "it has {found} {unit}, and the network takes {length}; raise its \"length\", and export the network again"
        )),
        _ => Ok(items),
    }
}

fn text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => {
            Err(format!("{} is not one value", cut(&value.to_string())))
        }
    }
}

/// Of a list of JSON, or of one that is written into a cell, also as Python prints it. The first of the separators that occurs counts; an empty item is null.
fn items(value: &Value, separators: &[char]) -> Result<Vec<Value>, String> {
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

/// The classes that are present, or an object with 1, 0 or null for each.
fn classes(value: &Value) -> Result<Vec<(Label, f32)>, String> {
    let Value::Object(marks) = value else {
        return items(value, &['|', ';', ','])?
            .iter()
            .filter(|item| !item.is_null())
            .map(|item| Ok((Label::of(item)?, 1.0)))
            .collect();
    };
    let mark = |(name, mark): (&String, &Value)| match number(mark)? {
        mark if mark.is_nan() || mark < 0.0 => Ok((Label::new(name), MISSING)),
        mark if mark <= 1.0 => Ok((Label::new(name), mark)),
        mark => Err(format!(
            "the class {} has {mark}; write 1, 0, or nothing where it is not known",
            cut(name)
        )),
    };
    marks.iter().map(mark).collect()
}

fn numbers(value: &Value, length: usize) -> Result<Vec<f32>, String> {
    // A single one may have a decimal comma.
    let separators: &[char] = if length == 1 {
        &['|', ';', ' ']
    } else {
        &['|', ';', ',', ' ']
    };
    items(value, separators)?.iter().map(number).collect()
}

/// NaN for one that is missing.
fn number(value: &Value) -> Result<f32, String> {
    if value.is_null() {
        return Ok(f32::NAN);
    }
    let text = text(value)?;
    let number = match text.to_lowercase().as_str() {
        "true" => Some(1.0),
        "false" => Some(0.0),
        "na" | "n/a" | "null" | "none" => Some(f32::NAN),
        digits => digits.replace(',', ".").parse().ok(),
    };
    number
        .filter(|number| !number.is_infinite())
        .ok_or_else(|| format!("{} is no number", cut(&text)))
}
