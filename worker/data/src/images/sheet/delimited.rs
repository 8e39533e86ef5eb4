//! Parses CSV and similar text: detects the separator and the header, and reads the rows.

use std::path::Path;

use convoy_common::diagnostic::Diagnostic;

use super::{LineError, RowVisitor, non_empty_lines};
use crate::files::Audit;
use crate::images::error::{Reason, invalid, quote_truncated};
use crate::images::folders::is_image;

/// Enough for one column per class at the maximum number of classes, plus some other columns.
const MAX_COLUMNS: usize = 100_100;
/// The header is searched for in this many lines.
const MAX_LEADING_LINES: usize = 32;

pub(super) struct Delimited {
    pub(super) text: String,
    pub(super) separator: u8,
    pub(super) has_header: bool,
    /// The number of leading lines that were removed from `text`.
    pub(super) skipped_lines: u64,
    /// Whether it is a `.txt` file.
    is_plain_text: bool,
}

impl Delimited {
    pub(super) fn new(text: String, has_header: bool, is_plain_text: bool) -> Self {
        let mut table = Self {
            text,
            separator: b',',
            has_header,
            skipped_lines: 0,
            is_plain_text,
        };
        // Skip Excel's `sep=` line; the separator is detected from the next line anyway.
        let has_separator_line = table.text.starts_with("sep=") && table.text.contains('\n');
        // Even when it skips no line, this call detects the separator.
        table.skip_lines(usize::from(has_separator_line));
        // Skip the comments at the top of an image list.
        let is_comment = |line: &&str| is_plain_text && line.starts_with('#');
        let comments = table.lines().take_while(is_comment).count();
        table.skip_lines(comments);
        table
    }

    /// The lines with their endings.
    fn lines(&self) -> impl Iterator<Item = &str> {
        let line_end = if self.text.contains('\n') { '\n' } else { '\r' };
        self.text.split_inclusive(line_end)
    }

    /// Removes the first lines, and detects the separator in the next.
    pub(super) fn skip_lines(&mut self, count: usize) {
        let bytes: usize = self.lines().take(count).map(str::len).sum();
        self.text.drain(..bytes);
        self.skipped_lines += count as u64;
        self.separator = self.detect_separator(self.first_line());
    }

    fn first_line(&self) -> &str {
        let first = non_empty_lines(&self.text).next();
        first.map_or("", |(_, line)| line)
    }

    /// Takes the most frequent separator; on a tie, the comma. Spreadsheets use semicolons in
    /// locales with a decimal comma. A `.txt` file with none of them uses spaces.
    fn detect_separator(&self, line: &str) -> u8 {
        let count = |separator: &u8| count_byte(line, *separator);
        match b"\t;,".iter().copied().max_by_key(count) {
            Some(separator) if count(&separator) > 0 || !self.is_plain_text => separator,
            Some(_) | None => b' ',
        }
    }

    /// The column names, which are `1`, `2` and so on without a header.
    pub(super) fn header(&self) -> Result<Vec<String>, LineError> {
        let line = self.skipped_lines + 1;
        let columns = count_byte(self.first_line(), self.separator) + 1;
        if columns > MAX_COLUMNS {
            let reason = format!("a table can have at most {MAX_COLUMNS} columns (got {columns})");
            return Err((line, reason));
        }
        let record = records(&self.text, self.separator).next().transpose();
        let record = record.map_err(|error| (line, error.to_string()))?;
        let cells = record.iter().flatten();
        if self.has_header {
            return Ok(cells.map(str::to_owned).collect());
        }
        Ok((1..=cells.count())
            .map(|number| number.to_string())
            .collect())
    }

    /// The non-empty cells of the first lines, each split by its own separator.
    pub(super) fn leading_lines(&self) -> Vec<Vec<String>> {
        let cells = |line: &str| {
            let record = records(line, self.detect_separator(line)).next();
            let cells = record.iter().flatten().flatten().take(MAX_COLUMNS);
            Vec::from_iter(cells.filter(|cell| !cell.is_empty()).map(str::to_owned))
        };
        self.lines().take(MAX_LEADING_LINES).map(cells).collect()
    }
}

fn count_byte(line: &str, wanted: u8) -> usize {
    line.bytes().filter(|byte| *byte == wanted).count()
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

pub(super) struct DelimitedReader<'a> {
    pub(super) audit: &'a Audit,
    pub(super) columns: Vec<String>,
    pub(super) separator: u8,
    pub(super) skipped_lines: u64,
    pub(super) tolerates_extra_cells: bool,
}

impl DelimitedReader<'_> {
    pub(super) fn for_each_row(
        &self,
        text: &str,
        header_rows: usize,
        visit: RowVisitor<'_>,
    ) -> Result<(), (u64, Reason)> {
        let line_at = |position: Option<&csv::Position>| {
            self.skipped_lines + position.map_or(1, csv::Position::line)
        };
        let mut last = None;
        for record in records(text, self.separator).skip(header_rows) {
            let record = record.map_err(|error| (line_at(error.position()), error.into()))?;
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
                .reject_if_strict(unclosed_quote())
                .map_err(|reason| (line, reason.into())),
            false => Ok(()),
        }
    }

    /// Detects a cell that has swallowed later rows through a stray quote, and surplus cells.
    fn check_record(&self, record: &csv::StringRecord) -> Result<(), Reason> {
        let (separator, columns) = (char::from(self.separator), self.columns.len());
        // A later line inside a cell is probably a swallowed row if it has enough cells and names
        // an image.
        let is_row = |line: &str| {
            let mut cells = line.split(separator);
            cells.clone().count() >= columns && cells.any(|cell| is_image(Path::new(cell.trim())))
        };
        if record.iter().any(|cell| cell.lines().skip(1).any(is_row)) {
            self.audit.reject_if_strict(unclosed_quote())?;
        }
        let has_extra_cells = record.iter().skip(columns).any(|cell| !cell.is_empty());
        if has_extra_cells && self.tolerates_extra_cells {
            self.audit.count("row", "with more cells than columns", || {
                quote_truncated(&record[0])
            });
        } else if has_extra_cells {
            self.audit.reject_if_strict(
                invalid(format!(
                    "the row has {} cells, but the table has {columns} columns",
                    record.len()
                ))
                .hint(format!(
                    "put double quotes around a cell that contains {separator:?}"
                )),
            )?;
        }
        Ok(())
    }
}

fn unclosed_quote() -> Diagnostic {
    invalid(
        "a double quote opens a cell and is not closed, so the cell includes the following lines",
    )
    .hint("close or remove the quote")
}
