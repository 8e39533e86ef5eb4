//! Reads datasets with one folder of images per class, like torchvision's `ImageFolder`.
//!
//! ```text
//! train/cat/1.jpg         class "cat"
//! train/dog/pups/2.jpg    class "dog": deeper folders don't matter
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use convoy_inputs::parallel_map;

use super::{SplitRequest, paired};
use crate::files::Files;
use crate::images::error::{ImagesError, format_names, invalid, unusable};
use crate::images::folders::{Entries, entries, images_within, is_junk_name, is_split};
use crate::images::lookup::file_name;
use crate::images::names::{are_splits, has_label_word};
use crate::images::samples::{SampleList, classes};
use crate::images::unsupported::explain;

/// Folders are listed in parallel to hide a file server's latency.
const THREADS: usize = 8;

/// If the names suggest that the folders are not classes, describes what they hold instead.
pub fn non_class_content(folders: &[PathBuf]) -> Option<&'static str> {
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
        let reason = || format!("{image:?} is not in a class folder of {root:?}");
        let class = class.ok_or_else(|| unusable(request.path, reason()))?;
        list.push_class(&class.to_string_lossy(), request.task);
        list.images.push(&image, 0);
    }
    list.class_names = classes::sorted_names(list.labels.texts());
    list.labels_are_names = true;
    Ok(list)
}

/// Returns the parent of the class folders, and all images relative to it, ordered by class.
fn all_images(request: &SplitRequest<'_>) -> Result<(PathBuf, Vec<PathBuf>), ImagesError> {
    let files = request.files;
    let (key, path) = (request.key, request.path.to_path_buf());
    let (root, classes) = find_classes(files, key, &path)?;
    let images = list_images_by_class(files, &root, &classes)?;
    // A folder without images is not a class. If it has other files, those are reported as unused.
    for (class, images) in classes.iter().zip(&images) {
        let folder = root.join(class);
        let keep = |name: &Path, _| !is_junk_name(&name.to_string_lossy());
        if images.is_empty() && files.entries(&folder, keep).is_ok_and(|all| all.is_empty()) {
            let example = || format!("{:?}", Path::new(&*file_name(&root)).join(class));
            files
                .audit
                .count("class folder", "skipped (empty)", example);
        }
    }
    let non_empty = classes
        .into_iter()
        .zip(images)
        .filter(|(_, images)| !images.is_empty());
    let (classes, images): (Vec<PathBuf>, Vec<_>) = non_empty.unzip();
    if images.is_empty() {
        return Err(explain(
            files,
            request.path,
            ImagesError::no_images(key, &path),
        ));
    }
    if !request.has_explicit_layout()
        && let Some(content) = non_class_content(&classes)
    {
        let names = Vec::from_iter(classes.iter().map(|name| name.display().to_string()));
        let reason = invalid(format!(
            "its folders {} look like {content}, not like classes",
            format_names(&names)
        ))
        .hint(
            "run `convoy new` to detect the layout, or set data.layout = \"class_folders\" \
                 if they are classes",
        );
        files.audit.reject_if_strict(unusable(&path, reason))?;
    }
    // Order the classes by their names as text. The path in the key keeps two folders apart whose
    // names differ only in bytes that are not UTF-8.
    let names = classes.iter().map(|name| name.to_string_lossy());
    let by_name: BTreeMap<_, _> = names.zip(&classes).zip(images).collect();
    Ok((root.clone(), by_name.into_values().flatten().collect()))
}

/// Lists the images in each of the `classes` folders. The paths are relative to `root`.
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
    // List every folder even after an error, so that the reported error does not depend on thread
    // timing.
    let Ok(lists) = parallel_map(THREADS, classes.len(), |index| {
        Ok::<_, !>(list_class(index))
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
    // Descend while a folder has exactly one subfolder and no images. Stop at a subfolder that has
    // no subfolders itself: that is a class, not a wrapper.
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
    if folders.is_empty() {
        return Err(match images.is_empty() {
            true => explain(files, folder, ImagesError::no_images(key, folder)),
            false => ImagesError::no_classes(key, folder),
        });
    }
    if folders.len() > 1 && folders.iter().all(|name| is_split(name)) {
        let names = folders.iter().map(|name| name.display().to_string());
        let splits = format_names(&names.collect::<Vec<_>>());
        return Err(ImagesError::holds_splits(key, folder, &splits));
    }
    Ok((root, folders))
}
