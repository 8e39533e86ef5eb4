//! Reads a table file (a *sheet*) as rows of named cells. Supports CSV and similar formats, JSON
//! Lines, a JSON list of objects, and Parquet.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use convoy_common::document::decode_text;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use super::error::{ImagesError, format_names, line_error, quote_truncated, unusable};
use super::folders::{has_extension, is_image};
use super::layouts::parquet::{self, ColumnTypes};
use crate::files::{Audit, Files};

/// Common names of the image file column. The first is Hugging Face's.
pub const FILE_COLUMNS: [&str; 6] = [
    "file_name",
    "filename",
    "file",
    "path",
    "image",
    "image_path",
];
/// Common names of the class column.
pub const LABEL_COLUMNS: [&str; 6] = [
    "label",
    "class",
    "category",
    "target",
    "label_name",
    "class_name",
];
/// Limit for a file that is read into memory; enough for several million lines.
pub(crate) const MAX_BYTES: u64 = 1 << 30;
/// Generous, because one cell may hold a run-length encoded mask of several megabytes.
const MAX_LINE_BYTES: usize = 16 << 20;
/// Allows one column per class of the largest network, plus some others.
const MAX_COLUMNS: usize = 100_100;

/// A table file in memory. [`Sheet::for_each_row`] gives its rows in the same form for all formats.
pub struct Sheet {
    pub(crate) path: PathBuf,
    /// Column names as spelled in the file. Rows are keyed by their [`column_name`].
    pub header: Vec<String>,
    /// Whether a row with more cells than columns causes a note instead of an error.
    pub(crate) tolerates_extra_cells: bool,
    /// The column types that a Parquet file declares. Empty for other formats.
    pub types: ColumnTypes,
    files: Files,
    /// The names in `header`, normalised by [`column_name`].
    columns: BTreeSet<String>,
    body: Body,
}

enum Body {
    Delimited {
        text: String,
        separator: u8,
        has_header: bool,
        /// The number of leading lines that were removed from `text`.
        skipped_lines: u64,
    },
    JsonLines(String),
    /// Already parsed, from Parquet or a JSON list. A row's number serves as its line number.
    Rows(Vec<Value>),
}

/// Receives a line number and the row as a JSON object. Empty cells are null.
pub type RowVisitor<'a> = &'a mut dyn FnMut(u64, &Value) -> Result<(), String>;
/// A line number, counted from 1, and what is wrong there.
type LineError = (u64, String);

/// Normalises a column name, so that spelling variants match: `File Name` and `file-name` both
/// become `file_name`. Use the result to look up a cell in a row.
pub fn column_name(raw_name: &str) -> String {
    raw_name.replace([' ', '-'], "_").to_lowercase()
}

/// The text or number in a cell.
pub fn scalar(cell: &Value) -> Option<String> {
    match cell {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Reads a table or label file, detecting its text encoding.
pub fn read_text(files: &Files, path: &Path) -> Result<String, ImagesError> {
    let bytes = files
        .read(path, MAX_BYTES + 1)
        .map_err(ImagesError::io(path))?;
    if bytes.len() as u64 > MAX_BYTES {
        let reason = format!("it exceeds the limit of {MAX_BYTES} bytes for a table or label file");
        return Err(unusable(path, reason));
    }
    Ok(decode_text(&bytes, &path.display().to_string())?.into_owned())
}

impl Sheet {
    /// Reads the file in the format that its extension indicates. `has_header` applies only to
    /// delimited text; without a header, the columns are named `1`, `2` and so on.
    pub fn open(files: &Files, path: &Path, has_header: bool) -> Result<Self, ImagesError> {
        let (header, body, types) = if has_extension(path, &["parquet"]) {
            let (header, rows, types) = parquet::rows(files, path)?;
            (header, Body::Rows(rows), types)
        } else {
            let (header, body) = parse_text(path, read_text(files, path)?, has_header)
                .map_err(|(line, reason)| line_error(path, line, reason))?;
            (header, body, ColumnTypes::default())
        };
        Ok(Self {
            path: path.to_path_buf(),
            columns: header.iter().map(|name| column_name(name)).collect(),
            header,
            files: files.clone(),
            tolerates_extra_cells: false,
            types,
            body,
        })
    }

    /// Only in comma-separated files can a comma in a number be a thousands separator. Other files
    /// use it as the decimal mark.
    pub fn is_comma_separated(&self) -> bool {
        matches!(
            self.body,
            Body::Delimited {
                separator: b',',
                ..
            }
        )
    }

    /// Returns the first of `names` that is a column, in normalised form.
    pub(crate) fn find_column<S: AsRef<str>>(&self, names: &[S]) -> Option<String> {
        let mut names = names.iter().map(|name| column_name(name.as_ref()));
        names.find(|name| self.columns.contains(name))
    }

    /// Like [`Sheet::find_column`], but fails with a hint to set `key` in `[data.labels]`.
    pub(crate) fn require_column<S: AsRef<str>>(
        &self,
        names: &[S],
        key: &str,
    ) -> Result<String, ImagesError> {
        self.find_column(names).ok_or_else(|| {
            let reason = format!(
                "there is no column {}; the columns are {}; name one in data.labels.{key}",
                quote_truncated(names.first().map_or("", AsRef::as_ref)),
                format_names(&self.header)
            );
            line_error(&self.path, 1, reason)
        })
    }

    pub fn for_each_row(&self, visit: RowVisitor<'_>) -> Result<(), ImagesError> {
        let visit = &mut |line, row: &Value| {
            self.files
                .report_progress()
                .map_err(|error| error.to_string())?;
            visit(line, row)
        };
        match &self.body {
            Body::Delimited {
                text,
                separator,
                has_header,
                skipped_lines,
            } => {
                let reader = DelimitedReader {
                    audit: &self.files.audit,
                    columns: self.header.iter().map(|name| column_name(name)).collect(),
                    separator: *separator,
                    skipped_lines: *skipped_lines,
                    tolerates_extra_cells: self.tolerates_extra_cells,
                };
                reader.for_each_row(text, usize::from(*has_header), visit)
            }
            Body::JsonLines(text) => non_empty_lines(text).try_for_each(|(line, text)| {
                let row = serde_json::from_str(text).map_err(|error| (line, error.to_string()))?;
                visit(line, &normalise_keys(row)).map_err(|reason| (line, reason))
            }),
            Body::Rows(rows) => (1..)
                .zip(rows)
                .try_for_each(|(line, row)| visit(line, row).map_err(|reason| (line, reason))),
        }
        .map_err(|(line, reason)| line_error(&self.path, line, reason))
    }
}

/// Returns trimmed lines with their numbers, counted from 1. Accepts `\r` alone as the line ending.
pub fn non_empty_lines(text: &str) -> impl Iterator<Item = (u64, &str)> {
    let separator = if text.contains('\n') { '\n' } else { '\r' };
    let lines = (1..).zip(text.split(separator).map(str::trim));
    lines.filter(|(_, line)| !line.is_empty())
}

pub fn first_word(line: &str) -> &str {
    line.split([' ', '\t', ',']).next().unwrap_or(line)
}

/// Returns the header and body of a table in any of the text formats.
fn parse_text(
    path: &Path,
    text: String,
    has_header: bool,
) -> Result<(Vec<String>, Body), LineError> {
    // A JSON list is often one long line, so the line limit does not apply to it.
    if has_extension(path, &["json"]) && text.trim_start().starts_with('[') {
        return parse_json_list(&text);
    }
    check_line_lengths(&text)?;
    if has_extension(path, &["jsonl", "ndjson", "json"]) {
        return parse_json_lines(text);
    }
    parse_delimited(text, has_header, has_extension(path, &["txt"]))
}

fn check_line_lengths(text: &str) -> Result<(), LineError> {
    match non_empty_lines(text).find(|(_, line)| line.len() > MAX_LINE_BYTES) {
        Some((number, line)) => Err((
            number,
            format!(
                "its {} bytes exceed the line limit of {MAX_LINE_BYTES}; write one line per sample",
                line.len()
            ),
        )),
        None => Ok(()),
    }
}

fn normalise_keys(row: Map<String, Value>) -> Value {
    let cells = row.into_iter();
    cells
        .map(|(name, cell)| (column_name(&name), cell))
        .collect()
}

fn parse_json_list(text: &str) -> Result<(Vec<String>, Body), LineError> {
    let rows: Vec<Map<String, Value>> =
        serde_json::from_str(text).map_err(|error| (error.line() as u64, error.to_string()))?;
    let header: BTreeSet<String> = rows.iter().flat_map(Map::keys).cloned().collect();
    let rows = rows.into_iter().map(normalise_keys).collect();
    Ok((header.into_iter().collect(), Body::Rows(rows)))
}

fn parse_json_lines(text: String) -> Result<(Vec<String>, Body), LineError> {
    let mut header = BTreeSet::new();
    for (line, text) in non_empty_lines(&text) {
        let row: BTreeMap<String, IgnoredAny> =
            serde_json::from_str(text).map_err(|error| (line, error.to_string()))?;
        header.extend(row.into_keys());
    }
    Ok((header.into_iter().collect(), Body::JsonLines(text)))
}

fn parse_delimited(
    mut text: String,
    has_header: bool,
    is_plain_text: bool,
) -> Result<(Vec<String>, Body), LineError> {
    // Skip Excel's `sep=` line; the separator is detected from the next line anyway.
    let mut skipped_lines = 0;
    if text.starts_with("sep=")
        && let Some(line_end) = text.find('\n')
    {
        text.drain(..=line_end);
        skipped_lines += 1;
    }
    // Skip the comments at the top of an image list.
    let is_comment = |line: &&str| is_plain_text && line.starts_with('#');
    let comments = text.split_inclusive('\n').take_while(is_comment);
    let comment_lengths = Vec::from_iter(comments.map(str::len));
    text.drain(..comment_lengths.iter().sum::<usize>());
    skipped_lines += comment_lengths.len() as u64;
    let first_line = non_empty_lines(&text).next().map_or("", |(_, line)| line);
    let count = |separator: &u8| first_line.bytes().filter(|byte| byte == separator).count();
    // Take the most frequent separator in the first line; on a tie, the comma. Spreadsheets use
    // semicolons in locales with a decimal comma. A `.txt` file with none of them uses spaces.
    let separator = match [b'\t', b';', b','].into_iter().max_by_key(count) {
        Some(separator) if count(&separator) > 0 || !is_plain_text => separator,
        Some(_) | None => b' ',
    };
    let columns = count(&separator) + 1;
    if columns > MAX_COLUMNS {
        let reason = format!("its {columns} columns exceed the limit of {MAX_COLUMNS}");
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
        skipped_lines,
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

struct DelimitedReader<'a> {
    audit: &'a Audit,
    columns: Vec<String>,
    separator: u8,
    skipped_lines: u64,
    tolerates_extra_cells: bool,
}

impl DelimitedReader<'_> {
    fn for_each_row(
        &self,
        text: &str,
        header_rows: usize,
        visit: RowVisitor<'_>,
    ) -> Result<(), LineError> {
        let line_at = |position: Option<&csv::Position>| {
            self.skipped_lines + position.map_or(1, csv::Position::line)
        };
        let mut last = None;
        for record in records(text, self.separator).skip(header_rows) {
            let record = record.map_err(|error| (line_at(error.position()), error.to_string()))?;
            // Spreadsheets write a line of separators for a row that was emptied.
            if record.iter().all(str::is_empty) {
                continue;
            }
            let line = line_at(record.position());
            let cell = |(index, name): (usize, &String)| {
                let cell = record.get(index).filter(|cell| !cell.is_empty());
                (name.clone(), cell)
            };
            // If two columns have the same name, the first wins, because it is inserted last.
            let row = self.columns.iter().enumerate().rev().map(cell).collect();
            let result = self.check_record(&record).and_then(|()| visit(line, &row));
            result.map_err(|reason| (line, reason))?;
            last = Some((line, record));
        }
        let Some((line, record)) = last else {
            return Ok(());
        };
        // An unclosed quote swallows the rest of the file, so it shows in the last record.
        let rest = &text[record.position().map_or(0, |start| start.byte() as usize)..];
        let has_unclosed_quote = rest.matches('"').count() % 2 == 1;
        match has_unclosed_quote && record.iter().any(|cell| cell.contains(['\n', '\r'])) {
            true => self
                .audit
                .reject_if_strict(UNCLOSED_QUOTE_MESSAGE.to_owned())
                .map_err(|reason| (line, reason)),
            false => Ok(()),
        }
    }

    /// Detects a cell that has swallowed later rows through a stray quote, and surplus cells.
    fn check_record(&self, record: &csv::StringRecord) -> Result<(), String> {
        let (separator, columns) = (char::from(self.separator), self.columns.len());
        let is_row = |line: &str| {
            let mut cells = line.split(separator);
            cells.clone().count() >= columns && cells.any(|cell| is_image(Path::new(cell.trim())))
        };
        if record.iter().any(|cell| cell.lines().skip(1).any(is_row)) {
            self.audit
                .reject_if_strict(UNCLOSED_QUOTE_MESSAGE.to_owned())?;
        }
        let has_extra_cells = record.iter().skip(columns).any(|cell| !cell.is_empty());
        if has_extra_cells && self.tolerates_extra_cells {
            self.audit.count("row", "with more cells than columns", || {
                quote_truncated(&record[0])
            });
        } else if has_extra_cells {
            self.audit.reject_if_strict(format!(
                "it has {} cells, but the table has {columns} columns; put double quotes around a cell that contains {separator:?}",
                record.len()
            ))?;
        }
        Ok(())
    }
}

const UNCLOSED_QUOTE_MESSAGE: &str = "a double quote opens a cell and is not closed, so the cell includes the following lines; close or remove it";
