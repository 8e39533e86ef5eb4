//! Which tables of a survey label its images, and which splits they have.

use std::collections::BTreeSet;
use std::path::Path;

use convoy_common::spec::{DataLayout, LabelsSpec};
use convoy_common::task::Kind;
use serde_json::Value;

use super::fields::readings;
use super::notation::notes;
use super::profile::Profile;
use super::splits::selects;
use crate::images::error::{cut, listed};
use crate::images::folders::{has_extension, is_image};
use crate::images::layouts::{coco, label_studio, main_target, parquet};
use crate::images::lookup::{composed, file_name, parent};
use crate::images::recognition::names::{Role, shown};
use crate::images::recognition::{Fit, Part, Survey};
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
    profiles.flat_map(|table| parts(survey, &table)).collect()
}

fn is_list_of_objects(json: &str) -> bool {
    let items = json.strip_prefix('[');
    items.is_some_and(|items| items.trim_start().starts_with('{'))
}

fn parts(survey: &Survey<'_>, table: &Profile) -> Vec<Part> {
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
        None => vec![(None, Role::from_path(&table.path))],
    };
    let readings = readings(survey, table, &keys);
    let of_subset = |(subset, role): (Option<String>, Option<Role>)| {
        let parts = readings.iter().map(|(keys, fit)| Part {
            subset: subset.clone(),
            role,
            keys: keys.clone(),
            ..Part::new(DataLayout::Table, &table.path, fit.clone())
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
    part.samples = table.all_rows * rows.len() / table.rows.len();
    let target = main_target(survey.task);
    let columns = target
        .and_then(|target| part.keys.columns.get(&target.name))
        .cloned();
    let columns = columns.unwrap_or_default();
    let is_class = target.is_some_and(|target| target.kind == Kind::Class);
    if let [column] = &columns[..] {
        part.classes = values(column)
            .map(|label| composed(whole(&label)).into())
            .collect();
        let names = Vec::from_iter(values(column).filter(|name| is_image(Path::new(name))));
        let masks = survey.locate_labels(&names, parent(&table.path));
        (part.labels, part.masks) =
            masks.map_or((None, Vec::new()), |at| (Some(at.folder), at.files));
    }
    let image_column = part.keys.image_column.clone();
    if let Some(column) = &image_column {
        let names = Vec::from_iter(values(column));
        part = part.with_images(survey, &names)?;
    }
    // A competition's test rows have no labels, or all the same.
    let is_blank = |row: &&Value| columns.iter().all(|name| row[column_name(name)].is_null());
    let is_held_out = part.role.is_some_and(|role| !role.is_training());
    let is_constant = is_class && columns.len() == 1 && part.classes.len() < 2 && rows.len() > 5;
    // A table in each class folder has one class.
    let is_of_one_class =
        is_constant && parent(&table.path) != Path::new("") && survey.named.is_none();
    if !columns.is_empty()
        && (is_of_one_class || (is_held_out && (is_constant || rows.iter().all(is_blank))))
    {
        return None;
    }
    let is_by_folder = part.fit == Fit::Guessed && agrees_with_folders(&part, &rows, &columns);
    if is_by_folder && is_class {
        part.fit = Fit::Named;
    }
    (part.evidence, part.notes) = (evidence(&part), notes(&part.keys));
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
