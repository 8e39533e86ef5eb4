//! Guesses how a table's cells are formatted (box format, list separator, decimal mark) and records
//! that in `[data.labels]`.

use std::collections::BTreeSet;

use convoy_common::spec::{BoxFormat, DecimalMark, LabelsSpec, RunOrder};
use convoy_common::task::{Field, FieldKind};
use convoy_data::images::decode;
use convoy_data::images::samples::cells::strip_zero_fraction;
use convoy_data::images::samples::numeric::find_float;
use convoy_data::images::samples::objects::ObjectList;
use convoy_data::images::samples::values::{
    has_thousands_separators, is_binary_flag, parse_number, split_items,
};
use convoy_data::images::sheet::column_name;
use serde_json::Value;

use super::profile::TableProfile;
use crate::box_format::{self, MAX_IMAGES_MEASURED, NORMALIZED_LIMIT, RawBox};
use crate::part::DatasetPart;
use crate::sampling::sample_evenly;
use crate::survey::Survey;

/// Sets the options in `labels_spec` that describe the cell format of `columns`.
pub(super) fn guess_notation(
    table: &TableProfile,
    field: &Field,
    columns: &[String],
    survey: &Survey<'_>,
    labels_spec: &mut LabelsSpec,
) {
    let Some(last) = columns.last() else {
        return;
    };
    guess_markers(table, field, columns, labels_spec);
    match field.kind {
        FieldKind::Boxes { .. } => {
            // A box takes one column or four. An extra first column holds the class.
            let has_class_column = matches!(columns.len(), 2 | 5);
            let edges = &columns[usize::from(has_class_column)..];
            if let Some(boxes) = table.boxes(edges).filter(|boxes| !boxes.is_empty()) {
                // Prefer the format that `box_columns` found for these columns, and else guess from
                // the values.
                let named = table
                    .box_columns()
                    .filter(|(box_columns, _)| box_columns == edges);
                labels_spec.box_format =
                    named.map(|(_, format)| format).or(table.box_format(edges));
                labels_spec.normalized_boxes = boxes
                    .as_flattened()
                    .iter()
                    .all(|value| *value < NORMALIZED_LIMIT);
            }
        }
        FieldKind::Mask { .. } | FieldKind::Instances { .. }
            if table.runs_column() == Some(last) =>
        {
            labels_spec.run_lengths = Some(RunOrder::Columns);
        }
        FieldKind::Classes if columns.len() == 1 => {
            guess_class_list_format(table, last, survey.task.classes, labels_spec)
        }
        FieldKind::Classes => guess_absence(table, columns, labels_spec),
        FieldKind::Numbers { length: 1 } => {
            let with_commas = table
                .cells(last)
                .filter_map(Value::as_str)
                .filter(|text| text.contains(','));
            let with_commas = Vec::from_iter(with_commas);
            // Commas separate thousands only in a comma-separated file where all look like `1,234`.
            // Otherwise they are decimal marks.
            let are_thousands = table.is_comma_separated
                && with_commas
                    .iter()
                    .all(|text| has_thousands_separators(text));
            let mark = if are_thousands {
                DecimalMark::Point
            } else {
                DecimalMark::Comma
            };
            labels_spec.decimal_mark = (!with_commas.is_empty()).then_some(mark);
        }
        FieldKind::Class
        | FieldKind::Mask { .. }
        | FieldKind::Instances { .. }
        | FieldKind::Text { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image
        | FieldKind::View => {}
    }
}

/// For a table with one column per class, guesses which cell values mean that the class is absent.
fn guess_absence(table: &TableProfile, columns: &[String], labels_spec: &mut LabelsSpec) {
    let cells = || columns.iter().flat_map(|column| table.cells(column));
    let has_value = |flag| cells().any(|cell| parse_number(cell) == Ok(flag));
    // With flags of -1 and 1, -1 means absent. If 0 occurs too, -1 means unknown.
    labels_spec.minus_one_is_absent = has_value(-1.0) && !has_value(0.0);
    // If there is nothing but 1, only the empty cells can say that a class is absent.
    labels_spec.blank_is_absent =
        has_value(1.0) && cells().all(|cell| parse_number(cell) == Ok(1.0));
}

/// Guesses which texts mark missing values in a column of classes or file names, and whether class
/// indexes are written as floats. Columns of numbers or flags need neither setting.
fn guess_markers(
    table: &TableProfile,
    field: &Field,
    columns: &[String],
    labels_spec: &mut LabelsSpec,
) {
    let is_applicable = match field.kind {
        FieldKind::Class | FieldKind::Classes | FieldKind::Image => columns.len() == 1,
        // The first column may hold classes or file names, unless there are just the four
        // coordinates of a box.
        FieldKind::Boxes { .. } | FieldKind::Mask { .. } | FieldKind::Instances { .. } => {
            columns.len() != 4
        }
        FieldKind::Text { .. } | FieldKind::Numbers { .. } | FieldKind::View => false,
    };
    let Some(column) = columns.first().filter(|_| is_applicable) else {
        return;
    };
    for marker in table
        .markers
        .get(&column_name(column))
        .into_iter()
        .flatten()
    {
        let markers = labels_spec.missing_values.get_or_insert_default();
        markers.push(marker.clone());
    }
    let labels = table.distinct(column);
    let labels = labels.iter().map(|label| strip_zero_fraction(label));
    labels_spec.numeric_labels |= find_float(labels).is_some();
}

/// Guesses the box format of an [`ObjectList`] column by comparing the boxes with their image
/// sizes.
pub(super) fn guess_object_list_format(
    survey: &Survey<'_>,
    rows: &[&Value],
    column: &str,
    part: &mut DatasetPart,
) {
    // With missing images, rows and examples don't line up.
    let pairs = rows
        .iter()
        .zip(&part.examples)
        .filter(|_| rows.len() == part.examples.len());
    let pairs = pairs.filter_map(|(row, image)| {
        Some((
            ObjectList::new(&row[column_name(column)], &Value::Null)?,
            image,
        ))
    });
    // Use only the rows that have boxes and don't state their image size.
    let pairs = Vec::from_iter(pairs.filter(|(list, _)| {
        list.boxes().is_some_and(|items| !items.is_empty()) && list.0["image_size"].is_null()
    }));
    let mut boxes = Vec::new();
    let pairs = &pairs[..survey.files.example_span(pairs.len())];
    for (object_list, image) in sample_evenly(pairs, MAX_IMAGES_MEASURED) {
        let bytes = decode::read(survey.files, &survey.root.join(image)).unwrap_or_default();
        let size = decode::decode(&bytes).ok().map(|image| image.dimensions());
        let areas = object_list.list(&["area"]).unwrap_or_default();
        boxes.extend(
            object_list
                .boxes()
                .into_iter()
                .flatten()
                .enumerate()
                .filter_map(|(index, numbers)| {
                    Some(RawBox {
                        numbers: serde_json::from_value(numbers.clone()).ok()?,
                        area: areas.get(index).and_then(|area| area.as_f64()),
                        image_size: size?,
                    })
                }),
        );
    }
    if !boxes.is_empty() {
        let guess = box_format::guess(&boxes);
        (
            part.labels_spec.box_format,
            part.labels_spec.normalized_boxes,
        ) = (Some(guess.format), guess.is_normalized);
        part.other_box_formats = guess.alternatives;
    }
}

/// The formats besides the guessed one that the boxes in `columns` may have. Only the names of four
/// separate columns, such as `xmin`, settle the format.
pub(super) fn other_box_formats(
    table: &TableProfile,
    columns: &[String],
    labels_spec: &LabelsSpec,
) -> Vec<BoxFormat> {
    let Some(guessed) = labels_spec.box_format else {
        return Vec::new();
    };
    let has_class_column = matches!(columns.len(), 2 | 5);
    let edges = &columns[usize::from(has_class_column)..];
    let are_usual_columns = table.box_columns().is_some_and(|(usual, _)| usual == edges);
    let is_named = table.has_header && edges.len() == 4 && are_usual_columns;
    let boxes = table.boxes(edges).unwrap_or_default();
    if is_named || boxes.is_empty() {
        return Vec::new();
    }
    let mut formats = box_format::possible_formats(&boxes);
    formats.retain(|format| *format != guessed);
    formats
}

/// Guesses how one column lists an image's classes: as flags (`0 1 1`), as words (`cat dog`), or
/// with one row per class and a column that says whether it is present.
fn guess_class_list_format(
    table: &TableProfile,
    column: &str,
    classes: u32,
    labels_spec: &mut LabelsSpec,
) {
    let lists = table
        .cells(column)
        .map(|cell| split_items(cell, &['|', ';', ',', ' ']).unwrap_or_default());
    let lists = Vec::from_iter(lists);
    // If the number of classes is not known yet, take it from the first row.
    let length = match classes {
        0 => lists.first().map_or(0, Vec::len).max(2),
        count => count as usize,
    };
    let is_multi_hot = |list: &Vec<Value>| list.len() == length && list.iter().all(is_binary_flag);
    labels_spec.multi_hot = !lists.is_empty() && lists.iter().all(is_multi_hot);
    let cells = table.distinct(column);
    let words: BTreeSet<&str> = cells.iter().flat_map(|cell| cell.split(' ')).collect();
    let has_separators = cells.iter().any(|cell| cell.contains(['|', ';', ',', '[']));
    let has_spaces = cells.iter().any(|cell| cell.contains(' '));
    // With one row per image, spaces must be what separates the classes. Otherwise they may be part
    // of class names, in which case there are more distinct words than distinct cells.
    let image_count = labels_spec
        .image_column
        .as_ref()
        .map(|name| table.distinct(name).len());
    let has_repeated_images = image_count.is_some_and(|image_count| image_count < table.rows.len());
    let are_words = !has_repeated_images || words.len() < cells.len();
    let presence = table
        .find(&["confidence", "present"])
        .filter(|name| has_repeated_images && table.all_cells(name, is_binary_flag));
    labels_spec.presence_column = presence.cloned();
    if has_spaces && !has_separators && are_words && !labels_spec.multi_hot {
        labels_spec.separator = Some(' ');
    }
}

/// Returns a note for the user about each guessed option that the header does not confirm.
pub(super) fn guess_notes(labels_spec: &LabelsSpec) -> Vec<String> {
    let runs = labels_spec
        .run_lengths
        .map(|_| "run-length masks are assumed to be in column-major order".to_owned());
    let add_hint = |guess| format!("{guess}; check that with `convoy data show`");
    let mut notes = Vec::from_iter(runs.map(add_hint));
    if labels_spec.blank_is_absent {
        let note = "an empty cell in a class's column is assumed to mean that the image does not have that class (data.labels.blank_is_absent)";
        notes.push(note.to_owned());
    }
    notes
}
