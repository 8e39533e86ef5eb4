//! A table that says which image is of which class: `metadata.csv`, `.tsv` or `.jsonl`, as Hugging Face's `imagefolder` reads them.

use std::path::{Path, PathBuf};

use convoy_common::document::text_of;
use serde_json::{Map, Value};

use super::classes::Classes;
use super::error::{ImagesError, listed};
use super::listing::{Found, Listing};
use super::tables;
use crate::files;

/// Names of a manifest beside its images.
pub(super) const NAMES: [&str; 4] = [
    "metadata.csv",
    "metadata.tsv",
    "metadata.jsonl",
    "metadata.parquet",
];
/// What people call the column with the files. The first is Hugging Face's name.
pub(super) const FILES: [&str; 6] = [
    "file_name",
    "filename",
    "file",
    "path",
    "image",
    "image_path",
];
/// The same of the classes.
pub(super) const LABELS: [&str; 6] = [
    "label",
    "class",
    "category",
    "target",
    "label_name",
    "class_name",
];
/// Some million lines; a longer one is a wrong file.
pub(super) const MOST_BYTES: u64 = 1 << 30;

/// A line of it.
pub(super) struct Row {
    pub(super) line: u64,
    pub(super) file: String,
    pub(super) label: String,
}

/// The manifest in a folder, if there is one.
pub(super) fn inside(folder: &Path) -> Option<PathBuf> {
    let paths = NAMES.iter().map(|name| folder.join(name));
    paths.into_iter().find(|path| files::is_file(path))
}

/// All images that it lists, in its order: samples have the numbers of their lines.
pub(super) fn read(path: &Path, known: Option<&[String]>) -> Result<Found, ImagesError> {
    listed_files(path, rows(path)?, known)
}

/// Its lines, whose files need not be there.
pub(super) fn rows(path: &Path) -> Result<Vec<Row>, ImagesError> {
    if has_ending(path, &["parquet"]) {
        return tables::rows(path);
    }
    let mut rows = Vec::new();
    each_line(path, &[&FILES, &LABELS], &mut |line, cells| {
        let value = |names: &[&str], what: &str| {
            value(&cells, names).ok_or_else(|| format!("there is no {what}"))
        };
        rows.push(Row {
            line,
            file: value(&FILES, "file name")?,
            label: value(&LABELS, "label")?,
        });
        Ok(())
    })?;
    Ok(rows)
}

/// Takes the number of a line, and its values as an object: by [`column_name`], with null for an empty cell.
type Take<'a> = &'a mut dyn FnMut(u64, Value) -> Result<(), String>;

/// Goes through a table that has one of each of the `needed` columns.
pub(super) fn each_line(
    path: &Path,
    needed: &[&[&str]],
    take: Take<'_>,
) -> Result<(), ImagesError> {
    let text = text(path)?;
    let read = match has_ending(path, &["jsonl", "ndjson"]) {
        true => json_lines(&text, needed, take),
        false => table_lines(&text, needed, take),
    };
    read.map_err(|(line, reason)| wrong(path, line, reason))
}

pub(super) fn has_ending(path: &Path, endings: &[&str]) -> bool {
    let ending = path.extension().unwrap_or_default();
    endings.iter().any(|one| ending.eq_ignore_ascii_case(one))
}

/// However people spell it.
pub(super) fn column_name(written: &str) -> String {
    written.replace([' ', '-'], "_").to_lowercase()
}

/// Of a file of labels, in whatever encoding it was saved.
pub(super) fn text(path: &Path) -> Result<String, ImagesError> {
    Ok(text_of(&bytes(path)?, &path.display().to_string())?.to_string())
}

pub(super) fn wrong(path: &Path, line: u64, reason: String) -> ImagesError {
    ImagesError::Manifest {
        path: path.to_path_buf(),
        line,
        reason,
    }
}

/// The files of these rows, which lie beside the manifest.
pub(super) fn listed_files(
    path: &Path,
    rows: Vec<Row>,
    known: Option<&[String]>,
) -> Result<Found, ImagesError> {
    let labels = rows.iter().map(|row| row.label.as_str());
    let classes = Classes::new(known, Vec::new(), labels);
    let folder = path.parent().unwrap_or(Path::new(""));
    let mut files = Listing::of(folder);
    for Row { line, file, label } in rows {
        let class = classes.number(path, &label)?;
        let name = find(folder, &file).map_err(|reason| wrong(path, line, reason))?;
        files.push(&name, class);
    }
    Ok(Found {
        files,
        classes: classes.into_names(),
    })
}

fn bytes(path: &Path) -> Result<Vec<u8>, ImagesError> {
    let bytes = files::read(path, MOST_BYTES + 1).map_err(|source| ImagesError::Io {
        path: path.to_path_buf(),
        source,
    })?;
    if bytes.len() as u64 > MOST_BYTES {
        return Err(ImagesError::Manifest {
            path: path.to_path_buf(),
            line: 1,
            reason: format!(
                "a manifest has at most {MOST_BYTES} bytes; name the manifest, not an archive"
            ),
        });
    }
    Ok(bytes)
}

/// The file as it is there: a manifest from Windows has other slashes.
pub(super) fn find(folder: &Path, file: &str) -> Result<PathBuf, String> {
    let names = [file.to_owned(), file.replace('\\', "/")];
    let mut names = names.into_iter().map(PathBuf::from);
    let found = names.find(|name| files::is_file(&folder.join(name)));
    found.ok_or_else(|| {
        format!(
            "there is no file {} in {folder:?}; correct its name, or the folder of the manifest",
            cut(file)
        )
    })
}

type Wrong = (u64, String);

fn table_lines(text: &str, needed: &[&[&str]], take: Take<'_>) -> Result<(), Wrong> {
    // Excel's own line says which separator follows, as the next does too.
    let (before, text) = match text.split_once('\n') {
        Some((line, rest)) if line.starts_with("sep=") => (1, rest),
        Some(_) | None => (0, text),
    };
    let first = text.lines().next().unwrap_or_default();
    // Spreadsheets write semicolons where numbers have commas.
    let separators = [b'\t', b';', b','].into_iter();
    let count = |separator: &u8| first.bytes().filter(|byte| byte == separator).count();
    let separator = separators.max_by_key(count).unwrap_or(b',');
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(separator)
        .flexible(true)
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes());
    let unreadable = |error: csv::Error| {
        let line = before + error.position().map_or(1, csv::Position::line);
        (line, error.to_string())
    };
    let header: Vec<String> = reader
        .headers()
        .map_err(unreadable)?
        .iter()
        .map(str::to_owned)
        .collect();
    let columns: Vec<String> = header.iter().map(|name| column_name(name)).collect();
    let is_there = |names: &[&str]| columns.iter().any(|column| names.contains(&&**column));
    if let Some(wanted) = needed.iter().find(|names| !is_there(names)) {
        return Err((
            1,
            format!(
                "there is no column {:?}; the columns are {}",
                wanted[0],
                listed(&header)
            ),
        ));
    }
    for record in reader.records() {
        let record = record.map_err(unreadable)?;
        // Spreadsheets write a line of separators for a row that was emptied.
        if record.iter().all(str::is_empty) {
            continue;
        }
        let line = before + record.position().map_or(0, csv::Position::line);
        let cell = |(index, name): (usize, &String)| {
            (
                name.clone(),
                record.get(index).filter(|cell| !cell.is_empty()),
            )
        };
        // Of two columns with one name the first counts.
        take(line, columns.iter().enumerate().rev().map(cell).collect())
            .map_err(|reason| (line, reason))?;
    }
    Ok(())
}

/// The first of these that an object has.
pub(super) fn value(object: &Value, names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| match &object[*name] {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    })
}

fn json_lines(text: &str, needed: &[&[&str]], take: Take<'_>) -> Result<(), Wrong> {
    let lines = (1..).zip(text.lines());
    for (line, text) in lines.filter(|(_, text)| !text.trim().is_empty()) {
        let row: Map<String, Value> =
            serde_json::from_str(text).map_err(|error| (line, error.to_string()))?;
        let row: Value = row
            .into_iter()
            .map(|(name, cell)| (column_name(&name), cell))
            .collect();
        if let Some(wanted) = needed.iter().find(|names| value(&row, names).is_none()) {
            return Err((line, format!("there is no {:?}", wanted[0])));
        }
        take(line, row).map_err(|reason| (line, reason))?;
    }
    Ok(())
}

/// What may be no name at all, short enough for a message.
pub(super) fn cut(name: &str) -> String {
    const SHOWN: usize = 80;
    match name.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{:?}...", &name[..end]),
        None => format!("{name:?}"),
    }
}
