//! Combines the parts (candidate splits) found by layout recognition into interpretations of the
//! whole dataset, and ranks them.

mod lists;

use std::collections::BTreeSet;
use std::path::PathBuf;

use convoy_common::spec::DataLayout;
use convoy_data::images::error::quote_truncated;
use convoy_data::images::folders::has_extension;
use convoy_data::images::layouts::main_target;
use convoy_data::images::lookup::{fold_name, parent};
use convoy_data::images::names::{SplitRole, are_splits};

use crate::names::{path_or_dot, path_similarity};
use crate::part::{DatasetPart, TaskFit};
use crate::survey::Survey;

/// Limits the interpretations listed in an error message.
const MAX_OPTIONS_LISTED: usize = 16;

/// One way to read the whole dataset.
#[derive(Clone, Debug)]
pub(super) struct Interpretation {
    pub(super) train: DatasetPart,
    /// At most one for validation, and one for testing.
    pub(super) held_out: Vec<DatasetPart>,
}

impl Interpretation {
    pub(super) fn parts(&self) -> impl Iterator<Item = &DatasetPart> {
        [&self.train].into_iter().chain(&self.held_out)
    }

    pub(super) fn samples(&self) -> usize {
        self.parts().map(|part| part.samples).sum()
    }

    /// The columns of the main target.
    fn columns(&self, survey: &Survey<'_>) -> &[String] {
        let columns = main_target(survey.task)
            .and_then(|main| self.train.labels_spec.columns.get(&main.name));
        columns.map_or(&[], Vec::as_slice)
    }
}

/// Builds one interpretation for each part that could be the training split.
pub(super) fn from_parts(survey: &Survey<'_>, parts: Vec<DatasetPart>) -> Vec<Interpretation> {
    let parts = Vec::from_iter(parts.into_iter().flat_map(split_by_folders));
    // A table that names images but has no labels may list a split. Text files are read again, as
    // plain lists.
    let is_list = |part: &DatasetPart| matches!(part.fit, TaskFit::Unusable { .. });
    let (mut lists, parts): (Vec<DatasetPart>, Vec<DatasetPart>) =
        parts.into_iter().partition(is_list);
    lists.retain(|list| !has_extension(&list.path, &["txt"]));
    lists.extend(lists::find_text_lists(survey));
    let is_alike = |candidate: &DatasetPart, other: &DatasetPart| {
        candidate.layout == other.layout && candidate.fit == other.fit
    };
    let has_similar = |part: &DatasetPart, predicate: fn(Option<SplitRole>) -> bool| {
        parts
            .iter()
            .any(|other| is_alike(part, other) && predicate(other.role))
    };
    // A `trainval`, validation or test part is used for training only if no similar part is better
    // suited.
    let can_be_train_split = |part: &&DatasetPart| match part.role {
        None | Some(SplitRole::Train) => true,
        Some(SplitRole::TrainVal) => !has_similar(part, |role| role == Some(SplitRole::Train)),
        Some(SplitRole::Validation | SplitRole::Test) => {
            !has_similar(part, |role| role.is_none_or(SplitRole::is_training))
        }
    };
    let interpret = |train: &DatasetPart| {
        let find_for_role = |role| {
            let candidates = parts
                .iter()
                .filter(|part| part.role == Some(role) && is_compatible(train, part));
            // Prefer the same layout, then the most similar label path, then the most samples.
            candidates.max_by_key(|part| {
                (
                    part.layout == train.layout,
                    path_similarity(&part.label_source(), &train.label_source()),
                    part.samples,
                )
            })
        };
        let held_out = held_out_roles(train)
            .iter()
            .filter_map(|role| find_for_role(*role))
            .cloned()
            .collect();
        lists::split_by_lists(
            survey,
            Interpretation {
                train: train.clone(),
                held_out,
            },
            &lists,
        )
    };
    let mut interpretations =
        Vec::from_iter(parts.iter().filter(can_be_train_split).map(interpret));
    remove_held_out(&mut interpretations);
    interpretations
}

/// Removes the interpretations that train on a held-out split of another.
fn remove_held_out(interpretations: &mut Vec<Interpretation>) {
    let held_out = interpretations
        .iter()
        .flat_map(|interpret| &interpret.held_out);
    let held_out =
        BTreeSet::from_iter(held_out.map(|part| (part.label_source(), part.subset.clone())));
    interpretations.retain(|candidate| {
        let is_for_training = candidate.train.role.is_none_or(SplitRole::is_training);
        is_for_training
            || !held_out.contains(&(
                candidate.train.label_source(),
                candidate.train.subset.clone(),
            ))
    });
}

/// The splits that can accompany `train`. A `trainval` split already contains the validation data.
pub(super) fn held_out_roles(train: &DatasetPart) -> &'static [SplitRole] {
    match train.role {
        None | Some(SplitRole::Train) => &[SplitRole::Validation, SplitRole::Test],
        Some(SplitRole::TrainVal) => &[SplitRole::Test],
        Some(SplitRole::Validation | SplitRole::Test) => &[],
    }
}

/// Splits a part whose single label file covers images stored in one folder per split.
fn split_by_folders(part: DatasetPart) -> Vec<DatasetPart> {
    let Some(folder) = part.images.as_ref().filter(|_| part.subset.is_none()) else {
        return vec![part];
    };
    let is_split =
        |name: &&std::ffi::OsStr| SplitRole::from_name(&name.to_string_lossy()).is_some();
    let split_of = |file: &PathBuf| {
        let relative = parent(file.strip_prefix(folder).ok()?);
        relative.iter().find(is_split).map(PathBuf::from)
    };
    // The split folders of all examples. It is `None`, and so no split is made, if any example is
    // outside such a folder.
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

/// Whether one spec can read both parts, and their images do not overlap.
fn is_compatible(train: &DatasetPart, other: &DatasetPart) -> bool {
    let (in_train, in_other) = (&train.labels_spec, &other.labels_spec);
    let has_same_columns = in_train.columns == in_other.columns
        && in_train.image_column == in_other.image_column
        && in_train.split_column == in_other.split_column;
    // Image name patterns may differ if each names a split, as `train_*` and `test_*` do.
    let patterns_name_splits = [in_train, in_other].iter().all(|labels_spec| {
        let pattern = labels_spec.image_name.as_deref();
        pattern.and_then(SplitRole::from_name).is_some()
    });
    let has_same_format = train.layout == other.layout
        // `<= LastResort` means usable for this task. Both parts must be, or neither.
        && (train.fit <= TaskFit::LastResort) == (other.fit <= TaskFit::LastResort)
        && has_same_columns
        && in_train.label_name == in_other.label_name
        && (in_train.image_name == in_other.image_name || patterns_name_splits)
        && (train.subset.is_none() || train.path == other.path);
    // Class folders may be tested with a table of the same classes, as in Tiny ImageNet. Numeric
    // classes match regardless of leading zeros.
    let is_table_of_same_classes = (train.layout, other.layout)
        == (DataLayout::ClassFolders, DataLayout::Table)
        && !other.classes.is_empty()
        && other.classes.iter().all(|class| {
            train.classes.iter().any(|train_class| {
                train_class == class
                    || (fold_name(train_class) == fold_name(class) && class.parse::<u32>().is_ok())
            })
        });
    // Unlabelled images are often in a single folder with an arbitrary name.
    let is_unlabelled = other.layout == DataLayout::ClassFolders
        && other.classes.len() < 2
        && other.classes.is_disjoint(&train.classes);
    let train_images = BTreeSet::from_iter(&train.examples);
    // If the examples are only a sample of the images, compare by folder instead.
    let is_train_image = |file: &PathBuf| match train.samples <= train.examples.len() {
        true => train_images.contains(file),
        false => file.starts_with(train.image_folder()),
    };
    let overlaps = train.role.is_none() && other.examples.iter().any(is_train_image);
    (has_same_format || is_table_of_same_classes) && !is_unlabelled && !overlaps
}

/// Returns the interpretations tied for best. More than one means that the dataset is ambiguous.
/// Candidates are eliminated in this order:
/// 1. Those with under half of the samples of the largest, or under a quarter if their fit is
///    `Named`. Last resorts count only if nothing else is usable.
/// 2. Those with a worse fit than the best that remains.
/// 3. Those with under half of the samples of the largest that remains.
/// 4. A mask folder that a table refers to.
/// 5. A file of all samples, such as `all.csv` beside `train.csv` and `test.csv`.
pub(super) fn best<'r>(interpretations: &[&'r Interpretation]) -> Vec<&'r Interpretation> {
    let usable = Vec::from_iter(
        interpretations
            .iter()
            .copied()
            .filter(|candidate| candidate.train.fit < TaskFit::LastResort),
    );
    let max_samples = usable
        .iter()
        .map(|candidate| candidate.samples())
        .max()
        .unwrap_or_default();
    // `Named` gets more slack, because folder layouts inflate the maximum with unlabelled images,
    // such as a competition's test set.
    let is_large = |candidate: &&Interpretation| match candidate.train.fit == TaskFit::Named {
        true => 4 * candidate.samples() >= max_samples,
        false => 2 * candidate.samples() >= max_samples,
    };
    let mut best = Vec::from_iter(usable.into_iter().filter(is_large));
    if best.is_empty() {
        best.extend(
            interpretations
                .iter()
                .filter(|candidate| candidate.train.fit == TaskFit::LastResort),
        );
    }
    // `TaskFit` is ordered best first.
    let best_fit = best
        .iter()
        .map(|candidate| candidate.train.fit.clone())
        .min();
    best.retain(|candidate| Some(&candidate.train.fit) == best_fit.as_ref());
    let max_samples = best
        .iter()
        .map(|candidate| candidate.samples())
        .max()
        .unwrap_or_default();
    best.retain(|candidate| 2 * candidate.samples() >= max_samples);
    // Prefer a table over the mask folder that it refers to.
    let tables = best
        .iter()
        .filter(|candidate| candidate.train.layout == DataLayout::Table);
    let table_masks =
        BTreeSet::from_iter(tables.flat_map(|candidate| candidate.train.masks.clone()));
    best.retain(|candidate| {
        candidate.train.layout == DataLayout::Table
            || !candidate
                .train
                .masks
                .iter()
                .any(|mask| table_masks.contains(mask))
    });
    // Prefer per-split files over a file of all samples, which often accompanies them.
    let split_layouts = Vec::from_iter(
        best.iter()
            .filter(|candidate| !candidate.held_out.is_empty() && candidate.train.role.is_some())
            .map(|candidate| candidate.train.layout),
    );
    best.retain(|candidate| {
        candidate.train.role.is_some() || !split_layouts.contains(&candidate.train.layout)
    });
    best
}

/// Formats one line per interpretation, with the flags that select it.
pub(super) fn format_options(survey: &Survey<'_>, interpretations: &[&Interpretation]) -> String {
    let line = |interpretation: &&Interpretation| {
        let (layout, source) = (
            interpretation.train.layout,
            interpretation.train.label_source(),
        );
        let same_layout = Vec::from_iter(
            interpretations
                .iter()
                .filter(|other| other.train.layout == layout),
        );
        let same_source = same_layout
            .iter()
            .filter(|other| other.train.label_source() == source)
            .count();
        // Name only the flags that are needed to tell this interpretation from the others.
        let mut flags = Vec::new();
        if same_layout.len() < interpretations.len() {
            flags.push(format!("--layout {}", layout.name()));
        }
        if same_source < same_layout.len() {
            flags.push(format!(
                "--labels {}",
                shell_quote(&path_or_dot(&source).to_string_lossy())
            ));
        }
        if same_source > 1 {
            flags.extend(
                interpretation
                    .columns(survey)
                    .iter()
                    .map(|column| format!("--column {}", shell_quote(column))),
            );
        }
        format!("\n  {}: {}", flags.join(" "), interpretation.train.evidence)
    };
    let hint = interpretations
        .iter()
        .find_map(|interpretation| interpretation.train.other_task_hint.as_ref());
    let lines = interpretations.iter().take(MAX_OPTIONS_LISTED).map(line);
    lines
        .chain(hint.map(|hint| format!("\n  or {hint}")))
        .collect()
}

fn shell_quote(word: &str) -> String {
    if word.chars().any(char::is_control) {
        return quote_truncated(word);
    }
    let is_plain = |ch: char| ch.is_alphanumeric() || "_-./".contains(ch);
    match word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
