//! Parses job traces for `convoy bench queue`: CSV files with the columns `submit_minute`, `gpus`
//! and `minutes`.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use convoy_cli::failure::UsageError;
use csv::{Position, StringRecord};

const COLUMNS: [&str; 3] = ["submit_minute", "gpus", "minutes"];

/// How spreadsheets label a row of sums.
const TOTAL_LABELS: [&str; 4] = ["total", "totals", "grand total", "sum"];

/// Enough for several years of a large cluster.
const MAX_BYTES: u64 = 64 << 20;

/// Ten years. Replaying one year can take minutes.
const MAX_MINUTES: f64 = 5_256_000.0;

/// One job of the trace.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct TraceEntry {
    pub(super) submit_minute: f64,
    pub(super) gpus: u32,
    /// Duration when running on all its GPUs.
    pub(super) minutes: f64,
}

/// Returns the jobs in submission order, shifted so that the first is at minute 0.
pub(super) fn read(path: &Path) -> anyhow::Result<Vec<TraceEntry>> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    read.with_context(|| format!("cannot read the trace {}", path.display()))?;
    parse(&bytes).map_err(|error| UsageError::new(format!("{}: {error:#}", path.display())).into())
}

fn parse(bytes: &[u8]) -> anyhow::Result<Vec<TraceEntry>> {
    ensure!(
        bytes.len() as u64 <= MAX_BYTES,
        "the trace file exceeds the limit of {} MiB",
        MAX_BYTES >> 20
    );
    let text = str::from_utf8(bytes).context("the file is not UTF-8; save it as \"CSV UTF-8\"")?;
    let is_header = |line: &&str| line.to_lowercase().contains(COLUMNS[0]);
    let header = text.lines().find(is_header).unwrap_or_default();
    // Spreadsheets also export with semicolons or tabs; the header shows which is used.
    let delimiter = b";\t".iter().find(|byte| header.as_bytes().contains(byte));
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(*delimiter.unwrap_or(&b','))
        .trim(csv::Trim::All)
        .has_headers(false)
        .flexible(true)
        .from_reader(bytes);
    let mut rows = reader.records();
    // This consumes the header and any rows above it, such as a title.
    let (column_indexes, width) =
        rows.find_map(|row| parse_header(&row.ok()?))
            .with_context(|| {
                format!(
                    "no header row with the columns {} was found",
                    COLUMNS.join(", ")
                )
            })?;
    let mut entries = Vec::new();
    for row in rows {
        let row = row?;
        if row.iter().any(|cell| !cell.is_empty()) {
            let line = row.position().map_or(0, Position::line);
            entries.push(
                parse_entry(&row, column_indexes, width).with_context(|| format!("line {line}"))?,
            );
        }
    }
    entries.sort_by(|a, b| a.submit_minute.total_cmp(&b.submit_minute));
    let first = entries
        .first()
        .context("the trace contains no jobs")?
        .submit_minute;
    for entry in &mut entries {
        entry.submit_minute -= first;
        ensure!(
            entry.submit_minute <= MAX_MINUTES,
            "the jobs' submission times span more than {MAX_MINUTES} minutes; check that submit_minute is \
             in minutes, not seconds"
        );
    }
    Ok(entries)
}

/// If `row` is the header, returns the indexes of [`COLUMNS`] and the total column count.
fn parse_header(row: &StringRecord) -> Option<([usize; 3], usize)> {
    let [submit_minute, gpus, minutes] =
        COLUMNS.map(|name| row.iter().position(|cell| cell.eq_ignore_ascii_case(name)));
    Some(([submit_minute?, gpus?, minutes?], row.len()))
}

fn parse_entry(
    row: &StringRecord,
    column_indexes: [usize; 3],
    width: usize,
) -> anyhow::Result<TraceEntry> {
    let is_total =
        |cell: &str| TOTAL_LABELS.contains(&cell.trim_end_matches(':').to_lowercase().as_str());
    ensure!(
        !row.iter().any(is_total),
        "this row is a total, not a job; remove it"
    );
    ensure!(
        row.iter().skip(width).all(str::is_empty),
        "the row has {} cells, but the header has {width}: write numbers without commas",
        row.len()
    );
    let [submit_minute, gpus, minutes] = [0, 1, 2].map(|column| {
        let cell = row.get(column_indexes[column]).unwrap_or_default();
        let number = cell.parse::<f64>().ok().filter(|value| value.is_finite());
        number.with_context(|| {
            let (name, cell) = (COLUMNS[column], String::from_iter(cell.chars().take(40)));
            format!("{name} is {cell:?}: write a number such as 1234.5, without commas or a unit")
        })
    });
    let (submit_minute, gpus, minutes) = (submit_minute?, gpus?, minutes?);
    ensure!(
        gpus >= 1.0 && gpus.fract() == 0.0,
        "gpus is {gpus}, but must be a whole number of at least 1"
    );
    ensure!(
        minutes > 0.0 && minutes <= MAX_MINUTES,
        "minutes is {minutes}, but must be above 0 and at most {MAX_MINUTES}"
    );
    Ok(TraceEntry {
        submit_minute,
        gpus: gpus as u32,
        minutes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_from_a_spreadsheet_is_read_like_a_clean_one() {
        let clean = parse(b"submit_minute,gpus,minutes\n5,1,10\n7,8,2.5\n").unwrap();
        assert_eq!(clean[1].submit_minute, 2.0);
        let saved = "\u{feff}sep=;\r\nGPUs;submit_minute;minutes;user\r\n8.0; 7;2.5;a\r\n1;5;10;b\r\n;;;\r\n";
        assert_eq!(parse(saved.as_bytes()).unwrap(), clean);
    }

    #[test]
    fn invalid_row_is_rejected_with_its_line_and_cause() {
        for (row, cause) in [
            ("Total,1,2,3", "line 3: this row is a total"),
            ("b,1,2,1,500", "line 3: the row has 5 cells"),
            ("b,1,2,\"1,5\"", "line 3: minutes is \"1,5\""),
        ] {
            let text = format!("job,submit_minute,gpus,minutes\na,0,1,1\n{row}");
            let error = format!("{:#}", parse(text.as_bytes()).unwrap_err());
            assert!(error.starts_with(cause), "{error}");
        }
    }

    #[test]
    fn trace_that_cannot_be_replayed_is_rejected() {
        for rows in ["", "1,0,5", "1,1,NaN", "inf,1,5", "1,1", "0,1,5\n1e12,1,5"] {
            let text = format!("submit_minute,gpus,minutes\n{rows}");
            assert!(parse(text.as_bytes()).is_err(), "{rows}");
        }
    }
}
