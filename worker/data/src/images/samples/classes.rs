//! From the labels that people write to the indexes of classes.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::limits::MAX_CLASSES;
use convoy_common::task::{Field, FieldKind, Task};

use super::SampleList;
use super::cells::{Cell, whole};
use crate::files::audit;
use crate::images::error::{ImagesError, cut, listed, unusable};
use crate::images::lookup::composed;

/// Class 0 of masks that are drawn from objects.
pub(crate) const BACKGROUND: &str = "background";

pub(crate) fn is_background(name: &str) -> bool {
    let name = name.trim_matches('_').to_lowercase();
    [BACKGROUND, "bg"].contains(&&*name)
}

/// Replaces the labels in the cells by classes, and returns the names of all classes: those that
/// are `known`, or else those of the data.
pub(crate) fn assign(
    list: &mut SampleList,
    task: &Task,
    known: Option<&[String]>,
) -> Result<Vec<String>, ImagesError> {
    let is_mask = |kind: &FieldKind| matches!(kind, FieldKind::Mask { .. });
    let mut cells = task.fields().cycle().zip(&list.cells);
    let has_background =
        cells.any(|(field, cell)| is_mask(&field.kind) && matches!(cell, Cell::Regions(_)));
    let classes = Classes::new(list, task, known, has_background);
    let mut used = vec![false; list.labels.written.len()];
    each_label(list, task, &mut |label| used[*label as usize] = true);
    let class = |((label, file), is_used): (&(String, _), bool)| match classes.index(label) {
        Ok(class) => Ok(class),
        Err(_) if !is_used => Ok(0),
        Err(name) if known.is_some() => Err(ImagesError::UnknownClass {
            path: std::path::PathBuf::clone(file),
            class: name.to_owned(),
            known: listed(&classes.names),
        }),
        Err(name) => Err(unusable(
            file,
            format!(
                "it has the class {}, and the list of classes has {} names ({}), whose indexes count from 0; correct the label, or name another list in data.labels.class_names",
                cut(name),
                classes.own.len(),
                listed(&classes.own)
            ),
        )),
    };
    let indexes = list.labels.written.iter().zip(used).map(class);
    let indexes = indexes.collect::<Result<Vec<u32>, _>>()?;
    each_label(list, task, &mut |label| *label = indexes[*label as usize]);
    let has_mask_files = !has_background && task.fields().any(|field| is_mask(&field.kind));
    Ok(
        match has_mask_files && indexes.is_empty() && known.is_none() {
            true => of_masks(classes.names, task, list.labels.is_declared),
            false => classes.names,
        },
    )
}

/// Lists of the classes of masks often lack the background.
fn of_masks(mut names: Vec<String>, task: &Task, is_declared: bool) -> Vec<String> {
    let lacks_one =
        names.len() + 1 == task.classes as usize && !names.iter().any(|name| is_background(name));
    if let Some(first) = names.first().filter(|_| lacks_one) {
        audit::note(format!(
            "the list of classes has {} names, and the network {} classes: one name is missing, and {} is taken for class {}",
            names.len(),
            task.classes,
            cut(first),
            u8::from(is_declared)
        ));
        if is_declared {
            names.insert(0, BACKGROUND.to_owned());
        }
    }
    names
}

/// Instances are numbered within their image, so their labels are no classes.
fn each_label(list: &mut SampleList, task: &Task, visit: &mut dyn FnMut(&mut u32)) {
    for (field, cell) in task.fields().cycle().zip(&mut list.cells) {
        if !matches!(field.kind, FieldKind::Instances { .. }) {
            cell.each_label(visit);
        }
    }
}

struct Classes {
    names: Vec<String>,
    indexes: BTreeMap<String, u32>,
    /// The list of the data.
    own: Vec<String>,
    /// Whether labels that are numbers are indexes into it.
    looks_up: bool,
    /// Whether a number without a name may be the index of a class.
    takes_indexes: bool,
    /// 1 if the background comes before the classes of labels.
    first: u32,
}

impl Classes {
    fn new(list: &SampleList, task: &Task, known: Option<&[String]>, has_background: bool) -> Self {
        let first = u32::from(has_background);
        let has_classes = task.fields().any(|field| {
            matches!(
                field.kind,
                FieldKind::Class
                    | FieldKind::Classes
                    | FieldKind::Boxes { .. }
                    | FieldKind::Mask { .. }
            )
        });
        let labels = list.labels.texts().filter(|_| has_classes);
        let number = |label: &str| label.parse::<u32>().ok();
        let mut own = list.class_names.clone();
        let is_unlabelled = labels.clone().next().is_none();
        if is_unlabelled && own.len() > task.classes as usize {
            // A list may end with a name for the pixels that are ignored.
            let ignore = u16::try_from(own.len() - 1).ok();
            let is_ignored =
                |field: &Field| ignore.is_some() && field.kind == FieldKind::Mask { ignore };
            let fits = own.len() - 1 == task.classes as usize && task.fields().any(is_ignored);
            own.truncate(if fits { own.len() - 1 } else { 0 });
        }
        let listed: BTreeSet<&str> = own.iter().map(String::as_str).collect();
        let is_index =
            |label| !own.is_empty() && !listed.contains(label) && number(label).is_some();
        let are_names = list.are_names && !labels.clone().any(is_index);
        // Indexes stay what they are, also where some never occur.
        let indexed = task.classes.saturating_sub(first);
        let fits = |label| number(label).is_some_and(|index| index < indexed);
        let may_be_indexes = !task.is_classifier && !are_names && !is_unlabelled;
        if own.is_empty() && may_be_indexes && labels.clone().all(fits) {
            own = (0..indexed).map(|index| index.to_string()).collect();
        }
        let mut names = match known {
            Some(known) => known.to_vec(),
            None if own.is_empty() && are_names => sorted(labels),
            None if own.is_empty() => names(labels),
            None => own.clone(),
        };
        if has_background && known.is_none() {
            let named = names.iter().position(|name| is_background(name));
            let background = named.map_or(BACKGROUND.to_owned(), |index| names.remove(index));
            names.insert(0, background);
        }
        let mut indexes: BTreeMap<String, u32> = names.iter().cloned().zip(0..).collect();
        // A model knows its classes as its data were written.
        for (name, index) in names.iter().zip(0..) {
            indexes.entry(composed(whole(name)).into()).or_insert(index);
            if let Some(number) = number(name).filter(|_| list.labels.is_declared) {
                indexes.entry(number.to_string()).or_insert(index);
            }
        }
        Self {
            // Where names are numbers, an unknown number is no index into their list.
            takes_indexes: names.iter().all(|name| number(name).is_none())
                && !(are_names && task.is_classifier),
            looks_up: !are_names,
            indexes,
            names,
            own,
            first,
        }
    }

    /// The class of a label, or the name that no class has.
    fn index<'a>(&'a self, label: &'a str) -> Result<u32, &'a str> {
        let number: Option<u32> = label.parse().ok();
        let named = number.and_then(|number| self.own.get(number as usize));
        let name = named
            .filter(|_| self.looks_up)
            .map_or(label, String::as_str);
        let index = number.filter(|_| self.takes_indexes && name == label);
        let index = index.and_then(|index| index.checked_add(self.first));
        let index = index.filter(|index| (*index as usize) < self.names.len());
        let background = (self.first == 1 && is_background(name)).then_some(0);
        // A model may know its classes only by their numbers.
        let found = self.indexes.get(name).or(self.indexes.get(label)).copied();
        found.or(background).or(index).ok_or(name)
    }
}

/// Whole numbers from 0 are indexes as they stand; everything else is a name, and names are sorted.
pub(crate) fn names<'a>(labels: impl Iterator<Item = &'a str> + Clone) -> Vec<String> {
    let number = |label: &str| {
        let number: Option<u32> = label.parse().ok();
        number.filter(|number| number.to_string() == label)
    };
    let numbers: Option<BTreeSet<u32>> = labels.clone().map(number).collect();
    let numbers = numbers.filter(|numbers| numbers.first() == Some(&0));
    match numbers.and_then(|numbers| numbers.last().copied()) {
        // More are ids, not classes.
        Some(last) if last < MAX_CLASSES => (0..=last).map(|label| label.to_string()).collect(),
        Some(_) | None => sorted(labels),
    }
}

pub(crate) fn sorted<'a>(labels: impl Iterator<Item = &'a str>) -> Vec<String> {
    let names: BTreeSet<&str> = labels.collect();
    names.into_iter().map(str::to_owned).collect()
}
