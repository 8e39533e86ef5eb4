//! Which columns of a table hold the fields of a task.

use std::path::Path;

use convoy_common::spec::LabelsSpec;
use convoy_common::task::{Field, FieldKind};
use serde_json::Value;

use super::notation::notation;
use super::profile::Profile;
use super::types::{by_type, other_type};
use crate::images::error::listed;
use crate::images::folders::{has_extension, is_image};
use crate::images::layouts::{is_mask, main_target, names_of};
use crate::images::recognition::names::{has_label_word, is_conventional, shown};
use crate::images::recognition::{Fit, LabelKind, Survey};
use crate::images::samples::values::{is_mark, number};
use crate::images::sheet::{LABELS, column_name};

/// Beside [`LABELS`], what the column with the class of an image or an object is called.
pub(super) const MORE_LABELS: [&str; 9] = [
    "labels",
    "choice",
    "class_id",
    "classid",
    "classname",
    "labelname",
    "category_id",
    "category_name",
    "cls",
];

/// The columns of a field.
pub(super) struct Guess {
    pub(super) columns: Vec<String>,
    /// Whether their names say that they hold it.
    pub(super) is_named: bool,
}

/// The keys of each way in which the table gives all fields, or why it gives none.
pub(super) fn readings(
    survey: &Survey<'_>,
    table: &Profile,
    keys: &LabelsSpec,
) -> Vec<(LabelsSpec, Fit)> {
    let task = survey.task;
    let is_chosen = !survey.choices.columns.is_empty();
    let by_names = other_task(survey, table, keys).filter(|_| !is_chosen);
    if let Some(content) = other_type(survey, table, keys).or(by_names) {
        return vec![(keys.clone(), Fit::OtherTask(content))];
    }
    let mut readings = vec![(keys.clone(), Fit::Named)];
    for field in task.fields().filter(|field| field.kind != FieldKind::View) {
        let extended = |(keys, fit): &(LabelsSpec, Fit)| {
            let with = |guess: Guess| {
                let mut keys = keys.clone();
                notation(table, field, &guess.columns, survey, &mut keys);
                keys.columns.insert(field.name.clone(), guess.columns);
                (
                    keys,
                    if guess.is_named {
                        fit.clone()
                    } else {
                        Fit::Guessed
                    },
                )
            };
            Vec::from_iter(guesses(survey, table, field, keys).into_iter().map(with))
        };
        readings = readings.iter().flat_map(extended).take(8).collect();
        if readings.is_empty() {
            let reason = format!(
                "{} has no column for {:?}; its columns are {}; name one with --column",
                shown(&table.path),
                field.name,
                listed(&table.header)
            );
            return vec![(keys.clone(), Fit::Unusable(reason))];
        }
    }
    // One column is left for the label, in a file that is named for its labels.
    if let [(_, fit)] = &mut readings[..] {
        let has_targets = !task.targets.is_empty();
        match is_conventional(&table.path) {
            true if has_targets && table.header.len() == 2 => *fit = Fit::Named,
            false if !has_targets => *fit = Fit::Guessed,
            true | false => {}
        }
    }
    readings
}

/// What the table holds, if a network that takes one class for each image would misread it.
fn other_task(survey: &Survey<'_>, table: &Profile, keys: &LabelsSpec) -> Option<LabelKind> {
    main_target(survey.task).filter(|target| target.kind == FieldKind::Class)?;
    let images = table.distinct(keys.image_column.as_ref()?).len();
    let repeats = images < table.rows.len();
    // Without a header the class follows the name, as in Tiny ImageNet.
    let second = table
        .header
        .get(1)
        .filter(|one| !table.has_header && !table.is_numeric(one));
    let has_label = table
        .find(&LABELS)
        .or(table.find(&MORE_LABELS))
        .or(second)
        .is_some();
    let has_masks = |column: &&String| {
        has_label_word(column)
            && table.all(column, |cell| {
                cell.as_str().is_some_and(|name| is_image(Path::new(name)))
            })
    };
    let marks = Vec::from_iter(
        table
            .header
            .iter()
            .filter(|column| table.all(column, is_mark)),
    );
    if table.box_columns().is_some() && (!has_label || repeats) {
        return Some(LabelKind::Boxes);
    }
    if table.runs_column().is_some()
        || (!has_label && table.header.iter().any(|one| has_masks(&one)))
    {
        return Some(LabelKind::Masks);
    }
    let is_wide = marks.len() > 1 && marks.len() + 2 >= table.header.len();
    (is_wide && !has_label && !is_one_hot(table, &marks)).then_some(LabelKind::SeveralClasses)
}

fn is_one_hot(table: &Profile, columns: &[&String]) -> bool {
    let names = Vec::from_iter(columns.iter().map(|column| column_name(column)));
    let marks = |row: &Value| {
        names
            .iter()
            .filter(|name| number(&row[*name], None) == Ok(1.0))
            .count()
    };
    let counts = Vec::from_iter(table.rows.iter().map(marks));
    counts.iter().all(|count| *count <= 1) && 10 * counts.iter().sum::<usize>() >= 7 * counts.len()
}

fn guesses(survey: &Survey<'_>, table: &Profile, field: &Field, keys: &LabelsSpec) -> Vec<Guess> {
    let named = |columns| {
        vec![Guess {
            columns,
            is_named: true,
        }]
    };
    let is_main = main_target(survey.task).is_some_and(|main| main.name == field.name);
    if is_main && !survey.choices.columns.is_empty() {
        let chosen = survey
            .choices
            .columns
            .iter()
            .map(|name| table.find(&[name]).cloned());
        return chosen.collect::<Option<_>>().map_or(Vec::new(), named);
    }
    let taken = keys
        .columns
        .values()
        .flatten()
        .chain(&keys.image_column)
        .chain(&keys.split_column);
    let free = table.free_columns(&Vec::from_iter(taken.cloned()));
    if let Some(columns) = of_objects(table, field, &free) {
        return named(columns);
    }
    let own = by_name(survey, table, field, is_main)
        .filter(|own| keys.image_column.as_ref() != Some(own));
    let typed = by_type(survey, table, field, keys, own);
    let needs_type = is_mask(&field.kind) && table.types.has_images();
    if !typed.is_empty() || needs_type {
        return typed;
    }
    let second = free
        .first()
        .copied()
        .filter(|_| !table.has_header && free.len() > 1);
    if let Some(column) = own.or(second.filter(|one| !table.is_numeric(one))) {
        return named(vec![column.clone()]);
    }
    if let Some(columns) = in_several_columns(table, &field.kind, &free) {
        return named(columns.into_iter().cloned().collect());
    }
    let guess = |column: &String| Guess {
        columns: vec![column.clone()],
        is_named: is_mask(&field.kind) && has_label_word(column),
    };
    let possible = free
        .into_iter()
        .filter(|column| may_hold(table, column, &field.kind));
    possible.map(guess).collect()
}

fn by_name<'t>(
    survey: &Survey<'_>,
    table: &'t Profile,
    field: &Field,
    is_main: bool,
) -> Option<&'t String> {
    let mut names = names_of(field, survey.task);
    if matches!(field.kind, FieldKind::Class | FieldKind::Classes) && is_main {
        names.extend(
            LABELS
                .iter()
                .chain(&MORE_LABELS)
                .map(|name| (*name).to_owned()),
        );
    }
    table.find(&names)
}

/// The columns of a table with a row for each box or region, that of the class first.
fn of_objects(table: &Profile, field: &Field, free: &[&String]) -> Option<Vec<String>> {
    let own = match field.kind {
        FieldKind::Boxes { .. } => table.box_columns()?.0,
        FieldKind::Mask { .. } | FieldKind::Instances { .. } => vec![table.runs_column()?.clone()],
        FieldKind::Class
        | FieldKind::Classes
        | FieldKind::Text { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image
        | FieldKind::View => return None,
    };
    let texts = free
        .iter()
        .copied()
        .filter(|one| !own.contains(one) && !table.is_numeric(one));
    let texts = Vec::from_iter(
        texts.filter(|one| column_name(one) != "source" && may_hold(table, one, &FieldKind::Class)),
    );
    let class = table
        .find(&LABELS)
        .or(table.find(&MORE_LABELS))
        .or(table.find(&["name"]));
    let class = class.filter(|class| free.contains(class));
    let class = class.or(texts.first().copied().filter(|_| texts.len() == 1));
    Some(class.cloned().into_iter().chain(own).collect())
}

fn in_several_columns<'t>(
    table: &Profile,
    kind: &FieldKind,
    free: &[&'t String],
) -> Option<Vec<&'t String>> {
    let those = |is_so: &dyn Fn(&str) -> bool| {
        Vec::from_iter(free.iter().copied().filter(|one| is_so(one)))
    };
    let is_uncertain = |cell: &Value| is_mark(cell) || number(cell, None) == Ok(-1.0);
    let columns = match kind {
        FieldKind::Class => {
            Some(those(&|one| table.all(one, is_mark))).filter(|all| is_one_hot(table, all))
        }
        FieldKind::Classes => Some(those(&|one| table.all(one, is_uncertain))),
        FieldKind::Numbers { length } => {
            Some(those(&|one| table.is_numeric(one))).filter(|all| all.len() == *length)
        }
        FieldKind::Mask { .. }
        | FieldKind::Instances { .. }
        | FieldKind::Boxes { .. }
        | FieldKind::Text { .. }
        | FieldKind::Image
        | FieldKind::View => None,
    };
    columns.filter(|columns| columns.len() > 1)
}

pub(super) fn may_hold(table: &Profile, column: &str, kind: &FieldKind) -> bool {
    let is_file = |extensions: &'static [&str]| {
        move |cell: &Value| {
            let name = Path::new(cell.as_str().unwrap_or_default());
            is_image(name) || has_extension(name, extensions)
        }
    };
    let is_json = |cell: &Value| {
        !cell.is_number()
            && cell
                .as_str()
                .is_none_or(|text| text.starts_with(['[', '{']))
    };
    let (different, rows) = (table.distinct(column).len(), table.rows.len());
    let is_id = ["id", "idx"].contains(&&*column_name(column));
    match kind {
        FieldKind::Class => (2..=(3 * rows / 4).max(2)).contains(&different) && !is_id,
        FieldKind::Classes => {
            different > 1 && !table.is_numeric(column) && !table.all(column, is_file(&[]))
        }
        FieldKind::Numbers { .. } => table.is_numeric(column) && !is_id,
        FieldKind::Text { .. } => different > 1 && !is_id && !table.all(column, is_file(&[])),
        FieldKind::Mask { .. } | FieldKind::Instances { .. } | FieldKind::Image => {
            table.all(column, is_file(&[]))
                || (*kind != FieldKind::Image && is_regions(table, column))
        }
        FieldKind::Boxes { .. } => {
            let is_label_file = |cell: &Value| {
                has_extension(
                    Path::new(cell.as_str().unwrap_or_default()),
                    &["txt", "xml"],
                )
            };
            table.all(column, is_label_file)
                || (table.all(column, is_json) && is_regions(table, column))
        }
        FieldKind::View => false,
    }
}

/// Whether it holds the objects of Label Studio or Create ML.
fn is_regions(table: &Profile, column: &str) -> bool {
    table.cells(column).any(|cell| {
        ["original_width", "coordinates"]
            .iter()
            .any(|key| cell.to_string().contains(key))
    })
}
