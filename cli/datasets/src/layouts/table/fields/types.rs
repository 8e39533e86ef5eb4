//! Guesses a table's label columns from their types (class, list, objects or image), as part of
//! layout recognition.

use convoy_common::spec::LabelsSpec;
use convoy_common::task::{Field, FieldKind};
use convoy_data::images::names::has_label_word;
use convoy_data::images::samples::objects::CLASS_KEYS;
use convoy_data::images::sheet::{LABEL_COLUMNS, column_name};
use serde_json::Value;

use super::{ColumnGuess, class_target, find_by_name, may_hold, used_columns};
use crate::layouts::table::profile::TableProfile;
use crate::part::LabelKind;
use crate::survey::Survey;

/// The columns that have a label type, excluding the image and split columns.
fn typed_label_columns<'t>(
    table: &'t TableProfile,
    labels_spec: &LabelsSpec,
) -> Vec<(&'t String, LabelKind)> {
    let reserved = [
        labels_spec.image_column.as_ref(),
        labels_spec.split_column.as_ref(),
    ];
    let free = table
        .leading_columns()
        .filter(|column| !reserved.contains(&Some(column)));
    free.filter_map(|column| Some((column, table.label_kind(column)?)))
        .collect()
}

/// For a task with one class per image, checks whether the column types show that the table has
/// another kind of label, and returns that kind. The first rule that applies decides:
/// 1. If the user chose a column with `--column`, only that column counts.
/// 2. If a column has a name such as `label` and no type of another kind, the result is `None`.
/// 3. Otherwise any column may show another kind, such as `objects` with a list of boxes.
pub(super) fn other_task_by_type(
    survey: &Survey<'_>,
    table: &TableProfile,
    labels_spec: &LabelsSpec,
) -> Option<LabelKind> {
    let class_column = find_by_name(survey, table, class_target(survey)?, true);
    let is_other_kind = |kind: &LabelKind| *kind != LabelKind::Class;
    if let Some(chosen) = survey.choices.columns.last() {
        let is_box_coordinate = table
            .box_columns()
            .is_some_and(|(box_columns, _)| box_columns.contains(chosen));
        return table
            .label_kind(chosen)
            .filter(is_other_kind)
            .or(is_box_coordinate.then_some(LabelKind::Boxes));
    }
    if let Some(label) = class_column
        && matches!(table.label_kind(label), None | Some(LabelKind::Class))
    {
        return None;
    }
    let shows_other_task = |(column, kind): &(&String, LabelKind)| match kind {
        // A second image column counts as masks only if its name suggests labels, such as `mask`.
        LabelKind::Masks => has_label_word(column),
        // Lists count only in Parquet files with embedded images.
        LabelKind::SeveralClasses => table.types.has_images(),
        LabelKind::Boxes | LabelKind::BoxesAndMasks | LabelKind::Class => is_other_kind(kind),
    };
    // The first in `LabelKind`'s order wins: boxes, then masks, then several classes.
    typed_label_columns(table, labels_spec)
        .into_iter()
        .filter(shows_other_task)
        .map(|(_, kind)| kind)
        .min()
}

/// Returns a guess for each column whose type matches the field. `name_match` is the column that is
/// named like the field, and is preferred if it is among them. An empty result leaves the choice to
/// the caller's other rules.
pub(super) fn guess_by_type(
    survey: &Survey<'_>,
    table: &TableProfile,
    field: &Field,
    labels_spec: &LabelsSpec,
    name_match: Option<&String>,
) -> Vec<ColumnGuess> {
    // A plain `label` column beats a typed class column with another name.
    let has_untyped_match =
        name_match.is_some_and(|candidate| table.label_kind(candidate).is_none());
    let expected_kind = match field.kind {
        FieldKind::Class if !has_untyped_match => LabelKind::Class,
        FieldKind::Classes if !has_untyped_match && table.types.has_images() => {
            LabelKind::SeveralClasses
        }
        FieldKind::Boxes { .. } => LabelKind::Boxes,
        FieldKind::Mask { .. } | FieldKind::Instances { .. } => LabelKind::Masks,
        FieldKind::Class
        | FieldKind::Classes
        | FieldKind::Text { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image
        | FieldKind::View => return Vec::new(),
    };
    let mut columns = typed_label_columns(table, labels_spec);
    columns.retain(|(_, kind)| *kind == expected_kind);
    // Narrows `columns`, unless none would remain. Earlier preferences take precedence.
    let mut prefer = |is_better: &dyn Fn(&String) -> bool| {
        if columns.iter().any(|(column, _)| is_better(column)) {
            columns.retain(|(column, _)| is_better(column));
        }
    };
    // For a trained model, prefer the column with the model's number of classes.
    let class_count = |column: &str| {
        table
            .types
            .class_names
            .get(&column_name(column))
            .map(Vec::len)
    };
    prefer(&|column| {
        survey.choices.is_exact && class_count(column) == Some(survey.task.classes as usize)
    });
    prefer(&|column| Some(column) == name_match);
    let guess = |(column, _): (&String, _)| {
        // A cell such as `[[0, 0, 8, 8]]` has no classes, so they come from a second column.
        let is_bare_box_list = table.cells(column).any(|cell| {
            cell[0].is_array() || cell.as_str().is_some_and(|text| text.starts_with("[["))
        });
        let class = table.find(&CLASS_KEYS).filter(|_| is_bare_box_list);
        ColumnGuess {
            columns: class.into_iter().chain([column]).cloned().collect(),
            is_confident: expected_kind != LabelKind::Masks || has_label_word(column),
        }
    };
    columns.into_iter().map(guess).collect()
}

/// Columns that `labels_spec` does not use, although their type, name or values suggest labels.
pub(crate) fn unused_label_columns(table: &TableProfile, labels_spec: &LabelsSpec) -> Vec<String> {
    let used = used_columns(labels_spec);
    let free = table.free_columns(&[]);
    let has_class_names = |column: &String| {
        free.contains(&column)
            && table.all_cells(column, Value::is_string)
            && may_hold(table, column, &FieldKind::Class)
    };
    let is_unused_label = |column: &&String| {
        let name = column_name(column);
        let has_label_name =
            has_label_word(column) || LABEL_COLUMNS.contains(&&*name) || name == "bbox";
        // Names and values count only in Parquet files with embedded images.
        let is_label = table.label_kind(column).is_some()
            || (table.types.has_images() && (has_label_name || has_class_names(column)));
        is_label && !used.contains(column)
    };
    table
        .leading_columns()
        .filter(is_unused_label)
        .cloned()
        .collect()
}
