//! Parses the boxes and run lengths in the cells of a table.

use convoy_common::spec::{BoxFormat, LabelsSpec, RunOrder};
use serde_json::Value;

use crate::images::error::quote_truncated;
use crate::images::samples::missing::is_standard_marker;
use crate::images::samples::numeric::as_integer;
use crate::images::samples::regions::{Runs, Shape};
use crate::images::samples::values::{cell_text, parse_number, split_items};

/// Parses a box's coordinates from one or four columns. Returns `None` if all are missing.
pub fn box_numbers(row: &Value, columns: &[String]) -> Result<Option<[f64; 4]>, String> {
    let cells = match columns {
        [column] if row[column].is_null() => Vec::new(),
        [column] => split_items(&row[column], &['|', ';', ',', ' '])?,
        names => names.iter().map(|name| row[name].clone()).collect(),
    };
    let numbers = cells.iter().map(parse_number);
    let numbers: Vec<f64> = numbers.collect::<Result<_, _>>()?;
    if numbers.iter().all(|number| number.is_nan()) {
        return Ok(None);
    }
    let present = numbers.iter().filter(|number| !number.is_nan()).count();
    match <[f64; 4]>::try_from(numbers) {
        Ok(numbers) if present == 4 => Ok(Some(numbers)),
        Ok(_) | Err(_) => Err(format!("a box needs 4 numbers, but this one has {present}")),
    }
}

pub(super) fn box_edges(
    row: &Value,
    columns: &[String],
    labels_spec: &LabelsSpec,
) -> Result<Option<[f64; 4]>, String> {
    let format: BoxFormat = labels_spec.box_format.unwrap_or_default();
    Ok(box_numbers(row, columns)?.map(|numbers| format.edges(numbers)))
}

/// Parses pairs of a 1-based start and a length. Returns `None` if the cell has no region.
pub fn parse_run_lengths(value: &Value, order: RunOrder) -> Result<Option<Shape>, String> {
    let text = if value.is_null() {
        String::new()
    } else {
        cell_text(value)?
    };
    let text = text.trim_matches(['[', ']', ' ']);
    if ["", "-1", "nan"].contains(&&*text.to_lowercase()) || is_standard_marker(text) {
        return Ok(None);
    }
    let words = text.split([' ', ',']).filter(|word| !word.is_empty());
    let integer = |word: &str| word.parse().ok().or_else(|| as_integer(word)?.parse().ok());
    let numbers: Option<Vec<u32>> = words.map(integer).collect();
    let run = |[start, length]: &[u32; 2]| Some([start.checked_sub(1)?, *length]);
    let runs = numbers.and_then(|numbers| match numbers.as_chunks() {
        (pairs, []) => pairs.iter().map(run).collect(),
        _ => None,
    });
    let reason = || {
        let hint =
            "expected run-length encoding: pairs of a start pixel (counted from 1) and a length";
        format!("{} is not a valid mask; {hint}", quote_truncated(text))
    };
    Ok(Some(Shape::Runs(Box::new(Runs {
        runs: runs.ok_or_else(reason)?,
        window: None,
        is_row_major: order == RunOrder::Rows,
    }))))
}
