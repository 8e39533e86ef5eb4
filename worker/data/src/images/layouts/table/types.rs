//! Finds the columns of a field by their types: classes, lists, objects, images.

use convoy_common::spec::LabelsSpec;
use convoy_common::task::{Field, FieldKind};
use serde_json::Value;

use super::fields::{Guess, MORE_LABELS, may_hold};
use super::profile::{COLUMNS_TRIED, Profile};
use crate::images::layouts::main_target;
use crate::images::recognition::names::has_label_word;
use crate::images::recognition::{LabelKind, Survey};
use crate::images::samples::objects::CLASS_KEYS;
use crate::images::sheet::{LABELS, column_name};

/// The columns whose type is one of labels, but for those of the images and the splits.
fn typed<'t>(table: &'t Profile, keys: &LabelsSpec) -> Vec<(&'t String, LabelKind)> {
    let taken = [keys.image_column.as_ref(), keys.split_column.as_ref()];
    let free = table
        .header
        .iter()
        .take(COLUMNS_TRIED)
        .filter(|column| !taken.contains(&Some(column)));
    free.filter_map(|column| Some((column, table.label_kind(column)?)))
        .collect()
}

/// The columns that `keys` don't use, although their types, names or values are those of labels.
pub(super) fn other_labels(table: &Profile, keys: &LabelsSpec) -> Vec<String> {
    let used = keys
        .columns
        .values()
        .flatten()
        .chain(&keys.image_column)
        .chain(&keys.split_column);
    let free = table.free_columns(&[]);
    let has_class_names = |column: &String| {
        free.contains(&column)
            && table.all(column, Value::is_string)
            && may_hold(table, column, &FieldKind::Class)
    };
    let is_other = |column: &&String| {
        let name = column_name(column);
        let is_named = has_label_word(column) || LABELS.contains(&&*name) || name == "bbox";
        let is_label = table.label_kind(column).is_some()
            || (table.types.has_images() && (is_named || has_class_names(column)));
        is_label && used.clone().all(|own| own != *column)
    };
    table
        .header
        .iter()
        .take(COLUMNS_TRIED)
        .filter(is_other)
        .cloned()
        .collect()
}

/// What a classifier would misread: the type of the chosen column, or else of those with labels.
pub(super) fn other_type(
    survey: &Survey<'_>,
    table: &Profile,
    keys: &LabelsSpec,
) -> Option<LabelKind> {
    main_target(survey.task).filter(|target| target.kind == FieldKind::Class)?;
    let is_other = |kind: &LabelKind| *kind != LabelKind::Class;
    if let Some(chosen) = survey.choices.columns.last() {
        let is_box = table
            .box_columns()
            .is_some_and(|(own, _)| own.contains(chosen));
        return table
            .label_kind(chosen)
            .filter(is_other)
            .or(is_box.then_some(LabelKind::Boxes));
    }
    if let Some(label) = table.find(&LABELS).or(table.find(&MORE_LABELS)) {
        table.label_kind(label).filter(is_other)?;
    }
    let is_sure = |(column, kind): &(&String, LabelKind)| match kind {
        LabelKind::Masks => has_label_word(column),
        LabelKind::SeveralClasses => table.types.has_images(),
        LabelKind::Boxes | LabelKind::BoxesAndMasks | LabelKind::Class => is_other(kind),
    };
    typed(table, keys)
        .into_iter()
        .filter(is_sure)
        .map(|(_, kind)| kind)
        .min()
}

/// The columns of the field's type; only that which is `named` as the field, if it is one of them.
pub(super) fn by_type(
    survey: &Survey<'_>,
    table: &Profile,
    field: &Field,
    keys: &LabelsSpec,
    named: Option<&String>,
) -> Vec<Guess> {
    let is_untyped = named.is_some_and(|own| table.label_kind(own).is_none());
    let wanted = match field.kind {
        FieldKind::Class if !is_untyped => LabelKind::Class,
        FieldKind::Classes if !is_untyped && table.types.has_images() => LabelKind::SeveralClasses,
        FieldKind::Boxes { .. } => LabelKind::Boxes,
        FieldKind::Mask { .. } | FieldKind::Instances { .. } => LabelKind::Masks,
        FieldKind::Class
        | FieldKind::Classes
        | FieldKind::Text { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image
        | FieldKind::View => return Vec::new(),
    };
    let mut columns = typed(table, keys);
    columns.retain(|(_, kind)| *kind == wanted);
    let mut prefer = |is_better: &dyn Fn(&String) -> bool| {
        if columns.iter().any(|(column, _)| is_better(column)) {
            columns.retain(|(column, _)| is_better(column));
        }
    };
    // A trained model was made for one of them.
    let classes = |column: &str| {
        table
            .types
            .class_names
            .get(&column_name(column))
            .map(Vec::len)
    };
    prefer(&|column| {
        survey.choices.is_exact && classes(column) == Some(survey.task.classes as usize)
    });
    prefer(&|column| Some(column) == named);
    let guess = |(column, _): (&String, _)| {
        let is_bare = table.cells(column).any(|cell| {
            cell[0].is_array() || cell.as_str().is_some_and(|text| text.starts_with("[["))
        });
        let class = table.find(&CLASS_KEYS).filter(|_| is_bare);
        Guess {
            columns: class.into_iter().chain([column]).cloned().collect(),
            is_named: wanted != LabelKind::Masks || has_label_word(column),
        }
    };
    columns.into_iter().map(guess).collect()
}
