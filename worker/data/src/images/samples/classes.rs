//! Maps the label strings in a dataset to class indexes.
//!
//! A label such as `2` is ambiguous: it may be an index into the dataset's class list, the name of
//! a class, or the network's own class index. `ClassMap` decides which.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use convoy_common::limits::MAX_CLASSES;
use convoy_common::redaction::redacted_path;
use convoy_common::task::{Field, FieldKind, Task};

use super::cells::{Cell, strip_zero_fraction};
use super::numeric::as_integer;
use super::{LabelInterner, SampleList, missing};
use crate::files::Audit;
use crate::images::error::{ImagesError, format_names, invalid, quote_truncated, unusable};
use crate::images::lookup::to_nfc;

/// The name of class 0 in masks that are rasterised from objects.
pub(crate) const BACKGROUND: &str = "background";

pub(crate) fn is_background(name: &str) -> bool {
    let name = name.trim_matches('_').to_lowercase();
    [BACKGROUND, "bg"].contains(&&*name)
}

/// Replaces the labels in all cells with class indexes. Returns the class names: `known_classes` if
/// given, or else those found in the data.
pub fn assign(
    list: &mut SampleList,
    task: &Task,
    known_classes: Option<&[String]>,
) -> Result<Vec<String>, ImagesError> {
    let is_mask = |kind: &FieldKind| matches!(kind, FieldKind::Mask { .. });
    let mut cells = task.fields().cycle().zip(&list.cells);
    // Masks that are drawn from objects need class 0 for the pixels outside all objects.
    let has_background =
        cells.any(|(field, cell)| is_mask(&field.kind) && matches!(cell, Cell::Regions(_)));
    let classes = ClassMap::new(list, task, known_classes, has_background);
    // Find the labels that samples actually have. Any other label may be unknown without an error.
    let mut used = vec![false; list.labels.entries.len()];
    for_each_label(list, task, &mut |label| used[*label as usize] = true);
    for label in &list.deferred_labels {
        used[*label as usize] = true;
    }
    let class = |((label, file), is_used): (&(String, PathBuf), bool)| match classes.index(label) {
        Ok(class) => Ok(class),
        Err(_) if !is_used => Ok(0),
        Err(name) if let Some(reason) = missing::unknown_marker_reason(name, &classes.names) => {
            Err(unusable(file, reason))
        }
        Err(name) if known_classes.is_some() => Err(invalid(format!(
            "{:?}: the class {name:?} does not occur in the training data; the classes are {}",
            redacted_path(file),
            format_names(&classes.names)
        ))
        .hint("correct the name, or add training images of this class")
        .into()),
        Err(name) => Err(unusable(
            file,
            invalid(format!(
                "the label {} is not a name or zero-based index in the class list, which has \
                     {} entries ({})",
                quote_truncated(name),
                classes.dataset_names.len(),
                format_names(&classes.dataset_names)
            ))
            .hint("correct the label, or set data.labels.class_names to another list"),
        )),
    };
    // `indexes` maps each label's index in `list.labels` to its class index.
    let indexes = list.labels.entries.iter().zip(used).map(class);
    let indexes = indexes.collect::<Result<Vec<u32>, _>>()?;
    for_each_label(list, task, &mut |label| *label = indexes[*label as usize]);
    let deferred = list
        .deferred_labels
        .iter()
        .map(|label| indexes[*label as usize]);
    list.images.deferred_classes = (deferred.len() > 0).then(|| deferred.collect());
    let has_mask_files = !has_background && task.fields().any(|field| is_mask(&field.kind));
    // A mask file has no label strings, so its class names come from the class list alone, which
    // may lack the background.
    Ok(
        match has_mask_files && indexes.is_empty() && known_classes.is_none() {
            true => add_missing_background(
                &list.audit,
                classes.names,
                task,
                list.labels.has_explicit_layout,
            ),
            false => classes.names,
        },
    )
}

/// Warns if a mask's class list is one name short, which usually means that it omits the
/// background. For backward compatibility, the name is only inserted with `data.layout`.
fn add_missing_background(
    audit: &Audit,
    mut names: Vec<String>,
    task: &Task,
    has_explicit_layout: bool,
) -> Vec<String> {
    let lacks_one =
        names.len() + 1 == task.classes as usize && !names.iter().any(|name| is_background(name));
    if let Some(first) = names.first().filter(|_| lacks_one) {
        audit.warn(format!(
            "the list of classes has {} names, but the model has {} classes; one name is \
             missing, probably the background's, and {} is assumed to be class {}",
            names.len(),
            task.classes,
            quote_truncated(first),
            u8::from(has_explicit_layout)
        ));
        if has_explicit_layout {
            names.insert(0, BACKGROUND.to_owned());
        }
    }
    names
}

/// Visits the label indexes in all cells. Skips instance masks: instances are numbered per image,
/// so their labels are not classes.
fn for_each_label(list: &mut SampleList, task: &Task, visit: &mut dyn FnMut(&mut u32)) {
    for (field, cell) in task.fields().cycle().zip(&mut list.cells) {
        if !matches!(field.kind, FieldKind::Instances { .. }) {
            cell.for_each_label(visit);
        }
    }
}

fn has_class_labels(field: &Field) -> bool {
    matches!(
        field.kind,
        FieldKind::Class | FieldKind::Classes | FieldKind::Boxes { .. } | FieldKind::Mask { .. }
    )
}

/// Resolves labels to the network's class indexes.
struct ClassMap {
    /// The network's classes, in index order.
    names: Vec<String>,
    indexes: BTreeMap<String, u32>,
    /// The dataset's own class list.
    dataset_names: Vec<String>,
    /// Whether numeric labels are indexes into `dataset_names`.
    numbers_are_indexes: bool,
    /// Whether a number that matches no name may be used directly as a class index.
    allows_raw_indexes: bool,
    /// 1 if class 0 is reserved for the background, otherwise 0.
    index_offset: u32,
}

impl ClassMap {
    fn new(
        list: &SampleList,
        task: &Task,
        known_classes: Option<&[String]>,
        has_background: bool,
    ) -> Self {
        let index_offset = u32::from(has_background);

        // First settle `dataset_names`, the list that numeric labels index. Then choose `names`,
        // the network's classes.
        let has_classes = task.fields().any(has_class_labels);
        let labels = list.labels.texts().filter(|_| has_classes);
        let number = |label: &str| label.parse::<u32>().ok();
        let mut dataset_names = list.class_names.clone();
        let is_unlabelled = labels.clone().next().is_none();
        if is_unlabelled && dataset_names.len() > task.classes as usize {
            // The list is too long for the network. Drop its last name if that stands for the
            // ignored pixels of a mask, and otherwise the whole list.
            let ignore = u16::try_from(dataset_names.len() - 1).ok();
            let is_ignored =
                |field: &Field| ignore.is_some() && field.kind == FieldKind::Mask { ignore };
            let fits =
                dataset_names.len() - 1 == task.classes as usize && task.fields().any(is_ignored);
            dataset_names.truncate(if fits { dataset_names.len() - 1 } else { 0 });
        }
        let listed: BTreeSet<&str> = dataset_names.iter().map(String::as_str).collect();
        // A number that the class list doesn't contain shows that labels are indexes after all.
        let is_index =
            |label| !dataset_names.is_empty() && !listed.contains(label) && number(label).is_some();
        let labels_are_names = list.labels_are_names && !labels.clone().any(is_index);
        // If there is no class list and all labels are numbers within the model's class count, use
        // them as indexes, even if some indexes never occur.
        let foreground_classes = task.classes.saturating_sub(index_offset);
        let fits = |label| number(label).is_some_and(|index| index < foreground_classes);
        let may_be_indexes = !task.is_classifier && !labels_are_names && !is_unlabelled;
        if dataset_names.is_empty() && may_be_indexes && labels.clone().all(fits) {
            dataset_names = (0..foreground_classes)
                .map(|index| index.to_string())
                .collect();
        }
        let mut names = match known_classes {
            Some(known_classes) => known_classes.to_vec(),
            None if dataset_names.is_empty() && labels_are_names => sorted_names(labels),
            None if dataset_names.is_empty() => infer_names(labels),
            None => dataset_names.clone(),
        };
        // Move the background to index 0, or add it there.
        if has_background && known_classes.is_none() {
            let background_index = names.iter().position(|name| is_background(name));
            let background =
                background_index.map_or(BACKGROUND.to_owned(), |index| names.remove(index));
            names.insert(0, background);
        }
        let is_number = |name: &String| {
            number(name).is_some() || (list.labels.has_numeric_labels && as_integer(name).is_some())
        };
        Self {
            // If class names are numbers, an unknown number must not be treated as an index.
            allows_raw_indexes: names.iter().all(|name| !is_number(name))
                && !(labels_are_names && task.is_classifier),
            numbers_are_indexes: !labels_are_names,
            indexes: indexes_by_spelling(&names, &list.labels),
            names,
            dataset_names,
            index_offset,
        }
    }

    /// Returns the label's class index, or the unknown name as the error. A numeric label may first
    /// be translated by the dataset's class list. Then the first of these applies:
    ///
    /// 1. The class with that name.
    /// 2. Class 0, if it is reserved for the background and the name means that.
    /// 3. The number itself as an index, not counting the background.
    fn index<'a>(&'a self, label: &'a str) -> Result<u32, &'a str> {
        let number: Option<u32> = label.parse().ok();
        let listed_name = number.and_then(|number| self.dataset_names.get(number as usize));
        let name = listed_name
            .filter(|_| self.numbers_are_indexes)
            .map_or(label, String::as_str);
        // `index`, `background` and `found` are the results of rules 3, 2 and 1 above.
        let index = number.filter(|_| self.allows_raw_indexes && name == label);
        let index = index.and_then(|index| index.checked_add(self.index_offset));
        let index = index.filter(|index| (*index as usize) < self.names.len());
        let background = (self.index_offset == 1 && is_background(name)).then_some(0);
        // A model's class names may be just their indexes, so try the raw label too.
        let found = self.indexes.get(name).or(self.indexes.get(label)).copied();
        found.or(background).or(index).ok_or(name)
    }
}

/// Maps each class name to its index. A model's class names are spelled as in its training data, so
/// the map also has their normalised spellings.
fn indexes_by_spelling(names: &[String], labels: &LabelInterner) -> BTreeMap<String, u32> {
    let mut indexes: BTreeMap<String, u32> = names.iter().cloned().zip(0..).collect();
    for (name, index) in names.iter().zip(0..) {
        indexes
            .entry(to_nfc(strip_zero_fraction(name)).into())
            .or_insert(index);
        let number: Option<u32> = name.parse().ok();
        if let Some(number) = number.filter(|_| labels.has_explicit_layout) {
            indexes.entry(number.to_string()).or_insert(index);
        }
        if let Some(integer) = as_integer(name).filter(|_| labels.has_numeric_labels) {
            indexes.entry(integer).or_insert(index);
        }
    }
    indexes
}

/// Derives class names from labels. Integers starting at 0 are used as indexes; any other labels
/// are names, which are sorted.
pub(crate) fn infer_names<'a>(labels: impl Iterator<Item = &'a str> + Clone) -> Vec<String> {
    let number = |label: &str| {
        let number: Option<u32> = label.parse().ok();
        number.filter(|number| number.to_string() == label)
    };
    let numbers: Option<BTreeSet<u32>> = labels.clone().map(number).collect();
    let numbers = numbers.filter(|numbers| numbers.first() == Some(&0));
    match numbers.and_then(|numbers| numbers.last().copied()) {
        // Larger numbers are ids, not class indexes.
        Some(last) if last < MAX_CLASSES => (0..=last).map(|label| label.to_string()).collect(),
        Some(_) | None => sorted_names(labels),
    }
}

pub(crate) fn sorted_names<'a>(labels: impl Iterator<Item = &'a str>) -> Vec<String> {
    let names: BTreeSet<&str> = labels.collect();
    names.into_iter().map(str::to_owned).collect()
}
