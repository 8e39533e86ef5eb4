//! Recognises the table layout: finds the tables that label a dataset's images, and returns a
//! candidate [`DatasetPart`] for each of their splits.

mod fields;
mod notation;
mod profile;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, LabelsSpec};
use convoy_common::task::FieldKind;
use convoy_data::Files;
use convoy_data::images::error::{format_names, quote_truncated};
use convoy_data::images::folders::{has_extension, is_image};
use convoy_data::images::layouts::parquet::{self, is_manifest};
use convoy_data::images::layouts::table::splits::subset_matches;
use convoy_data::images::layouts::{main_target, takes_only_classes};
use convoy_data::images::lookup::{file_name, parent, to_nfc};
use convoy_data::images::names::SplitRole;
use convoy_data::images::samples::cells::strip_zero_fraction;
use convoy_data::images::samples::numeric::as_integer;
use convoy_data::images::samples::values::cell_text;
use convoy_data::images::sheet::{column_name, scalar};
use serde_json::Value;

use self::fields::candidate_specs;
use self::fields::reasons::{empty_column_reason, multi_label_hint};
use self::fields::types::unused_label_columns;
use self::notation::{guess_notes, guess_object_list_format, other_box_formats};
use self::profile::TableProfile;
use super::{label_studio, read_head};
use crate::names::quote_path;
use crate::part::{DatasetPart, LabelKind, TaskFit};
use crate::survey::Survey;

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<DatasetPart> {
    let extensions = ["csv", "tsv", "jsonl", "ndjson", "txt", "json", "parquet"];
    let is_table = |path: &&Path| {
        let file = survey.root.join(path);
        if has_extension(path, &["json"]) {
            return is_list_of_objects(&read_head(survey.files, &file))
                && !label_studio::is_export(survey.files, &file);
        }
        // Parquet files that are partitioned or embed their images are recognised in `packed`.
        let is_packed =
            || survey.partition_root(path).is_some() || have_embedded_images(survey.files, &[file]);
        !has_extension(path, &["parquet"]) || !is_packed()
    };
    let tables = survey.documents(&extensions).into_iter().filter(is_table);
    let profiles =
        tables.filter_map(|path| survey.ok_or_record(path, TableProfile::read(survey, path)));
    let template =
        |table: &TableProfile| DatasetPart::new(DataLayout::Table, &table.path, TaskFit::Guessed);
    profiles
        .flat_map(|table| parts(survey, &table, &template(&table)))
        .collect()
}

/// Whether the text starts like `[{`.
fn is_list_of_objects(json: &str) -> bool {
    let items = json.strip_prefix('[');
    items.is_some_and(|items| items.trim_start().starts_with('{'))
}

/// Returns one part for each combination of a split and a way to assign the columns to the task's
/// fields. `template` provides the layout and split role.
fn parts(survey: &Survey<'_>, table: &TableProfile, template: &DatasetPart) -> Vec<DatasetPart> {
    let image_column = table.image_column(survey);
    if table.rows.is_empty() || (image_column.is_none() && !survey.task.without_image) {
        return Vec::new();
    }
    let split = table.split_column();
    let labels_spec = LabelsSpec {
        no_header: !table.has_header,
        image_column: image_column.filter(|_| !survey.task.without_image).cloned(),
        split_column: split.as_ref().map(|(column, _)| (*column).clone()),
        ..LabelsSpec::default()
    };
    // The splits, each with the value of the split column that selects it. Without such a column,
    // the whole table is one split.
    let subsets = match split {
        Some((_, values)) => values
            .into_iter()
            .map(|(value, role)| (Some(value), Some(role)))
            .collect(),
        None => vec![(None, template.role)],
    };
    let candidates = candidate_specs(survey, table, &labels_spec);
    let parts_for_subset = |(subset, role): (Option<String>, Option<SplitRole>)| {
        let parts = candidates.iter().map(|(labels_spec, fit)| DatasetPart {
            subset: subset.clone(),
            role,
            labels_spec: labels_spec.clone(),
            fit: fit.clone(),
            ..template.clone()
        });
        Vec::from_iter(parts.filter_map(|part| complete_part(survey, table, part)))
    };
    subsets.into_iter().flat_map(parts_for_subset).collect()
}

/// Fills in the image locations and classes from the part's rows. Returns `None` if the rows have
/// no useful labels.
fn complete_part(
    survey: &Survey<'_>,
    table: &TableProfile,
    mut part: DatasetPart,
) -> Option<DatasetPart> {
    let cell = |row: &Value, column: &String| cell_text(&row[column_name(column)]).ok();
    let is_selected = |row: &&Value| match part
        .labels_spec
        .split_column
        .as_ref()
        .zip(part.subset.as_ref())
    {
        Some((column, subset)) => subset_matches(subset, &cell(row, column).unwrap_or_default()),
        None => true,
    };
    let rows = Vec::from_iter(table.rows.iter().filter(is_selected));
    let values = |column| rows.iter().filter_map(move |row| cell(row, column));
    // Extrapolate from the sampled rows to the whole table.
    part.samples = table.total_rows.max(part.samples) * rows.len() / table.rows.len();
    let target = main_target(survey.task);
    let columns = target
        .and_then(|target| part.labels_spec.columns.get(&target.name))
        .cloned();
    let columns = columns.unwrap_or_default();
    let is_class = target.is_some_and(|target| target.kind == FieldKind::Class);
    // With one label column, collect its classes. `1.0` and `1` are the same class.
    if let [column] = &columns[..] {
        let is_numeric = part.labels_spec.numeric_labels;
        part.classes = values(column)
            .map(|label| as_integer(&label).filter(|_| is_numeric).unwrap_or(label))
            .map(|label| to_nfc(strip_zero_fraction(&label)).into())
            .collect();
    }
    // In competition datasets, the test rows have no labels, or all have the same placeholder.
    let is_blank = |row: &&Value| columns.iter().all(|name| is_empty(&row[column_name(name)]));
    let is_held_out = part.role.is_some_and(|role| !role.is_training());
    let is_constant = is_class && columns.len() == 1 && part.classes.len() < 2 && rows.len() > 5;
    // If each class folder has its own table, each table has only one class.
    let is_per_class_table = is_constant
        && parent(&table.path) != Path::new("")
        && survey.named_path.is_none()
        && table.shards.is_empty();
    let is_unlabelled_test = is_held_out && (is_constant || rows.iter().all(is_blank));
    if !columns.is_empty() && (is_per_class_table || is_unlabelled_test) {
        return None;
    }
    part = locate_files(survey, table, part, &rows, &columns)?;
    part.other_box_formats = other_box_formats(table, &columns, &part.labels_spec);
    if let Some(column) = columns
        .last()
        .filter(|candidate| table.label_kind(candidate) == Some(LabelKind::Boxes))
    {
        guess_object_list_format(survey, &rows, column, &mut part);
    }
    // A guessed class column is confirmed if it agrees with the images' folders.
    let is_confirmed = part.fit == TaskFit::Guessed && agrees_with_folders(&part, &rows, &columns);
    if is_confirmed && is_class {
        part.fit = TaskFit::Named;
    }
    part.evidence = describe_evidence(&part);
    part.notes.splice(..0, guess_notes(&part.labels_spec));
    note_unused_labels(table, is_class, &mut part);
    note_guessed_columns(survey, table, &mut part);
    Some(part)
}

fn note_guessed_columns(survey: &Survey<'_>, table: &TableProfile, part: &mut DatasetPart) {
    let takes_blank_rows = part
        .subset
        .as_ref()
        .is_some_and(|subset| subset_matches(subset, ""));
    if let Some(column) = part
        .labels_spec
        .split_column
        .as_ref()
        .filter(|_| takes_blank_rows)
    {
        part.notes.push(format!(
            "rows with no value in the column {} are used as the training split",
            quote_truncated(column)
        ));
    }
    if part.fit == TaskFit::Guessed {
        let target = main_target(survey.task);
        part.notes
            .extend(target.and_then(|target| empty_column_reason(survey, table, target)));
        part.other_task_hint = multi_label_hint(survey, table, &part.labels_spec);
    }
}

fn note_unused_labels(table: &TableProfile, is_class: bool, part: &mut DatasetPart) {
    if let Some((edges, _)) = table.box_columns().filter(|_| is_class) {
        part.notes.push(format!(
            "the boxes in {} are not used; to train on them, use `convoy new --task detection`",
            format_names(&edges)
        ));
    }
    let other_columns = unused_label_columns(table, &part.labels_spec);
    if !other_columns.is_empty() {
        part.notes.push(format!(
            "unused columns that may contain labels: {}; select them with --column",
            format_names(&other_columns)
        ));
    }
}

/// Whether the cell is null or lists no class or object.
fn is_empty(cell: &Value) -> bool {
    cell.is_null()
        || cell.as_array().is_some_and(Vec::is_empty)
        || cell
            .as_object()
            .is_some_and(|lists| lists.values().all(is_empty))
}

/// Finds the images and masks that the rows name.
fn locate_files(
    survey: &Survey<'_>,
    table: &TableProfile,
    mut part: DatasetPart,
    rows: &[&Value],
    columns: &[String],
) -> Option<DatasetPart> {
    let values = |column: &String| {
        Vec::from_iter(
            rows.iter()
                .filter_map(|row| cell_text(&row[column_name(column)]).ok()),
        )
    };
    // A single label column may name mask files.
    let mut masks = match columns {
        [column] => values(column),
        _ => Vec::new(),
    };
    masks.retain(|name| is_image(Path::new(name)));
    let (images, folder) = (
        part.labels_spec.image_column.as_ref().map(values),
        parent(&table.path),
    );
    if !table.types.has_images() {
        if let Some(location) = survey.locate_labels(&masks, folder) {
            (part.labels, part.masks) = (Some(location.folder), location.files);
        }
        return match images {
            Some(names) => survey.locate_images(part, &names),
            None => Some(part),
        };
    }
    // The images are embedded. Unpack them only if the part is a likely candidate and the task has
    // more than classes, since masks and boxes are checked against them.
    if part.fit < TaskFit::LastResort && !takes_only_classes(survey.task) {
        let unpack = |shard| {
            parquet::unpack(
                survey.files,
                &survey.root.join(shard),
                table.types.images.len(),
            )
        };
        survey.ok_or_record(&table.path, table.shards.iter().try_for_each(unpack))?;
        [part.examples, part.masks] = [images.unwrap_or_default(), masks]
            .map(|names| names.iter().map(|name| table.base.join(name)).collect());
    }
    Some(part)
}

fn describe_evidence(part: &DatasetPart) -> String {
    let mut evidence = quote_path(&part.path);
    if let Some((column, folder)) = part
        .labels_spec
        .image_column
        .as_ref()
        .zip(part.images.as_ref())
    {
        evidence += &format!(
            " lists the images in {}; image column: {}",
            quote_path(folder),
            quote_truncated(column)
        );
    }
    if let Some(column) = part
        .labels_spec
        .image_column
        .as_ref()
        .filter(|_| part.layout == DataLayout::Parquet && part.images.is_none())
    {
        evidence += &format!(
            " contains the images; image column: {}",
            quote_truncated(column)
        );
    }
    for (field, columns) in &part.labels_spec.columns {
        let plural = if columns.len() == 1 { "" } else { "s" };
        evidence += &format!("; {field} column{plural}: {}", format_names(columns));
    }
    evidence
}

/// Whether the labels group the images exactly as their folders do.
fn agrees_with_folders(part: &DatasetPart, rows: &[&Value], columns: &[String]) -> bool {
    let [column] = columns else {
        return false;
    };
    // `pairs` has the distinct (label, folder) combinations. Labels and folders correspond one to
    // one if there are as many of each as there are pairs. Rows and examples line up only if every
    // image was found.
    let labels = rows.iter().map(|row| scalar(&row[column_name(column)]));
    let pairs =
        BTreeSet::from_iter(labels.zip(part.examples.iter().map(|file| file_name(parent(file)))));
    let folders = BTreeSet::from_iter(pairs.iter().map(|(_, folder)| folder));
    rows.len() == part.examples.len()
        && pairs.len() == part.classes.len()
        && pairs.len() == folders.len()
}

/// Returns the candidate parts for the series of shards at `template.path`. Paths are relative to
/// the survey's root.
pub(crate) fn embedded_parts(
    survey: &Survey<'_>,
    template: &DatasetPart,
    shards: &[PathBuf],
) -> Vec<DatasetPart> {
    let table = TableProfile::read_shards(survey, &template.path, shards);
    let Some(table) = survey.ok_or_record(&template.path, table) else {
        return Vec::new();
    };
    let parts = parts(survey, &table, template);
    // `TaskFit` is ordered best first, so a fit above `LastResort` means that the part is unusable.
    if table.types.has_images() && parts.iter().all(|part| part.fit > TaskFit::LastResort) {
        survey.notes.borrow_mut().push(format!(
            "the split {} is skipped, because it has no labels or the same label in every row. \
             If every image really has that label, pass the split to `convoy evaluate --data`, \
             or replace data.test_share with a data.test that points to it",
            quote_path(&template.path)
        ));
    }
    parts
}

pub(crate) fn have_embedded_images(files: &Files, tables: &[PathBuf]) -> bool {
    let first = tables.first();
    first.is_some_and(|first| is_manifest(files, first).is_ok_and(|lists_images| !lists_images))
}
