//! From the labels that people write to numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use convoy_common::limits::MAX_CLASSES;

use super::error::{ImagesError, listed};

/// The names of classes, and the number of each.
pub(super) struct Classes {
    names: Vec<String>,
    numbers: BTreeMap<String, u32>,
    /// What labels that are numbers stand for.
    own: Vec<String>,
    /// Whether a label may be the number of a class.
    are_numbered: bool,
}

impl Classes {
    /// The classes that are `known`, or those of `labels`: whole numbers from 0 are numbers of classes as they stand, which `own` may name;
    /// everything else is a name, and names are sorted.
    pub(super) fn new<'a>(
        known: Option<&[String]>,
        own: Vec<String>,
        labels: impl Iterator<Item = &'a str> + Clone,
    ) -> Self {
        let names = match known {
            Some(known) => known.to_vec(),
            None if own.is_empty() => names(labels),
            None => own.clone(),
        };
        Self {
            own,
            // Where names are numbers, an unknown number is no place in their list.
            are_numbered: !names.iter().any(|name| name.parse::<u32>().is_ok()),
            ..Self::named(names)
        }
    }

    /// Classes whose labels are their names, also where these are numbers.
    pub(super) fn named(names: Vec<String>) -> Self {
        Self {
            numbers: names.iter().cloned().zip(0..).collect(),
            names,
            own: Vec::new(),
            are_numbered: false,
        }
    }

    /// The number of the class that is labelled so; `path` says where.
    pub(super) fn number(&self, path: &Path, label: &str) -> Result<u32, ImagesError> {
        let number: Option<u32> = label.parse().ok();
        let named = number.and_then(|number| self.own.get(number as usize));
        let name = named.map_or(label, String::as_str);
        // Numbers count even where nobody wrote names beside them.
        let known = |number: &u32| {
            self.are_numbered && name == label && (*number as usize) < self.names.len()
        };
        let found = self.numbers.get(name).copied();
        found
            .or_else(|| number.filter(known))
            .ok_or_else(|| ImagesError::UnknownClass {
                path: path.to_path_buf(),
                class: name.to_owned(),
                known: listed(&self.names),
            })
    }

    pub(super) fn into_names(self) -> Vec<String> {
        self.names
    }
}

fn names<'a>(labels: impl Iterator<Item = &'a str> + Clone) -> Vec<String> {
    let number = |label: &str| {
        let number: Option<u32> = label.parse().ok();
        number.filter(|number| number.to_string() == label)
    };
    let numbers: Option<BTreeSet<u32>> = labels.clone().map(number).collect();
    let numbers = numbers.filter(|numbers| numbers.first() == Some(&0));
    match numbers.and_then(|numbers| numbers.last().copied()) {
        // More are ids, not classes.
        Some(most) if most < MAX_CLASSES => (0..=most).map(|label| label.to_string()).collect(),
        Some(_) | None => {
            let names: BTreeSet<&str> = labels.collect();
            names.into_iter().map(str::to_owned).collect()
        }
    }
}
