//! Recognises and reads datasets with one folder of images per class, like torchvision's
//! `ImageFolder`.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;
use convoy_common::task::FieldKind;
use convoy_inputs::parallel_map;

use super::{SplitRequest, paired, takes_only_classes};
use crate::files::Files;
use crate::images::error::{ImagesError, format_names, unusable};
use crate::images::folders::{Entries, entries, images_within, is_split};
use crate::images::lookup::{file_name, to_nfc};
use crate::images::recognition::names::{are_splits, has_label_word, quote_path};
use crate::images::recognition::{DatasetPart, Survey, TaskFit};
use crate::images::samples::{SampleList, classes};
use crate::images::unsupported::explain;

/// Folders are listed in parallel to hide a file server's latency.
const THREADS: usize = 8;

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
    let is_forced = survey.choices.layout == Some(DataLayout::ClassFolders);
    match parts.is_empty() && is_forced {
        true => vec![build_part(survey, Path::new(""))],
        false => parts,
    }
}

/// Descends through the extra folders that an archive or download may have wrapped around the
/// classes.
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

fn without_split_folders(survey: &Survey<'_>, top: &Path) -> Vec<DatasetPart> {
    let Some(whole) = try_part(survey, top) else {
        return Vec::new();
    };
    let children = survey.children(top);
    let names = |folder| BTreeSet::from_iter(survey.children(folder).iter().map(|f| file_name(f)));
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
        let holds_majority = 10 * survey.images_below(child).len() >= 9 * whole.samples;
        survey.children(child).len() > 1 && (have_same_subfolders || holds_majority)
    };
    let alternatives = children.iter().filter(is_alternative).take(3);
    let alternatives = alternatives.filter_map(|child| try_part(survey, child));
    let samples = whole.samples;
    let alternatives = alternatives.map(|alternative| DatasetPart {
        samples,
        ..alternative
    });
    [whole.clone()].into_iter().chain(alternatives).collect()
}

fn try_part(survey: &Survey<'_>, folder: &Path) -> Option<DatasetPart> {
    let classes = survey.children(folder);
    (!classes.is_empty() && non_class_content(classes).is_none())
        .then(|| build_part(survey, folder))
}

fn build_part(survey: &Survey<'_>, folder: &Path) -> DatasetPart {
    let classes = survey.children(folder).iter();
    DatasetPart {
        classes: classes
            .map(|subfolder| to_nfc(&file_name(subfolder)).into())
            .collect(),
        evidence: format!("{} has a folder for each class", quote_path(folder)),
        ..survey.folder_part(DataLayout::ClassFolders, folder, TaskFit::Guessed)
    }
}

/// If the names suggest that the folders are not classes, describes what they hold instead.
fn non_class_content(folders: &[PathBuf]) -> Option<&'static str> {
    let has_images = folders
        .iter()
        .any(|subfolder| paired::is_image_folder(subfolder));
    let has_labels = folders
        .iter()
        .any(|subfolder| has_label_word(&file_name(subfolder)));
    if are_splits(folders) {
        return Some("splits");
    }
    (has_images && (has_labels || folders.len() == 1)).then_some("images and their labels")
}

/// Reads all images under the folder, or those named in a list file. Classes are sorted by name.
pub(crate) fn read(request: &SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    request.check_only_classes()?;
    let (root, mut images) = match request.files.is_dir(request.path) {
        true => all_images(request)?,
        false => {
            let root = request.lookup().folder;
            let images = request.listed_images(&root)?;
            (root, images)
        }
    };
    let mut list = request.empty_list(&root);
    if let Some(pattern) = &request.spec.labels.label_name {
        paired::remove_masks(pattern, &mut images);
    }
    for image in images {
        let class = image.parent().and_then(|folder| folder.iter().next());
        let reason = || format!("{image:?} lies in no folder of a class in {root:?}");
        let class = class.ok_or_else(|| unusable(request.path, reason()))?;
        list.push_class(&class.to_string_lossy(), request.task);
        list.images.push(&image, 0);
    }
    list.class_names = classes::sorted_names(list.labels.texts());
    list.labels_are_names = true;
    Ok(list)
}

fn all_images(request: &SplitRequest<'_>) -> Result<(PathBuf, Vec<PathBuf>), ImagesError> {
    let (key, path) = (request.key, request.path.to_path_buf());
    let (root, classes) = find_classes(request.files, key, &path)?;
    let images = list_images_by_class(request.files, &root, &classes)?;
    // A folder without images is not a class.
    let non_empty = classes
        .into_iter()
        .zip(images)
        .filter(|(_, images)| !images.is_empty());
    let (classes, images): (Vec<PathBuf>, Vec<_>) = non_empty.unzip();
    if images.is_empty() {
        return Err(explain(
            request.files,
            request.path,
            ImagesError::NoImages { key, path },
        ));
    }
    if let Some(content) = non_class_content(&classes).filter(|_| !request.has_explicit_layout()) {
        let names = Vec::from_iter(classes.iter().map(|name| name.display().to_string()));
        let reason = format!(
            "its folders {} look like {content}, not like classes; `convoy new` finds the layout, and data.layout = \"class_folders\" takes them as classes",
            format_names(&names)
        );
        request
            .files
            .audit
            .reject_if_strict(unusable(&path, reason))?;
    }
    let names = classes.iter().map(|name| name.to_string_lossy());
    let by_name: BTreeMap<_, _> = names.zip(&classes).zip(images).collect();
    Ok((root.clone(), by_name.into_values().flatten().collect()))
}

/// The paths are relative to `root`.
fn list_images_by_class(
    files: &Files,
    root: &Path,
    classes: &[PathBuf],
) -> Result<Vec<Vec<PathBuf>>, ImagesError> {
    let list_class = |index: usize| {
        let class = &classes[index];
        let images = images_within(files, &root.join(class))?;
        Ok(Vec::from_iter(images.iter().map(|image| class.join(image))))
    };
    // List every folder even after an error, so that the first error is always the same.
    let Ok(lists) = parallel_map(THREADS, classes.len(), |index| {
        Ok::<_, Infallible>(list_class(index))
    });
    lists.into_iter().collect()
}

/// Returns the parent of the class folders, skipping wrapper folders from archives, and the class
/// folders' names.
fn find_classes(
    files: &Files,
    key: &'static str,
    folder: &Path,
) -> Result<(PathBuf, Vec<PathBuf>), ImagesError> {
    let mut root = folder.to_path_buf();
    let mut listing = entries(files, &root)?;
    while let ([only], true) = (&listing.folders[..], listing.images.is_empty()) {
        let inner = root.join(only);
        let inner_listing = entries(files, &inner)?;
        if inner_listing.folders.is_empty() {
            break;
        }
        (root, listing) = (inner, inner_listing);
    }
    let Entries {
        images, folders, ..
    } = listing;
    let path = folder.to_path_buf();
    if folders.is_empty() {
        return Err(match images.is_empty() {
            true => explain(files, folder, ImagesError::NoImages { key, path }),
            false => ImagesError::NoClasses { key, path },
        });
    }
    if folders.len() > 1 && folders.iter().all(|name| is_split(name)) {
        let names = folders.iter().map(|name| name.display().to_string());
        let splits = format_names(&names.collect::<Vec<_>>());
        return Err(ImagesError::Splits { key, path, splits });
    }
    Ok((root, folders))
}
