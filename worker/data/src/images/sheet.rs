//! Tables as rows of named cells: CSV and its relatives, JSON lines, a JSON list of objects, Parquet.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use convoy_common::document::decode_text;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use super::error::{ImagesError, cut, listed, unusable, wrong};
use super::folders::{has_extension, is_image};
use super::layouts::parquet::{self, ColumnTypes};
use crate::files::{self, audit};

/// What people call the column with the files. The first is Hugging Face's name.
pub(crate) const FILES: [&str; 6] = [
    "file_name",
    "filename",
    "file",
    "path",
    "image",
    "image_path",
];
/// The same of the classes.
pub(crate) const LABELS: [&str; 6] = [
    "label",
    "class",
    "category",
    "target",
    "label_name",
    "class_name",
];
/// Of a file that is read whole: some million lines.
pub(crate) const MAX_BYTES: u64 = 1 << 30;
/// The run lengths of a large mask take a few megabytes.
const MAX_LINE_BYTES: usize = 16 << 20;
/// One for each class of the largest network.
const MAX_COLUMNS: usize = 100_100;

pub(crate) struct Sheet {
    pub(crate) path: PathBuf,
    /// As they are written; rows have them as [`column_name`].
    pub(crate) header: Vec<String>,
    /// Whether a row with more cells than columns is only counted.
    pub(crate) tolerates_extra_cells: bool,
    pub(crate) types: ColumnTypes,
    columns: BTreeSet<String>,
    body: Body,
}

enum Body {
    Delimited {
        text: String,
        separator: u8,
        has_header: bool,
        /// Lines of the file that `text` lacks.
        lines_before: u64,
    },
    JsonLines(String),
    Rows(Vec<Value>),
}

/// Takes the number of a line, and its cells as an object, with null for an empty one.
type Take<'a> = &'a mut dyn FnMut(u64, &Value) -> Result<(), String>;
type Wrong = (u64, String);

/// However people spell it.
pub(crate) fn column_name(written: &str) -> String {
    written.replace([' ', '-'], "_").to_lowercase()
}

/// The text or number in a cell.
pub(crate) fn scalar(cell: &Value) -> Option<String> {
    match cell {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Of a file of labels, in whatever encoding it was saved.
pub(crate) fn text(path: &Path) -> Result<String, ImagesError> {
    let bytes = files::read(path, MAX_BYTES + 1).map_err(ImagesError::io(path))?;
    if bytes.len() as u64 > MAX_BYTES {
        let reason = format!("a table or label file has at most {MAX_BYTES} bytes");
        return Err(unusable(path, reason));
    }
    Ok(decode_text(&bytes, &path.display().to_string())?.into_owned())
}

impl Sheet {
    pub(crate) fn open(path: &Path, has_header: bool) -> Result<Self, ImagesError> {
        let mut types = ColumnTypes::default();
        let (header, body) = if has_extension(path, &["parquet"]) {
            let (header, rows, declared) = parquet::rows(path)?;
            types = declared;
            Ok((header, Body::Rows(rows)))
        } else {
            let text = text(path)?;
            match has_extension(path, &["json"]) && text.trim_start().starts_with('[') {
                true => json_list(&text),
                false => check_lines(&text).and_then(|()| {
                    match has_extension(path, &["jsonl", "ndjson", "json"]) {
                        true => json_lines(text),
                        false => delimited(text, has_header, has_extension(path, &["txt"])),
                    }
                }),
            }
        }
        .map_err(|(line, reason)| wrong(path, line, reason))?;
        Ok(Self {
            path: path.to_path_buf(),
            columns: header.iter().map(|name| column_name(name)).collect(),
            header,
            tolerates_extra_cells: false,
            types,
            body,
        })
    }

    /// Only then may a comma in a number group thousands: others use it before fractions.
    pub(crate) fn is_comma_separated(&self) -> bool {
        matches!(
            self.body,
            Body::Delimited {
                separator: b',',
                ..
            }
        )
    }

    /// The first of these that it has.
    pub(crate) fn find_column<S: AsRef<str>>(&self, names: &[S]) -> Option<String> {
        let mut names = names.iter().map(|name| column_name(name.as_ref()));
        names.find(|name| self.columns.contains(name))
    }

    /// As [`Sheet::find_column`]; `key` is where the spec can name another.
    pub(crate) fn column<S: AsRef<str>>(
        &self,
        names: &[S],
        key: &str,
    ) -> Result<String, ImagesError> {
        self.find_column(names).ok_or_else(|| {
            let reason = format!(
                "there is no column {}; the columns are {}; name one in data.labels.{key}",
                cut(names.first().map_or("", AsRef::as_ref)),
                listed(&self.header)
            );
            wrong(&self.path, 1, reason)
        })
    }

    pub(crate) fn each_row(&self, take: Take<'_>) -> Result<(), ImagesError> {
        let take = &mut |line, row: &Value| {
            files::advance().map_err(|error| error.to_string())?;
            take(line, row)
        };
        match &self.body {
            Body::Delimited {
                text,
                separator,
                has_header,
                lines_before,
            } => {
                let rows = Delimited {
                    columns: self.header.iter().map(|name| column_name(name)).collect(),
                    separator: *separator,
                    lines_before: *lines_before,
                    tolerates_extra_cells: self.tolerates_extra_cells,
                };
                rows.each(text, usize::from(*has_header), take)
            }
            Body::JsonLines(text) => filled_lines(text).try_for_each(|(line, text)| {
                let row = serde_json::from_str(text).map_err(|error| (line, error.to_string()))?;
                take(line, &renamed(row)).map_err(|reason| (line, reason))
            }),
            Body::Rows(rows) => (1..)
                .zip(rows)
                .try_for_each(|(line, row)| take(line, row).map_err(|reason| (line, reason))),
        }
        .map_err(|(line, reason)| wrong(&self.path, line, reason))
    }
}

pub(crate) fn filled_lines(text: &str) -> impl Iterator<Item = (u64, &str)> {
    let separator = if text.contains('\n') { '\n' } else { '\r' };
    let lines = (1..).zip(text.split(separator).map(str::trim));
    lines.filter(|(_, line)| !line.is_empty())
}

pub(crate) fn first_word(line: &str) -> &str {
    line.split([' ', '\t', ',']).next().unwrap_or(line)
}

fn check_lines(text: &str) -> Result<(), Wrong> {
    match filled_lines(text).find(|(_, line)| line.len() > MAX_LINE_BYTES) {
        Some((number, line)) => Err((
            number,
            format!(
                "it has {} bytes, and a line of a table at most {MAX_LINE_BYTES}; write a line for each sample",
                line.len()
            ),
        )),
        None => Ok(()),
    }
}

fn renamed(row: Map<String, Value>) -> Value {
    let cells = row.into_iter();
    cells
        .map(|(name, cell)| (column_name(&name), cell))
        .collect()
}

fn json_list(text: &str) -> Result<(Vec<String>, Body), Wrong> {
    let rows: Vec<Map<String, Value>> =
        serde_json::from_str(text).map_err(|error| (error.line() as u64, error.to_string()))?;
    let header: BTreeSet<String> = rows.iter().flat_map(Map::keys).cloned().collect();
    let rows = rows.into_iter().map(renamed).collect();
    Ok((header.into_iter().collect(), Body::Rows(rows)))
}

fn json_lines(text: String) -> Result<(Vec<String>, Body), Wrong> {
    let mut header = BTreeSet::new();
    for (line, text) in filled_lines(&text) {
        let row: BTreeMap<String, IgnoredAny> =
            serde_json::from_str(text).map_err(|error| (line, error.to_string()))?;
        header.extend(row.into_keys());
    }
    Ok((header.into_iter().collect(), Body::JsonLines(text)))
}

fn delimited(
    mut text: String,
    has_header: bool,
    may_have_spaces: bool,
) -> Result<(Vec<String>, Body), Wrong> {
    // Excel's own line says which separator follows, as the next does too.
    let first_end = text.find('\n').filter(|_| text.starts_with("sep="));
    text.drain(..first_end.map_or(0, |end| end + 1));
    // Comments before a list of images.
    let is_comment = |line: &&str| may_have_spaces && line.starts_with('#');
    let comments = Vec::from_iter(
        text.split_inclusive('\n')
            .take_while(is_comment)
            .map(str::len),
    );
    text.drain(..comments.iter().sum::<usize>());
    let first = filled_lines(&text).next().map_or("", |(_, line)| line);
    let count = |separator: &u8| first.bytes().filter(|byte| byte == separator).count();
    // Spreadsheets write semicolons where numbers have commas.
    let separator = [b'\t', b';', b','].into_iter().max_by_key(count);
    let separator = separator.filter(|separator| count(separator) > 0 || !may_have_spaces);
    let separator = separator.unwrap_or(b' ');
    if count(&separator) >= MAX_COLUMNS {
        let columns = count(&separator) + 1;
        let reason = format!("it has {columns} columns, and a table at most {MAX_COLUMNS}");
        return Err((1, reason));
    }
    let record = records(&text, separator).next().transpose();
    let record = record.map_err(|error| (1, error.to_string()))?;
    let name = |(number, name): (usize, &str)| match has_header {
        true => name.to_owned(),
        false => number.to_string(),
    };
    let header = (1..).zip(record.iter().flatten()).map(name).collect();
    let body = Body::Delimited {
        lines_before: first_end.map_or(0, |_| 1) + comments.len() as u64,
        text,
        separator,
        has_header,
    };
    Ok((header, body))
}

fn records(text: &str, separator: u8) -> csv::StringRecordsIntoIter<&[u8]> {
    csv::ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes())
        .into_records()
}

struct Delimited {
    columns: Vec<String>,
    separator: u8,
    lines_before: u64,
    tolerates_extra_cells: bool,
}

impl Delimited {
    fn each(&self, text: &str, header_rows: usize, take: Take<'_>) -> Result<(), Wrong> {
        let line = |position: Option<&csv::Position>| {
            self.lines_before + position.map_or(1, csv::Position::line)
        };
        let mut last = None;
        for record in records(text, self.separator).skip(header_rows) {
            let record = record.map_err(|error| (line(error.position()), error.to_string()))?;
            // Spreadsheets write a line of separators for a row that was emptied.
            if record.iter().all(str::is_empty) {
                continue;
            }
            let line = line(record.position());
            let cell = |(index, name): (usize, &String)| {
                let cell = record.get(index).filter(|cell| !cell.is_empty());
                (name.clone(), cell)
            };
            // Of two columns with one name the first counts.
            let row = self.columns.iter().enumerate().rev().map(cell).collect();
            let taken = self.check(&record).and_then(|()| take(line, &row));
            taken.map_err(|reason| (line, reason))?;
            last = Some((line, record));
        }
        let Some((line, record)) = last else {
            return Ok(());
        };
        let rest = &text[record.position().map_or(0, |start| start.byte() as usize)..];
        let is_open = rest.matches('"').count() % 2 == 1;
        match is_open && record.iter().any(|cell| cell.contains(['\n', '\r'])) {
            true => audit::refuse(OPEN_QUOTE.to_owned()).map_err(|reason| (line, reason)),
            false => Ok(()),
        }
    }

    fn check(&self, record: &csv::StringRecord) -> Result<(), String> {
        let (separator, columns) = (char::from(self.separator), self.columns.len());
        let is_row = |line: &str| {
            let mut cells = line.split(separator);
            cells.clone().count() >= columns && cells.any(|cell| is_image(Path::new(cell.trim())))
        };
        if record.iter().any(|cell| cell.lines().skip(1).any(is_row)) {
            audit::refuse(OPEN_QUOTE.to_owned())?;
        }
        let has_extra_cells = record.iter().skip(columns).any(|cell| !cell.is_empty());
        if has_extra_cells && self.tolerates_extra_cells {
            audit::count("row", "with more cells than columns", || cut(&record[0]));
        } else if has_extra_cells {
            audit::refuse(format!(
                "it has {} cells, and the table {columns} columns; put a cell that holds {separator:?} into double quotes",
                record.len()
            ))?;
        }
        Ok(())
    }
}

const OPEN_QUOTE: &str = "a double quote opens a cell and is not closed, so the cell takes the lines below; close or remove it";
