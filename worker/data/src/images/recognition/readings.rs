//! From parts to whole readings of a dataset, and the choice among them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use convoy_common::spec::DataLayout;

use super::lists;
use super::names::{Role, are_splits, likeness, written};
use super::part::{Fit, Part};
use super::survey::Survey;
use crate::images::error::cut;
use crate::images::folders::has_extension;
use crate::images::layouts::main_target;
use crate::images::lookup::{folded, parent};

/// That a message offers.
const MAX_OFFERED: usize = 16;

/// One way to read the whole dataset.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) train: Part,
    /// At most one for validation, and one for testing.
    pub(super) held_out: Vec<Part>,
}

impl Reading {
    pub(super) fn parts(&self) -> impl Iterator<Item = &Part> {
        [&self.train].into_iter().chain(&self.held_out)
    }

    pub(super) fn samples(&self) -> usize {
        self.parts().map(|part| part.samples).sum()
    }

    /// The columns of the main target.
    fn columns(&self, survey: &Survey<'_>) -> &[String] {
        let columns =
            main_target(survey.task).and_then(|main| self.train.keys.columns.get(&main.name));
        columns.map_or(&[], Vec::as_slice)
    }
}

/// One for each part that may be trained on.
pub(super) fn readings(survey: &Survey<'_>, parts: Vec<Part>) -> Vec<Reading> {
    let parts = Vec::from_iter(parts.into_iter().flat_map(by_folders));
    let is_list = |part: &Part| matches!(part.fit, Fit::Unusable(_));
    let (mut lists, parts): (Vec<Part>, Vec<Part>) = parts.into_iter().partition(is_list);
    lists.retain(|list| !has_extension(&list.path, &["txt"]));
    lists.extend(lists::in_text_files(survey));
    let is_alike = |one: &Part, other: &Part| one.layout == other.layout && one.fit == other.fit;
    let has = |part: &Part, is_so: fn(Option<Role>) -> bool| {
        parts
            .iter()
            .any(|other| is_alike(part, other) && is_so(other.role))
    };
    let leads = |part: &&Part| match part.role {
        None | Some(Role::Train) => true,
        Some(Role::TrainVal) => !has(part, |role| role == Some(Role::Train)),
        Some(Role::Validation | Role::Test) => {
            !has(part, |role| role.is_none_or(Role::is_training))
        }
    };
    let reading = |train: &Part| {
        let of_role = |role| {
            let candidates = parts
                .iter()
                .filter(|part| part.role == Some(role) && goes_with(train, part));
            candidates.max_by_key(|part| {
                (
                    part.layout == train.layout,
                    likeness(&part.source(), &train.source()),
                    part.samples,
                )
            })
        };
        let held_out = roles_beside(train)
            .iter()
            .filter_map(|role| of_role(*role))
            .cloned()
            .collect();
        lists::divided(
            survey,
            Reading {
                train: train.clone(),
                held_out,
            },
            &lists,
        )
    };
    let mut readings = Vec::from_iter(parts.iter().filter(leads).map(reading));
    let held_out = readings.iter().flat_map(|reading| &reading.held_out);
    let held_out = BTreeSet::from_iter(held_out.map(|part| (part.source(), part.subset.clone())));
    readings.retain(|one| {
        let is_for_training = one.train.role.is_none_or(Role::is_training);
        is_for_training || !held_out.contains(&(one.train.source(), one.train.subset.clone()))
    });
    readings
}

pub(super) fn roles_beside(train: &Part) -> &'static [Role] {
    match train.role {
        None | Some(Role::Train) => &[Role::Validation, Role::Test],
        Some(Role::TrainVal) => &[Role::Test],
        Some(Role::Validation | Role::Test) => &[],
    }
}

/// One file may label images that lie in a folder for each split.
fn by_folders(part: Part) -> Vec<Part> {
    let Some(folder) = part.images.as_ref().filter(|_| part.subset.is_none()) else {
        return vec![part];
    };
    let is_split = |name: &&std::ffi::OsStr| Role::from_name(&name.to_string_lossy()).is_some();
    let split_of = |file: &PathBuf| {
        let within = parent(file.strip_prefix(folder).ok()?);
        within.iter().find(is_split).map(PathBuf::from)
    };
    let names: Option<BTreeSet<PathBuf>> = part.examples.iter().map(split_of).collect();
    let names = Vec::from_iter(names.unwrap_or_default());
    match are_splits(&names) {
        true => names
            .iter()
            .filter_map(|name| part.subset_below(name.to_str()?))
            .collect(),
        false => vec![part],
    }
}

/// Whether one spec can read both, and they are different images.
fn goes_with(train: &Part, other: &Part) -> bool {
    let (own, theirs) = (&train.keys, &other.keys);
    let is_same = train.layout == other.layout
        && (train.fit <= Fit::LastResort) == (other.fit <= Fit::LastResort)
        && (&own.columns, &own.image_column, &own.split_column)
            == (&theirs.columns, &theirs.image_column, &theirs.split_column)
        && own.label_name == theirs.label_name
        && (own.image_name == theirs.image_name
            || [own, theirs].iter().all(|keys| {
                keys.image_name
                    .as_deref()
                    .and_then(Role::from_name)
                    .is_some()
            }))
        && (train.subset.is_none() || train.path == other.path);
    let has_table = (train.layout, other.layout) == (DataLayout::ClassFolders, DataLayout::Table)
        && !other.classes.is_empty()
        && other.classes.iter().all(|class| {
            train.classes.iter().any(|own| {
                own == class || folded(own) == folded(class) && class.parse::<u32>().is_ok()
            })
        });
    // Images without labels often lie in one folder of any name.
    let is_unlabelled = other.layout == DataLayout::ClassFolders
        && other.classes.len() < 2
        && other.classes.is_disjoint(&train.classes);
    let trained = BTreeSet::from_iter(&train.examples);
    let is_within = |file: &PathBuf| match train.samples <= train.examples.len() {
        true => trained.contains(file),
        false => file.starts_with(train.image_folder()),
    };
    let overlaps = train.role.is_none() && other.examples.iter().any(is_within);
    (is_same || has_table) && !is_unlabelled && !overlaps
}

/// The readings that are as plausible as the best; more than one is an ambiguity.
pub(super) fn best<'r>(readings: &[&'r Reading]) -> Vec<&'r Reading> {
    let usable = Vec::from_iter(
        readings
            .iter()
            .copied()
            .filter(|one| one.train.fit < Fit::LastResort),
    );
    let most = usable
        .iter()
        .map(|one| one.samples())
        .max()
        .unwrap_or_default();
    // Folders also count images that have no label, as a competition's test images.
    let is_large = |one: &&Reading| match one.train.fit == Fit::Named {
        true => 4 * one.samples() >= most,
        false => 2 * one.samples() >= most,
    };
    let mut best = Vec::from_iter(usable.into_iter().filter(is_large));
    if best.is_empty() {
        best.extend(
            readings
                .iter()
                .filter(|one| one.train.fit == Fit::LastResort),
        );
    }
    let fit = best.iter().map(|one| one.train.fit.clone()).min();
    best.retain(|one| Some(&one.train.fit) == fit.as_ref());
    let most = best
        .iter()
        .map(|one| one.samples())
        .max()
        .unwrap_or_default();
    best.retain(|one| 2 * one.samples() >= most);
    // A table may name the masks of a folder.
    let tables = best
        .iter()
        .filter(|one| one.train.layout == DataLayout::Table);
    let named = BTreeSet::from_iter(tables.flat_map(|one| one.train.masks.clone()));
    best.retain(|one| {
        one.train.layout == DataLayout::Table
            || !one.train.masks.iter().any(|mask| named.contains(mask))
    });
    // A file of all samples often lies beside those of the splits.
    let split_layouts = Vec::from_iter(
        best.iter()
            .filter(|one| !one.held_out.is_empty() && one.train.role.is_some())
            .map(|one| one.train.layout),
    );
    best.retain(|one| one.train.role.is_some() || !split_layouts.contains(&one.train.layout));
    best
}

/// A line for each reading, with the flags that choose it among these.
pub(super) fn offers(survey: &Survey<'_>, readings: &[&Reading]) -> String {
    let line = |reading: &&Reading| {
        let (layout, source) = (reading.train.layout, reading.train.source());
        let alike = Vec::from_iter(readings.iter().filter(|other| other.train.layout == layout));
        let same_source = alike
            .iter()
            .filter(|other| other.train.source() == source)
            .count();
        let mut flags = Vec::new();
        if alike.len() < readings.len() {
            flags.push(format!("--layout {}", layout.name()));
        }
        if same_source < alike.len() {
            flags.push(format!(
                "--labels {}",
                quoted(&written(&source).to_string_lossy())
            ));
        }
        if same_source > 1 {
            flags.extend(
                reading
                    .columns(survey)
                    .iter()
                    .map(|column| format!("--column {}", quoted(column))),
            );
        }
        format!("\n  {}: {}", flags.join(" "), reading.train.evidence)
    };
    readings.iter().take(MAX_OFFERED).map(line).collect()
}

/// As a shell takes it.
fn quoted(word: &str) -> String {
    if word.chars().any(char::is_control) {
        return cut(word);
    }
    let is_plain = |symbol: char| symbol.is_alphanumeric() || "_-./".contains(symbol);
    match word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
