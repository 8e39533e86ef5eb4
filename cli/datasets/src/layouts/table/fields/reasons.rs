//! Builds the messages that explain why no column of a table holds a *field* (an input or target of
//! the model), and that suggest other ways to read the columns.

use convoy_common::spec::LabelsSpec;
use convoy_common::task::Field;
use convoy_data::images::error::{format_names, quote_truncated};
use convoy_data::images::layouts::main_target;
use convoy_data::images::sheet::column_name;

use super::{is_one_hot, usual_names};
use crate::layouts::table::profile::TableProfile;
use crate::names::quote_path;
use crate::part::TaskFit;
use crate::survey::Survey;

pub(super) fn no_column_fit(
    survey: &Survey<'_>,
    table: &TableProfile,
    field: &Field,
    labels_spec: &LabelsSpec,
) -> TaskFit {
    if let Some(reason) = empty_column_reason(survey, table, field) {
        let hint = Some("fill in the labels, or name another column with --column".to_owned());
        return TaskFit::Unusable { reason, hint };
    }
    let is_missing = |chosen: &&String| {
        let mut columns = table.header.iter();
        !columns.any(|column| column_name(column) == column_name(chosen))
    };
    if let Some(missing) = survey.choices.columns.iter().find(is_missing) {
        let reason = format!(
            "{} has no column {}; its columns are {}",
            quote_path(&table.path),
            quote_truncated(missing),
            format_names(&table.header)
        );
        let hint = Some("pass one of these to --column".to_owned());
        return TaskFit::Unusable { reason, hint };
    }
    let reason = format!(
        "{} has no column for {:?}; its columns are {}",
        quote_path(&table.path),
        field.name,
        format_names(&table.header)
    );
    let hint = match multi_label_hint(survey, table, labels_spec) {
        Some(flag) => format!("choose one with --column, or add {flag}"),
        None => "choose one with --column".to_owned(),
    };
    TaskFit::Unusable {
        reason,
        hint: Some(hint),
    }
}

/// Returns a message if the field's column has no values. That column is the one that the user
/// chose, or else one that is named like the field.
pub(crate) fn empty_column_reason(
    survey: &Survey<'_>,
    table: &TableProfile,
    field: &Field,
) -> Option<String> {
    let is_main = main_target(survey.task).is_some_and(|main| main.name == field.name);
    let column = if is_main && !survey.choices.columns.is_empty() {
        table.find_empty(&survey.choices.columns)?
    } else {
        table.find_empty(&usual_names(survey, field, is_main))?
    };
    let mut reason = format!(
        "the column {} of {} is empty",
        quote_truncated(column),
        quote_path(&table.path)
    );
    if let Some(markers) = table.markers.get(&column_name(column)) {
        let markers = Vec::from_iter(markers.iter().cloned());
        reason += &format!(" apart from {}", format_names(&markers));
    }
    Some(reason)
}

/// If the task is a classifier but the table has several columns of 0/1 flags, returns a hint to
/// train on all of them with `--task multi_label`.
pub(crate) fn multi_label_hint(
    survey: &Survey<'_>,
    table: &TableProfile,
    labels_spec: &LabelsSpec,
) -> Option<String> {
    let reserved = labels_spec
        .image_column
        .iter()
        .chain(&labels_spec.split_column);
    let mut flags = table.free_columns(&Vec::from_iter(reserved.cloned()));
    flags.retain(|column| table.has_only_flags(column));
    if !survey.task.is_classifier || flags.len() < 2 || is_one_hot(table, &flags) {
        return None;
    }
    let names = format_names(&Vec::from_iter(flags.into_iter().cloned()));
    Some(format!(
        "--task multi_label to treat each of the columns {names} as a class"
    ))
}
