//! Which tables of a survey label its images, and which splits they have.

use std::collections::BTreeSet;
use std::path::Path;

use convoy_common::spec::{DataLayout, LabelsSpec};
use convoy_common::task::FieldKind;
use serde_json::Value;

use super::fields::readings;
use super::notation::{listed_boxes, notes};
use super::profile::Profile;
use super::splits::selects;
use super::types::other_labels;
use crate::images::error::{cut, listed};
use crate::images::folders::{has_extension, is_image};
use crate::images::layouts::{coco, label_studio, main_target, parquet, takes_only_classes};
use crate::images::lookup::{composed, file_name, parent};
use crate::images::recognition::names::{Role, shown};
use crate::images::recognition::{Fit, LabelKind, Part, Survey};
use crate::images::samples::cells::whole;
use crate::images::samples::values::text;
use crate::images::sheet::{column_name, scalar};

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    let extensions = ["csv", "tsv", "jsonl", "ndjson", "txt", "json", "parquet"];
    let is_table = |path: &&Path| {
        let file = survey.root.join(path);
        match has_extension(path, &["json"]) {
            true => is_list_of_objects(&coco::head(&file)) && !label_studio::is_export(&file),
            false => !has_extension(path, &["parquet"]) || !parquet::hold_images(&[file]),
        }
    };
    let tables = survey.documents(&extensions).into_iter().filter(is_table);
    let profiles = tables.filter_map(|path| survey.readable(path, Profile::read(survey, path)));
    let whole = |table: &Profile| Part::new(DataLayout::Table, &table.path, Fit::Guessed);
    profiles
        .flat_map(|table| parts(survey, &table, &whole(&table)))
        .collect()
}

fn is_list_of_objects(json: &str) -> bool {
    let items = json.strip_prefix('[');
    items.is_some_and(|items| items.trim_start().starts_with('{'))
}

/// `whole` has the layout and the role of the table.
pub(super) fn parts(survey: &Survey<'_>, table: &Profile, whole: &Part) -> Vec<Part> {
    let image_column = table.image_column(survey);
    if table.rows.is_empty() || (image_column.is_none() && !survey.task.without_image) {
        return Vec::new();
    }
    let split = table.split_column();
    let keys = LabelsSpec {
        no_header: !table.has_header,
        image_column: image_column.filter(|_| !survey.task.without_image).cloned(),
        split_column: split.as_ref().map(|(column, _)| (*column).clone()),
        ..LabelsSpec::default()
    };
    let subsets = match split {
        Some((_, values)) => values
            .into_iter()
            .map(|(value, role)| (Some(value), Some(role)))
            .collect(),
        None => vec![(None, whole.role)],
    };
    let readings = readings(survey, table, &keys);
    let of_subset = |(subset, role): (Option<String>, Option<Role>)| {
        let parts = readings.iter().map(|(keys, fit)| Part {
            subset: subset.clone(),
            role,
            keys: keys.clone(),
            fit: fit.clone(),
            ..whole.clone()
        });
        Vec::from_iter(parts.filter_map(|part| filled(survey, table, part)))
    };
    subsets.into_iter().flat_map(of_subset).collect()
}

/// Adds what the rows of the part say: where their images are, and which classes they have.
fn filled(survey: &Survey<'_>, table: &Profile, mut part: Part) -> Option<Part> {
    let cell = |row: &Value, column: &String| text(&row[column_name(column)]).ok();
    let is_selected = |row: &&Value| match part.keys.split_column.as_ref().zip(part.subset.as_ref())
    {
        Some((column, subset)) => cell(row, column).is_some_and(|own| selects(subset, &own)),
        None => true,
    };
    let rows = Vec::from_iter(table.rows.iter().filter(is_selected));
    let values = |column| rows.iter().filter_map(move |row| cell(row, column));
    part.samples = table.all_rows.max(part.samples) * rows.len() / table.rows.len();
    let target = main_target(survey.task);
    let columns = target
        .and_then(|target| part.keys.columns.get(&target.name))
        .cloned();
    let columns = columns.unwrap_or_default();
    let is_class = target.is_some_and(|target| target.kind == FieldKind::Class);
    if let [column] = &columns[..] {
        part.classes = values(column)
            .map(|label| composed(whole(&label)).into())
            .collect();
    }
    // A competition's test rows have no labels, or all the same.
    let is_blank = |row: &&Value| columns.iter().all(|name| is_empty(&row[column_name(name)]));
    let is_held_out = part.role.is_some_and(|role| !role.is_training());
    let is_constant = is_class && columns.len() == 1 && part.classes.len() < 2 && rows.len() > 5;
    // A table in each class folder has one class.
    let is_of_one_class = is_constant
        && parent(&table.path) != Path::new("")
        && survey.named.is_none()
        && !table.types.has_images();
    if !columns.is_empty()
        && (is_of_one_class || (is_held_out && (is_constant || rows.iter().all(is_blank))))
    {
        return None;
    }
    part = with_files(survey, table, part, &rows, &columns)?;
    if let Some(column) = columns
        .last()
        .filter(|one| table.label_kind(one) == Some(LabelKind::Boxes))
    {
        listed_boxes(survey, &rows, column, &mut part);
    }
    let is_by_folder = part.fit == Fit::Guessed && agrees_with_folders(&part, &rows, &columns);
    if is_by_folder && is_class {
        part.fit = Fit::Named;
    }
    part.evidence = evidence(&part);
    part.notes.splice(..0, notes(&part.keys));
    if let Some((edges, _)) = table.box_columns().filter(|_| is_class) {
        part.notes.push(format!(
            "the boxes in {} are not used; `convoy new --task detection` learns them",
            listed(&edges)
        ));
    }
    let others = other_labels(table, &part.keys);
    if !others.is_empty() {
        part.notes.push(format!(
            "other labels may be in {}; --column chooses them",
            listed(&others)
        ));
    }
    Some(part)
}

/// Null, or without any class or object.
fn is_empty(cell: &Value) -> bool {
    cell.is_null()
        || cell.as_array().is_some_and(Vec::is_empty)
        || cell
            .as_object()
            .is_some_and(|lists| lists.values().all(is_empty))
}

/// Finds the images and masks that the rows name.
fn with_files(
    survey: &Survey<'_>,
    table: &Profile,
    mut part: Part,
    rows: &[&Value],
    columns: &[String],
) -> Option<Part> {
    let values = |column: &String| {
        Vec::from_iter(
            rows.iter()
                .filter_map(|row| text(&row[column_name(column)]).ok()),
        )
    };
    let mut masks = columns
        .first()
        .filter(|_| columns.len() == 1)
        .map_or(Vec::new(), values);
    masks.retain(|name| is_image(Path::new(name)));
    let (images, folder) = (
        part.keys.image_column.as_ref().map(values),
        parent(&table.path),
    );
    if !table.types.has_images() {
        if let Some(found) = survey.locate_labels(&masks, folder) {
            (part.labels, part.masks) = (Some(found.folder), found.files);
        }
        return match images {
            Some(names) => part.with_images(survey, &names),
            None => Some(part),
        };
    }
    // Only masks and boxes need a look at the images.
    if part.fit < Fit::LastResort && !takes_only_classes(survey.task) {
        let unpack = |shard| parquet::unpack(&survey.root.join(shard), table.types.images.len());
        survey.readable(&table.path, table.shards.iter().try_for_each(unpack))?;
        [part.examples, part.masks] = [images.unwrap_or_default(), masks]
            .map(|names| names.iter().map(|name| folder.join(name)).collect());
    }
    Some(part)
}

fn evidence(part: &Part) -> String {
    let mut evidence = shown(&part.path);
    if let Some((column, folder)) = part.keys.image_column.as_ref().zip(part.images.as_ref()) {
        evidence += &format!(
            " names images of {} in the column {}",
            shown(folder),
            cut(column)
        );
    }
    if let Some(column) = part
        .keys
        .image_column
        .as_ref()
        .filter(|_| part.layout == DataLayout::Parquet)
    {
        evidence += &format!(" holds images in the column {}", cut(column));
    }
    for (field, columns) in &part.keys.columns {
        evidence += &format!(", with {field} in {}", listed(columns));
    }
    evidence
}

/// Whether its labels sort the images just as their folders do.
fn agrees_with_folders(part: &Part, rows: &[&Value], columns: &[String]) -> bool {
    let [column] = columns else {
        return false;
    };
    let labels = rows.iter().map(|row| scalar(&row[column_name(column)]));
    let pairs =
        BTreeSet::from_iter(labels.zip(part.examples.iter().map(|file| file_name(parent(file)))));
    let folders = BTreeSet::from_iter(pairs.iter().map(|(_, folder)| folder));
    rows.len() == part.examples.len()
        && pairs.len() == part.classes.len()
        && pairs.len() == folders.len()
}
