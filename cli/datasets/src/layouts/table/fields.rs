//! Guesses which columns of a table hold each field (input or target) of a task, as part of layout
//! recognition.

pub(super) mod reasons;
pub(super) mod types;

use std::path::Path;

use convoy_common::spec::LabelsSpec;
use convoy_common::task::{Field, FieldKind};
use convoy_data::images::folders::{has_extension, is_image};
use convoy_data::images::layouts::{field_aliases, is_mask, main_target};
use convoy_data::images::names::has_label_word;
use convoy_data::images::samples::values::{is_binary_flag, parse_number};
use convoy_data::images::sheet::{LABEL_COLUMNS, column_name};
use serde_json::Value;

use self::reasons::no_column_fit;
use self::types::{guess_by_type, other_task_by_type};
use super::notation::guess_notation;
use super::profile::{EXTRA_LABEL_COLUMNS, TableProfile};
use crate::names::is_label_file_name;
use crate::part::{LabelKind, TaskFit};
use crate::survey::Survey;

/// Limits the column assignments per table, which multiply with each ambiguous field.
const MAX_CANDIDATES: usize = 8;

/// Columns that may hold a field.
pub(super) struct ColumnGuess {
    pub(super) columns: Vec<String>,
    /// Whether the columns' names or types clearly identify the field.
    pub(super) is_confident: bool,
}

/// Returns a spec for each way to assign columns to all fields. If there is none, returns one entry
/// whose fit gives the reason.
pub(super) fn candidate_specs(
    survey: &Survey<'_>,
    table: &TableProfile,
    labels_spec: &LabelsSpec,
) -> Vec<(LabelsSpec, TaskFit)> {
    let task = survey.task;
    let is_chosen = !survey.choices.columns.is_empty();
    // A column that the user chose overrides what the other columns' values suggest.
    let by_content = other_task_by_content(survey, table, labels_spec).filter(|_| !is_chosen);
    if let Some(label_kind) = other_task_by_type(survey, table, labels_spec).or(by_content) {
        return vec![(labels_spec.clone(), TaskFit::OtherTask(label_kind))];
    }
    // Assign the fields one after another. Each candidate so far is extended with each guess for
    // the next field, and stays `Named` only while all its guesses are confident.
    let mut candidates = vec![(labels_spec.clone(), TaskFit::Named)];
    for field in task.fields().filter(|field| field.kind != FieldKind::View) {
        let extend_with_field = |(labels_spec, fit): &(LabelsSpec, TaskFit)| {
            let apply_guess = |guess: ColumnGuess| {
                let mut labels_spec = labels_spec.clone();
                guess_notation(table, field, &guess.columns, survey, &mut labels_spec);
                labels_spec
                    .columns
                    .insert(field.name.clone(), guess.columns);
                (
                    labels_spec,
                    if guess.is_confident {
                        fit.clone()
                    } else {
                        TaskFit::Guessed
                    },
                )
            };
            Vec::from_iter(
                guess_columns(survey, table, field, labels_spec)
                    .into_iter()
                    .map(apply_guess),
            )
        };
        candidates = candidates
            .iter()
            .flat_map(extend_with_field)
            .take(MAX_CANDIDATES)
            .collect();
        if candidates.is_empty() {
            let fit = no_column_fit(survey, table, field, labels_spec);
            return vec![(labels_spec.clone(), fit)];
        }
    }
    // If there is only one candidate, the table's file name is extra evidence. In a `labels.csv`
    // with two columns, the second must be the label. A task without targets fits any table that
    // names images, so such a table is only a guess unless it is named like a label file.
    if let [(_, fit)] = &mut candidates[..] {
        let has_targets = !task.targets.is_empty();
        match is_label_file_name(&table.path) {
            true if has_targets && table.header.len() == 2 => *fit = TaskFit::Named,
            false if !has_targets => *fit = TaskFit::Guessed,
            true | false => {}
        }
    }
    candidates
}

/// The main target, if it is one class per image.
fn class_target<'s>(survey: &'s Survey<'_>) -> Option<&'s Field> {
    main_target(survey.task).filter(|target| target.kind == FieldKind::Class)
}

/// If the task has one class per image, returns the other kind of label that the cells show:
/// 1. Boxes: there are box columns, and either no class column or several rows per image.
/// 2. Masks: there are run lengths, or a column of mask files and no class column.
/// 3. Several classes: there is no class column, and nearly all columns are 0/1 flags that are not
///    one-hot, as in `file,cat,dog` with a row `a.jpg,1,1`.
fn other_task_by_content(
    survey: &Survey<'_>,
    table: &TableProfile,
    labels_spec: &LabelsSpec,
) -> Option<LabelKind> {
    // `true` is `is_main`: the usual names of label columns count too.
    let class_column = find_by_name(survey, table, class_target(survey)?, true);
    let image_count = table.distinct(labels_spec.image_column.as_ref()?).len();
    let has_repeated_images = image_count < table.rows.len();
    // Without a header, the class is in the column after the file name, as in Tiny ImageNet.
    let second_column = table
        .header
        .get(1)
        .filter(|candidate| !table.has_header && !table.is_numeric(candidate));
    let has_label = class_column.or(second_column).is_some();
    let has_masks = |column: &&String| {
        has_label_word(column)
            && table.all_cells(column, |cell| {
                cell.as_str().is_some_and(|name| is_image(Path::new(name)))
            })
    };
    let flag_columns = Vec::from_iter(
        table
            .header
            .iter()
            .filter(|column| table.all_cells(column, is_binary_flag)),
    );
    if table.box_columns().is_some() && (!has_label || has_repeated_images) {
        return Some(LabelKind::Boxes);
    }
    if table.runs_column().is_some()
        || (!has_label && table.header.iter().any(|candidate| has_masks(&candidate)))
    {
        return Some(LabelKind::Masks);
    }
    // Allow two other columns, such as the file name and an id.
    let is_mostly_flags = flag_columns.len() > 1 && flag_columns.len() + 2 >= table.header.len();
    (is_mostly_flags && !has_label && !is_one_hot(table, &flag_columns))
        .then_some(LabelKind::SeveralClasses)
}

/// Whether no row sets more than one of `columns`, and at least 70% of the rows set one.
fn is_one_hot(table: &TableProfile, columns: &[&String]) -> bool {
    let names = Vec::from_iter(columns.iter().map(|column| column_name(column)));
    let count_ones = |row: &Value| {
        names
            .iter()
            .filter(|name| parse_number(&row[*name]) == Ok(1.0))
            .count()
    };
    let counts = Vec::from_iter(table.rows.iter().map(count_ones));
    counts.iter().all(|count| *count <= 1) && 10 * counts.iter().sum::<usize>() >= 7 * counts.len()
}

/// Returns the alternatives for the columns of `field`. The first rule that applies decides:
/// 1. The columns that the user chose, for the main target.
/// 2. Box coordinates or run lengths, with their class column.
/// 3. Columns of the field's type. For masks in a table with embedded images, this rule is the
///    last.
/// 4. The column named like the field or, without a header, the first of several free columns
///    unless it is numeric.
/// 5. A group of columns, such as one 0/1 flag per class.
/// 6. Each free column whose values could be the field's.
fn guess_columns(
    survey: &Survey<'_>,
    table: &TableProfile,
    field: &Field,
    labels_spec: &LabelsSpec,
) -> Vec<ColumnGuess> {
    let confident_guess = |columns| {
        vec![ColumnGuess {
            columns,
            is_confident: true,
        }]
    };
    let is_main = main_target(survey.task).is_some_and(|main| main.name == field.name);
    if is_main && !survey.choices.columns.is_empty() {
        let chosen = survey
            .choices
            .columns
            .iter()
            .map(|name| table.find(&[name]).cloned());
        return chosen
            .collect::<Option<_>>()
            .map_or(Vec::new(), confident_guess);
    }
    let free = table.free_columns(&used_columns(labels_spec));
    if let Some(columns) = object_columns(table, field, &free) {
        return confident_guess(columns);
    }
    let name_match = find_by_name(survey, table, field, is_main)
        .filter(|name_match| labels_spec.image_column.as_ref() != Some(name_match));
    let typed = guess_by_type(survey, table, field, labels_spec, name_match);
    let needs_type = is_mask(&field.kind) && table.types.has_images();
    if !typed.is_empty() || needs_type {
        return typed;
    }
    let by_position = free
        .first()
        .copied()
        .filter(|_| !table.has_header && free.len() > 1);
    if let Some(column) =
        name_match.or(by_position.filter(|candidate| !table.is_numeric(candidate)))
    {
        return confident_guess(vec![column.clone()]);
    }
    if let Some(columns) = find_column_group(table, &field.kind, &free) {
        return confident_guess(columns.into_iter().cloned().collect());
    }
    let guess = |column: &String| ColumnGuess {
        columns: vec![column.clone()],
        is_confident: is_mask(&field.kind) && has_label_word(column),
    };
    let possible = free
        .into_iter()
        .filter(|column| may_hold(table, column, &field.kind));
    possible.map(guess).collect()
}

fn find_by_name<'t>(
    survey: &Survey<'_>,
    table: &'t TableProfile,
    field: &Field,
    is_main: bool,
) -> Option<&'t String> {
    table.find(&usual_names(survey, field, is_main))
}

/// The names that the field's column may have, likeliest first.
fn usual_names(survey: &Survey<'_>, field: &Field, is_main: bool) -> Vec<String> {
    let mut names = field_aliases(field, survey.task);
    if matches!(field.kind, FieldKind::Class | FieldKind::Classes) && is_main {
        names.extend(
            LABEL_COLUMNS
                .iter()
                .chain(&EXTRA_LABEL_COLUMNS)
                .map(|name| (*name).to_owned()),
        );
    }
    names
}

fn used_columns(labels_spec: &LabelsSpec) -> Vec<String> {
    let fields = labels_spec.columns.values().flatten();
    let others = labels_spec
        .image_column
        .iter()
        .chain(&labels_spec.split_column);
    fields.chain(others).cloned().collect()
}

/// The columns of a table that has one row per box or region, with the class column first.
fn object_columns(table: &TableProfile, field: &Field, free: &[&String]) -> Option<Vec<String>> {
    let geometry_columns = match field.kind {
        FieldKind::Boxes { .. } => table.box_columns()?.0,
        FieldKind::Mask { .. } | FieldKind::Instances { .. } => vec![table.runs_column()?.clone()],
        FieldKind::Class
        | FieldKind::Classes
        | FieldKind::Text { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image
        | FieldKind::View => return None,
    };
    let text_columns = free
        .iter()
        .copied()
        .filter(|candidate| !geometry_columns.contains(candidate) && !table.is_numeric(candidate));
    let text_columns = Vec::from_iter(text_columns.filter(|candidate| {
        column_name(candidate) != "source" && may_hold(table, candidate, &FieldKind::Class)
    }));
    // The class is in the column with a usual name, or else in the only plausible text column.
    let class = table.label_column().or(table.find(&["name"]));
    let class = class.filter(|class| free.contains(class));
    let class = class.or(text_columns
        .first()
        .copied()
        .filter(|_| text_columns.len() == 1));
    Some(class.cloned().into_iter().chain(geometry_columns).collect())
}

/// Finds several columns that together hold one field: a 0/1 flag per class (`cat,dog,bird`), or
/// the components of a vector.
fn find_column_group<'t>(
    table: &TableProfile,
    kind: &FieldKind,
    free: &[&'t String],
) -> Option<Vec<&'t String>> {
    let columns_where = |predicate: &dyn Fn(&str) -> bool| {
        Vec::from_iter(
            free.iter()
                .copied()
                .filter(|candidate| predicate(candidate)),
        )
    };
    let columns = match kind {
        FieldKind::Class => Some(columns_where(&|candidate| {
            table.all_cells(candidate, is_binary_flag)
        }))
        .filter(|group| is_one_hot(table, group)),
        FieldKind::Classes => Some(columns_where(&|candidate| table.has_only_flags(candidate))),
        FieldKind::Numbers { length } => {
            Some(columns_where(&|candidate| table.is_numeric(candidate)))
                .filter(|group| group.len() == *length)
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

/// Whether the column's values are plausible for a field of this kind.
pub(super) fn may_hold(table: &TableProfile, column: &str, kind: &FieldKind) -> bool {
    // Makes a test for cells that name an image, or a file with one of `extensions`.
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
    let (distinct_count, rows) = (table.distinct(column).len(), table.rows.len());
    let is_id = ["id", "idx"].contains(&&*column_name(column));
    match kind {
        // Classes repeat: there are at least two, and at most three for every four rows.
        FieldKind::Class => (2..=(3 * rows / 4).max(2)).contains(&distinct_count) && !is_id,
        FieldKind::Classes => {
            distinct_count > 1
                && !table.is_numeric(column)
                && !table.all_cells(column, is_file(&[]))
        }
        FieldKind::Numbers { .. } => table.is_numeric(column) && !is_id,
        FieldKind::Text { .. } => {
            distinct_count > 1 && !is_id && !table.all_cells(column, is_file(&[]))
        }
        FieldKind::Mask { .. } | FieldKind::Instances { .. } | FieldKind::Image => {
            table.all_cells(column, is_file(&[]))
                || (*kind != FieldKind::Image && has_regions(table, column))
        }
        FieldKind::Boxes { .. } => {
            let is_label_file = |cell: &Value| {
                has_extension(
                    Path::new(cell.as_str().unwrap_or_default()),
                    &["txt", "xml"],
                )
            };
            table.all_cells(column, is_label_file)
                || (table.all_cells(column, is_json) && has_regions(table, column))
        }
        FieldKind::View => false,
    }
}

/// Whether the column holds objects in Label Studio's or Create ML's format.
fn has_regions(table: &TableProfile, column: &str) -> bool {
    table.cells(column).any(|cell| {
        ["original_width", "coordinates"]
            .iter()
            .any(|key| cell.to_string().contains(key))
    })
}
