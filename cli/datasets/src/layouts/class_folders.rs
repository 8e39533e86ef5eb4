//! Recognises datasets with one folder of images per class.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;
use convoy_common::task::FieldKind;
use convoy_data::images::layouts::class_folders::non_class_content;
use convoy_data::images::layouts::{paired, takes_only_classes};
use convoy_data::images::lookup::{file_name, to_nfc};
use convoy_data::images::names::are_splits;

use crate::names::quote_path;
use crate::part::{DatasetPart, TaskFit};
use crate::survey::Survey;

/// Finds `train/cat/1.jpg`, `cat/train/1.jpg` or, without splits, `cat/1.jpg`.
pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<DatasetPart> {
    let has_class = survey
        .task
        .fields()
        .any(|field| field.kind == FieldKind::Class);
    if !has_class || !takes_only_classes(survey.task) {
        return Vec::new();
    }
    let top = skip_wrapper_folders(survey, Path::new(""));
    let parts = match survey.split_folders(top) {
        Some(splits) if !has_splits_in_each(survey, top) => {
            let split_part = |split| try_part(survey, skip_wrapper_folders(survey, split));
            splits.into_iter().filter_map(split_part).collect()
        }
        Some(_) | None => without_split_folders(survey, top),
    };
    // With `--layout class_folders`, fall back to the top folder even if its subfolders don't look
    // like classes.
    let is_forced = survey.choices.layout == Some(DataLayout::ClassFolders);
    match parts.is_empty() && is_forced {
        true => vec![build_part(survey, Path::new(""))],
        false => parts,
    }
}

/// Descends through the extra folders that an archive or download may have wrapped around the
/// classes. A wrapper has subfolders, is not one of the splits, and is the only folder, a copy of
/// its siblings, or a folder such as `images` with most of the images.
fn skip_wrapper_folders<'s>(survey: &'s Survey<'_>, mut folder: &'s Path) -> &'s Path {
    loop {
        let children = survey.children(folder);
        let is_wrapper = |child: &&PathBuf| {
            let holds_majority =
                2 * survey.images_below(child).len() > survey.images_below(folder).len();
            // Kaggle's archives may hold a copy of the dataset beside its classes.
            let has_sibling = |inner: &PathBuf| {
                children
                    .binary_search(&folder.join(&*file_name(inner)))
                    .is_ok()
            };
            let inner = survey.children(child);
            let is_copy = inner.len() > 1
                && inner.len() + 1 == children.len()
                && inner.iter().all(has_sibling);
            children.len() == 1 || is_copy || (holds_majority && paired::is_image_folder(child))
        };
        let inner = children.iter().find(is_wrapper);
        match inner.filter(|inner| !survey.children(inner).is_empty()) {
            Some(inner) if !are_splits(children) => folder = inner,
            Some(_) | None => return folder,
        }
    }
}

/// Whether each class folder contains the splits, as in `cats/train` and `cats/test`.
fn has_splits_in_each(survey: &Survey<'_>, folder: &Path) -> bool {
    let classes = survey.children(folder);
    let has_splits = |class: &PathBuf| {
        let splits = survey.children(class);
        are_splits(splits)
            && splits
                .iter()
                .all(|subfolder| survey.children(subfolder).is_empty())
    };
    classes.len() > 1 && !are_splits(classes) && classes.iter().all(has_splits)
}

/// Finds the candidate parts of a dataset whose top folder is not divided into splits.
fn without_split_folders(survey: &Survey<'_>, top: &Path) -> Vec<DatasetPart> {
    let Some(whole) = try_part(survey, top) else {
        return Vec::new();
    };
    let children = survey.children(top);
    let names = |folder| BTreeSet::from_iter(survey.children(folder).iter().map(|f| file_name(f)));
    // In `cats/train` and `cats/test`, each split name selects a subset of the whole.
    if has_splits_in_each(survey, top) {
        let splits = BTreeSet::from_iter(children.iter().flat_map(|class| names(class)));
        return splits
            .iter()
            .filter_map(|name| whole.subset_below(name))
            .collect();
    }
    // The classes may be one level deeper: in a folder that has nearly all images, or in each of
    // several folders.
    let have_same_subfolders = children
        .iter()
        .all(|subfolder| names(subfolder) == names(&children[0]));
    let is_alternative = |child: &&PathBuf| {
        let holds_nearly_all = 10 * survey.images_below(child).len() >= 9 * whole.samples;
        survey.children(child).len() > 1 && (have_same_subfolders || holds_nearly_all)
    };
    let alternatives = children.iter().filter(is_alternative).take(3);
    let alternatives = alternatives.filter_map(|child| try_part(survey, child));
    // Give each the full sample count, so that it isn't discarded for being smaller.
    let samples = whole.samples;
    let alternatives = alternatives.map(|alternative| DatasetPart {
        samples,
        ..alternative
    });
    [whole.clone()].into_iter().chain(alternatives).collect()
}

/// Returns the part whose classes are the subfolders of `folder`, unless they don't look like
/// classes.
fn try_part(survey: &Survey<'_>, folder: &Path) -> Option<DatasetPart> {
    let classes = survey.children(folder);
    (!classes.is_empty() && non_class_content(classes).is_none())
        .then(|| build_part(survey, folder))
}

fn build_part(survey: &Survey<'_>, folder: &Path) -> DatasetPart {
    let classes = survey.children(folder).iter();
    let name = if folder.as_os_str().is_empty() {
        "the top-level folder".to_owned()
    } else {
        quote_path(folder)
    };
    DatasetPart {
        classes: classes
            .map(|subfolder| to_nfc(&file_name(subfolder)).into())
            .collect(),
        evidence: format!("{name} has one subfolder per class"),
        ..survey.folder_part(DataLayout::ClassFolders, folder, TaskFit::Guessed)
    }
}
