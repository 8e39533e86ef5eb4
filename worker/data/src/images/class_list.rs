//! Files that name classes: a name on each line, label maps with colours, YOLO's YAML, JSON.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::error::{ImagesError, cut, unusable, wrong};
use super::folders::has_extension;
use super::layouts::yolo::Config;
use super::sheet::{self, filled_lines};

/// Names in the order of their indexes.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ClassList {
    pub(crate) names: Vec<String>,
    /// One for each name, or none.
    pub(crate) colours: Vec<[u8; 3]>,
}

pub(crate) fn read(path: &Path) -> Result<ClassList, ImagesError> {
    let named = |names| ClassList {
        names,
        colours: Vec::new(),
    };
    if has_extension(path, &["yaml", "yml"]) {
        return Config::read_up_to(path, Some("names"))?
            .class_names()
            .map(named);
    }
    let text = sheet::text(path)?;
    if has_extension(path, &["json"]) {
        let names = of_json(&text).map_err(|reason| unusable(path, reason));
        return names.map(named);
    }
    let lines: Vec<(u64, &str)> = filled_lines(&text).collect();
    let rows = lines.iter().filter(|(_, line)| !line.starts_with('#'));
    let rows = rows.skip(usize::from(has_extension(path, &["csv"])));
    let with_colours: Option<Vec<_>> = rows.clone().map(|(_, line)| coloured(line)).collect();
    if let Some(rows) = with_colours.filter(|rows| !rows.is_empty()) {
        let (names, colours) = rows.into_iter().unzip();
        return Ok(ClassList { names, colours });
    }
    if !has_extension(path, &["csv"]) {
        let names = lines.iter().map(|(_, line)| (*line).to_owned());
        return Ok(named(names.collect()));
    }
    let pair = |(number, line): &(u64, &str)| {
        let pair = line.split_once([',', ';']);
        let pair = pair.map(|(index, name)| (index.trim().into(), name.trim().to_owned()));
        let reason = || format!("{} is no index with a name", cut(line));
        pair.ok_or_else(|| wrong(path, *number, reason()))
    };
    let pairs = rows.map(pair).collect::<Result<_, _>>()?;
    by_index(pairs)
        .map(named)
        .map_err(|reason| unusable(path, reason))
}

/// `name:r,g,b::` as CVAT writes it, `name,r,g,b`, or `r g b name`.
fn coloured(line: &str) -> Option<(String, [u8; 3])> {
    let separators: &[char] = match line.contains(',') {
        true => &[':', ','],
        false => &[' ', '\t'],
    };
    let words = line.split(separators).map(str::trim);
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let colour = |words: &[&str]| {
        let [red, green, blue] = words.first_chunk()?.map(|word| word.parse().ok());
        Some([red?, green?, blue?])
    };
    if let Some(colour) = colour(words.get(1..)?) {
        return Some((words[0].to_owned(), colour));
    }
    let name = words.get(3..).filter(|name| !name.is_empty())?;
    Some((name.join(" "), colour(&words)?))
}

/// A list of names, names by index, or indexes by name.
fn of_json(text: &str) -> Result<Vec<String>, String> {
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
        return by_index(pairs.ok_or("it is no map between indexes and names of classes")?);
    }
    serde_json::from_value(value).map_err(|_| "it is no list of names of classes".to_owned())
}

/// The names of the indexes from 0.
pub(crate) fn by_index(mut names: BTreeMap<String, String>) -> Result<Vec<String>, String> {
    let indexes = 0..names.len();
    let name = |index: usize| {
        let name = names.remove(&index.to_string());
        name.ok_or_else(|| format!("it has no name for class {index}; indexes count from 0"))
    };
    indexes.map(name).collect()
}
