//! A folder of images for each class, as torchvision's `ImageFolder` has them.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use convoy_common::spec::DataLayout;
use convoy_common::task::FieldKind;

use super::{Request, paired, takes_only_classes};
use crate::files::{self, Files, audit};
use crate::images::error::{ImagesError, listed, unusable};
use crate::images::folders::{Entries, entries, images_within, is_split};
use crate::images::lookup::{composed, file_name};
use crate::images::recognition::names::{are_splits, has_label_word, shown};
use crate::images::recognition::{Fit, Part, Survey};
use crate::images::samples::{SampleList, classes};
use crate::images::unsupported::explain;

/// Folders that are read at a time: a file server takes its time for each.
const THREADS: usize = 8;

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    let has_class = survey
        .task
        .fields()
        .any(|field| field.kind == FieldKind::Class);
    if !has_class || !takes_only_classes(survey.task) {
        return Vec::new();
    }
    let top = unwrapped(survey, Path::new(""));
    let parts = match survey.split_folders(top) {
        Some(splits) if !has_splits_in_each(survey, top) => {
            let of_split = |split| part(survey, unwrapped(survey, split));
            splits.into_iter().filter_map(of_split).collect()
        }
        Some(_) | None => without_split_folders(survey, top),
    };
    let is_forced = survey.choices.layout == Some(DataLayout::ClassFolders);
    match parts.is_empty() && is_forced {
        true => vec![described(survey, Path::new(""))],
        false => parts,
    }
}

/// An archive or a download may have put folders around the classes.
fn unwrapped<'s>(survey: &'s Survey<'_>, mut folder: &'s Path) -> &'s Path {
    loop {
        let children = survey.children(folder);
        let is_wrapper = |child: &&PathBuf| {
            let holds_most =
                2 * survey.images_below(child).len() > survey.images_below(folder).len();
            // Kaggle's archives may hold a copy of the dataset beside its classes.
            let is_beside = |inner: &PathBuf| {
                children
                    .binary_search(&folder.join(&*file_name(inner)))
                    .is_ok()
            };
            let inner = survey.children(child);
            let is_copy =
                inner.len() > 1 && inner.len() + 1 == children.len() && inner.iter().all(is_beside);
            children.len() == 1 || is_copy || (holds_most && paired::is_of_images(child))
        };
        let inner = children.iter().find(is_wrapper);
        match inner.filter(|inner| !survey.children(inner).is_empty()) {
            Some(inner) if !are_splits(children) => folder = inner,
            Some(_) | None => return folder,
        }
    }
}

/// As in `cats/train` and `cats/test`.
fn has_splits_in_each(survey: &Survey<'_>, folder: &Path) -> bool {
    let classes = survey.children(folder);
    let has_splits = |class: &PathBuf| {
        let splits = survey.children(class);
        are_splits(splits) && splits.iter().all(|one| survey.children(one).is_empty())
    };
    classes.len() > 1 && !are_splits(classes) && classes.iter().all(has_splits)
}

fn without_split_folders(survey: &Survey<'_>, top: &Path) -> Vec<Part> {
    let Some(whole) = part(survey, top) else {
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
    // The classes may be one level deeper: in nearly the only folder, or in each of several.
    let are_alike = children.iter().all(|one| names(one) == names(&children[0]));
    let is_rival = |child: &&PathBuf| {
        let holds_most = 10 * survey.images_below(child).len() >= 9 * whole.samples;
        survey.children(child).len() > 1 && (are_alike || holds_most)
    };
    let rivals = children.iter().filter(is_rival).take(3);
    let rivals = rivals.filter_map(|child| part(survey, child));
    let samples = whole.samples;
    let rivals = rivals.map(|rival| Part { samples, ..rival });
    [whole.clone()].into_iter().chain(rivals).collect()
}

fn part(survey: &Survey<'_>, folder: &Path) -> Option<Part> {
    let classes = survey.children(folder);
    (!classes.is_empty() && why_not_classes(classes).is_none()).then(|| described(survey, folder))
}

fn described(survey: &Survey<'_>, folder: &Path) -> Part {
    let classes = survey.children(folder).iter();
    Part {
        classes: classes
            .map(|one| composed(&file_name(one)).into())
            .collect(),
        evidence: format!("{} has a folder for each class", shown(folder)),
        ..survey.part_of_folder(DataLayout::ClassFolders, folder, Fit::Guessed)
    }
}

/// What folders of these names hold, if their names say that it is no class.
fn why_not_classes(folders: &[PathBuf]) -> Option<&'static str> {
    let has_images = folders.iter().any(|one| paired::is_of_images(one));
    let has_labels = folders.iter().any(|one| has_label_word(&file_name(one)));
    if are_splits(folders) {
        return Some("splits");
    }
    (has_images && (has_labels || folders.len() == 1)).then_some("images and their labels")
}

/// All images below the folder, or those that a list names. Classes are sorted by name.
pub(crate) fn read(request: &Request<'_>) -> Result<SampleList, ImagesError> {
    request.check_only_classes()?;
    let (root, mut images) = match files::is_dir(request.path) {
        true => all_images(request)?,
        false => {
            let root = request.lookup().folder;
            let images = request.listed_images(&root)?;
            (root, images)
        }
    };
    let mut list = request.list(&root);
    if let Some(pattern) = &request.spec.labels.label_name {
        paired::remove_masks(pattern, &mut images);
    }
    for image in images {
        let class = image.parent().and_then(|folder| folder.iter().next());
        let reason = || format!("{image:?} lies in no folder of a class in {root:?}");
        let class = class.ok_or_else(|| unusable(request.path, reason()))?;
        list.push_class(&class.to_string_lossy(), request.task);
        list.files.push(&image, 0);
    }
    list.class_names = classes::sorted(list.labels.texts());
    list.are_names = true;
    Ok(list)
}

fn all_images(request: &Request<'_>) -> Result<(PathBuf, Vec<PathBuf>), ImagesError> {
    let (key, path) = (request.key, request.path.to_path_buf());
    let (root, classes) = find_classes(key, &path)?;
    let images = images_of(&root, &classes)?;
    // A folder without images is no class.
    let filled = classes
        .into_iter()
        .zip(images)
        .filter(|(_, images)| !images.is_empty());
    let (classes, images): (Vec<PathBuf>, Vec<_>) = filled.unzip();
    if images.is_empty() {
        return Err(explain(request.path, ImagesError::NoImages { key, path }));
    }
    if let Some(content) = why_not_classes(&classes).filter(|_| !request.is_declared()) {
        let names = Vec::from_iter(classes.iter().map(|name| name.display().to_string()));
        let reason = format!(
            "its folders {} look like {content}, not like classes; `convoy new` finds the layout, and data.layout = \"class_folders\" takes them as classes",
            listed(&names)
        );
        audit::refuse(unusable(&path, reason))?;
    }
    let names = classes.iter().map(|name| name.to_string_lossy());
    let by_name: BTreeMap<_, _> = names.zip(&classes).zip(images).collect();
    Ok((root.clone(), by_name.into_values().flatten().collect()))
}

/// Of each class, by their paths from `root`.
fn images_of(root: &Path, classes: &[PathBuf]) -> Result<Vec<Vec<PathBuf>>, ImagesError> {
    let at_a_time = classes.len().div_ceil(THREADS).max(1);
    let source = &Files::current();
    let of_class = |class: &PathBuf| {
        let images = images_within(&root.join(class))?;
        Ok(Vec::from_iter(images.iter().map(|image| class.join(image))))
    };
    let of_part = |part: &[PathBuf]| -> Result<Vec<_>, ImagesError> {
        source.scope(|| part.iter().map(of_class).collect())
    };
    thread::scope(|scope| {
        let parts = classes.chunks(at_a_time);
        let threads = Vec::from_iter(parts.map(|part| scope.spawn(move || of_part(part))));
        let mut all = Vec::with_capacity(classes.len());
        for thread in threads {
            let images = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            all.append(&mut images?);
        }
        Ok(all)
    })
}

/// The folder that holds the folders of the classes, and their names: an archive may have put one around them.
fn find_classes(key: &'static str, folder: &Path) -> Result<(PathBuf, Vec<PathBuf>), ImagesError> {
    let mut root = folder.to_path_buf();
    let mut found = entries(&root)?;
    while let ([only], true) = (&found.folders[..], found.images.is_empty()) {
        let inner = root.join(only);
        let within = entries(&inner)?;
        if within.folders.is_empty() {
            break;
        }
        (root, found) = (inner, within);
    }
    let Entries {
        images, folders, ..
    } = found;
    let path = folder.to_path_buf();
    if folders.is_empty() {
        return Err(match images.is_empty() {
            true => explain(folder, ImagesError::NoImages { key, path }),
            false => ImagesError::NoClasses { key, path },
        });
    }
    if folders.len() > 1 && folders.iter().all(|name| is_split(name)) {
        let names = folders.iter().map(|name| name.display().to_string());
        let splits = listed(&names.collect::<Vec<_>>());
        return Err(ImagesError::Splits { key, path, splits });
    }
    Ok((root, folders))
}
