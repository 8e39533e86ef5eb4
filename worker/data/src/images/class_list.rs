//! Parses files of class names: one name per line, label maps with colours, YOLO's YAML, and JSON.
//!
//! ```text
//! classes.txt     cat              a name per line
//! labelmap.txt    cat:128,0,0::    a name and a colour per line
//! classes.csv     0,cat            an index and a name per line, after a header
//! data.yaml       names: [cat]
//! classes.json    ["cat"], {"0": "cat"} or {"cat": 0}
//! ```

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::error::{ImagesError, line_error, quote_truncated, unusable};
use super::folders::has_extension;
use super::layouts::yolo::YoloConfig;
use super::sheet::{self, non_empty_lines};
use crate::files::Files;

/// Class names in index order.
#[derive(Debug, Default, PartialEq)]
pub struct ClassList {
    pub names: Vec<String>,
    /// One per name, or empty.
    pub colours: Vec<[u8; 3]>,
}

pub fn read(files: &Files, path: &Path) -> Result<ClassList, ImagesError> {
    let without_colours = |names| ClassList {
        names,
        colours: Vec::new(),
    };
    if has_extension(path, &["yaml", "yml"]) {
        return YoloConfig::read_up_to(files, path, Some("names"))?
            .class_names()
            .map(without_colours);
    }
    let text = sheet::read_text(files, path)?;
    if has_extension(path, &["json"]) {
        let names = parse_json(&text).map_err(|reason| unusable(path, reason));
        return names.map(without_colours);
    }
    // Try the remaining formats in turn: names with colours, plain names, and a CSV file of indexes
    // and names. `rows` omits comments and a CSV header; plain names use all `lines`.
    let lines: Vec<(u64, &str)> = non_empty_lines(&text).collect();
    let rows = lines.iter().filter(|(_, line)| !line.starts_with('#'));
    let rows = rows.skip(usize::from(has_extension(path, &["csv"])));
    let with_colours: Option<Vec<_>> = rows
        .clone()
        .map(|(_, line)| parse_colour_line(line))
        .collect();
    if let Some(rows) = with_colours.filter(|rows| !rows.is_empty()) {
        let (names, colours) = rows.into_iter().unzip();
        return Ok(ClassList { names, colours });
    }
    if !has_extension(path, &["csv"]) {
        let names = lines.iter().map(|(_, line)| (*line).to_owned());
        return Ok(without_colours(names.collect()));
    }
    let pair = |(number, line): &(u64, &str)| {
        let pair = line.split_once([',', ';']);
        let pair = pair.map(|(index, name)| (index.trim().into(), name.trim().to_owned()));
        let reason = || {
            format!(
                "expected a class index and a name, such as \"0,cat\", but got {}",
                quote_truncated(line)
            )
        };
        pair.ok_or_else(|| line_error(path, *number, reason()))
    };
    let pairs = rows.map(pair).collect::<Result<_, _>>()?;
    names_by_index(pairs)
        .map(without_colours)
        .map_err(|reason| unusable(path, reason))
}

/// Parses `name:r,g,b::` (CVAT), `name,r,g,b` or `r g b name`.
fn parse_colour_line(line: &str) -> Option<(String, [u8; 3])> {
    let separators: &[char] = match line.contains(',') {
        true => &[':', ','],
        false => &[' ', '\t'],
    };
    let fields = line.split(separators).map(str::trim);
    let fields: Vec<&str> = fields.filter(|field| !field.is_empty()).collect();
    let colour = |fields: &[&str]| {
        let [red, green, blue] = fields.first_chunk()?.map(|field| field.parse().ok());
        Some([red?, green?, blue?])
    };
    // Try the name before the colour, and then the colour before the name.
    if let Some(colour) = colour(fields.get(1..)?) {
        return Some((fields[0].to_owned(), colour));
    }
    let name = fields.get(3..).filter(|name| !name.is_empty())?;
    Some((name.join(" "), colour(&fields)?))
}

/// Accepts a list of names, an index-to-name map, or a name-to-index map.
fn parse_json(text: &str) -> Result<Vec<String>, String> {
    // Returns `(index, name)`. If the value is a number, it is the index.
    let pair = |(key, value): (String, Value)| {
        let text = sheet::scalar(&value)?;
        Some(if value.is_number() {
            (text, key)
        } else {
            (key, text)
        })
    };
    let value: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if let Value::Object(map) = value {
        let pairs: Option<_> = map.into_iter().map(pair).collect();
        return names_by_index(pairs.ok_or(
            "expected a JSON object that maps class indexes to names, or names to indexes",
        )?);
    }
    serde_json::from_value(value).map_err(|_| "it is not a list of class names".to_owned())
}

/// Converts an index-to-name map to a list. The indexes must count from 0 without gaps.
pub(crate) fn names_by_index(mut names: BTreeMap<String, String>) -> Result<Vec<String>, String> {
    let indexes = 0..names.len();
    let name = |index: usize| {
        let name = names.remove(&index.to_string());
        name.ok_or_else(|| format!("it has no name for class {index}; indexes count from 0"))
    };
    indexes.map(name).collect()
}
