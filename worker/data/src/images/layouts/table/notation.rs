//! How the cells of a field are written.

use std::collections::BTreeSet;

use convoy_common::spec::{DecimalMark, LabelsSpec, RunOrder};
use convoy_common::task::{Field, FieldKind};
use serde_json::Value;

use super::profile::Profile;
use crate::images::decode;
use crate::images::recognition::{Part, Survey, spread};
use crate::images::samples::box_format::{self, IMAGES_MEASURED, WrittenBox};
use crate::images::samples::objects::Objects;
use crate::images::samples::values::{has_thousands, is_mark, items, number};
use crate::images::sheet::column_name;

/// Sets the keys that say how the cells of these columns are written.
pub(super) fn notation(
    table: &Profile,
    field: &Field,
    columns: &[String],
    survey: &Survey<'_>,
    keys: &mut LabelsSpec,
) {
    let Some(last) = columns.last() else {
        return;
    };
    match field.kind {
        FieldKind::Boxes { .. } => {
            let edges = &columns[usize::from(matches!(columns.len(), 2 | 5))..];
            if let Some(boxes) = table.boxes(edges).filter(|boxes| !boxes.is_empty()) {
                let named = table.box_columns().filter(|(own, _)| own == edges);
                keys.box_format = named.map(|(_, format)| format).or(table.box_format(edges));
                keys.normalized_boxes = boxes.as_flattened().iter().all(|value| *value < 1.1);
            }
        }
        FieldKind::Mask { .. } | FieldKind::Instances { .. }
            if table.runs_column() == Some(last) =>
        {
            keys.run_lengths = Some(RunOrder::Columns);
        }
        FieldKind::Classes if columns.len() == 1 => {
            class_lists(table, last, survey.task.classes, keys)
        }
        FieldKind::Classes => {
            let has = |mark| {
                columns
                    .iter()
                    .any(|one| table.cells(one).any(|cell| number(cell, None) == Ok(mark)))
            };
            keys.minus_one_is_absent = has(-1.0) && !has(0.0);
        }
        FieldKind::Numbers { length: 1 } => {
            let with_commas = table
                .cells(last)
                .filter_map(Value::as_str)
                .filter(|one| one.contains(','));
            let with_commas = Vec::from_iter(with_commas);
            let are_thousands =
                table.is_comma_separated && with_commas.iter().all(|one| has_thousands(one));
            let mark = if are_thousands {
                DecimalMark::Point
            } else {
                DecimalMark::Comma
            };
            keys.decimal_mark = (!with_commas.is_empty()).then_some(mark);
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

/// Sets the format of the boxes in a column of [`Objects`], by the sizes of their images.
pub(super) fn listed_boxes(survey: &Survey<'_>, rows: &[&Value], column: &str, part: &mut Part) {
    // With missing images, rows and examples don't line up.
    let pairs = rows
        .iter()
        .zip(&part.examples)
        .filter(|_| rows.len() == part.examples.len());
    let pairs = pairs.filter_map(|(row, image)| {
        Some((
            Objects::new(&row[column_name(column)], &Value::Null)?,
            image,
        ))
    });
    let pairs = Vec::from_iter(pairs.filter(|(own, _)| {
        own.boxes().is_some_and(|all| !all.is_empty()) && own.0["image_size"].is_null()
    }));
    let mut boxes = Vec::new();
    for (objects, image) in spread(&pairs, IMAGES_MEASURED) {
        let bytes = decode::read(&survey.root.join(image)).unwrap_or_default();
        let size = decode::decode(&bytes).ok().map(|image| image.dimensions());
        let areas = objects.list(&["area"]).unwrap_or_default();
        boxes.extend(
            objects
                .boxes()
                .into_iter()
                .flatten()
                .enumerate()
                .filter_map(|(index, numbers)| {
                    Some(WrittenBox {
                        numbers: serde_json::from_value(numbers.clone()).ok()?,
                        area: areas.get(index).and_then(|area| area.as_f64()),
                        image_size: size?,
                    })
                }),
        );
    }
    if !boxes.is_empty() {
        let guess = box_format::guess(&boxes);
        (part.keys.box_format, part.keys.normalized_boxes) = (Some(guess.format), guess.are_shares);
        for other in guess.alternatives {
            part.notes.push(format!("the boxes are ambiguous: they fit their images just as well with data.labels.box_format = {}", serde_json::json!(other)));
        }
    }
}

fn class_lists(table: &Profile, column: &str, classes: u32, keys: &mut LabelsSpec) {
    let lists = table
        .cells(column)
        .map(|cell| items(cell, &['|', ';', ',', ' ']).unwrap_or_default());
    let lists = Vec::from_iter(lists);
    // Where no network says how many classes there are, the first row does.
    let length = match classes {
        0 => lists.first().map_or(0, Vec::len).max(2),
        known => known as usize,
    };
    let is_marks = |list: &Vec<Value>| list.len() == length && list.iter().all(is_mark);
    keys.multi_hot = !lists.is_empty() && lists.iter().all(is_marks);
    let cells = table.distinct(column);
    let words: BTreeSet<&str> = cells.iter().flat_map(|cell| cell.split(' ')).collect();
    let has_separators = cells.iter().any(|cell| cell.contains(['|', ';', ',', '[']));
    let has_spaces = cells.iter().any(|cell| cell.contains(' '));
    // With one row for each image, only spaces can part its classes. Else they may be within names,
    // which then have more words than there are names.
    let images = keys
        .image_column
        .as_ref()
        .map(|own| table.distinct(own).len());
    let repeats = images.is_some_and(|images| images < table.rows.len());
    let are_words = !repeats || words.len() < cells.len();
    let presence = table
        .find(&["confidence", "present"])
        .filter(|own| repeats && table.all(own, is_mark));
    keys.presence_column = presence.cloned();
    if has_spaces && !has_separators && are_words && !keys.multi_hot {
        keys.separator = Some(' ');
    }
}

/// A sentence for each of these keys that the header does not bear out.
pub(super) fn notes(keys: &LabelsSpec) -> Vec<String> {
    let is_unnamed = keys.no_header || keys.columns.values().any(|columns| columns.len() <= 2);
    let boxes = keys.box_format.filter(|_| is_unnamed).map(|format| {
        format!(
            "boxes are taken as {} (data.labels.box_format)",
            serde_json::to_value(format).unwrap_or_default()
        )
    });
    let runs = keys
        .run_lengths
        .map(|_| "run lengths are taken to count column by column".to_owned());
    let check = |guess| format!("{guess}; check that with `convoy data show`");
    boxes.into_iter().chain(runs).map(check).collect()
}
