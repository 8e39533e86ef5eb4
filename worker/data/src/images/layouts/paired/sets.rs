//! Finds the images of one split for layouts in which each image is paired with its own label
//! files. The result is one set of images per image folder, each with the location of its label
//! files.
//!
//! The split's path may be:
//!
//! ```text
//! data.yaml                   a YOLO config: a set for each folder of its images
//! a.jpg                       a single image
//! ImageSets/Main/train.txt    a list of image names
//! cities/*/images             a pattern: a set for each matching folder
//! train                       a folder of images, or a folder that contains `images`
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;

use super::{image_subfolder, is_image_folder, remove_masks, shared_name};
use crate::files::Files;
use crate::images::error::{ImagesError, invalid, unusable};
use crate::images::folders::{entries, has_extension, images_within, is_junk_name};
use crate::images::layouts::{SplitRequest, yolo};
use crate::images::lookup::{parent, stem};
use crate::images::sheet::column_name;
use crate::images::sources::{matches_pattern, wildcard_match};

/// The images under one folder, and where their label files are.
pub struct ImageSet {
    /// The image folder.
    pub images: PathBuf,
    /// Relative to `images`.
    pub files: Vec<PathBuf>,
    /// The parallel folder with the main target's files, if the spec names one.
    pub labels: Option<PathBuf>,
}

impl ImageSet {
    /// The folder with a name like `images`: either this set's folder or, as for `images/train`,
    /// its parent.
    fn image_root(&self) -> Option<&Path> {
        let mut ancestors = self.images.ancestors().take(2);
        ancestors.find(|folder| is_image_folder(folder))
    }

    /// The folder that contains both the image folder and the label folders.
    pub(super) fn root(&self) -> &Path {
        self.image_root().map_or(&self.images, parent)
    }

    /// For each of `names` that exists next to the image folder, the parallel path: `masks/train`
    /// for `images/train`.
    pub(super) fn folders_named(
        &self,
        files: &Files,
        names: &[String],
    ) -> Result<Vec<PathBuf>, ImagesError> {
        let relative = self
            .image_root()
            .and_then(|image_root| self.images.strip_prefix(image_root).ok());
        let siblings = entries(files, &Path::new(".").join(self.root()))?.folders;
        let find_sibling = |name: &String| {
            let mut siblings = siblings.iter();
            let folder =
                siblings.find(|sibling| column_name(&sibling.to_string_lossy()) == *name)?;
            Some(
                self.root()
                    .join(folder)
                    .join(relative.unwrap_or(Path::new(""))),
            )
        };
        Ok(names.iter().filter_map(find_sibling).collect())
    }
}

pub(crate) fn find_image_sets(request: &SplitRequest<'_>) -> Result<Vec<ImageSet>, ImagesError> {
    let (path, labels) = (request.path, request.labels.map(Path::to_path_buf));
    let set = |images: &Path, files| ImageSet {
        images: images.to_path_buf(),
        files,
        labels: labels.clone(),
    };
    // The cases follow the order of the list at the top of this file.
    if yolo::is_config(path) {
        return yolo::image_sets(request);
    }
    let list_extensions = ["txt", "csv", "tsv", "jsonl", "ndjson", "json", "parquet"];
    if request.files.is_file(path) && !has_extension(path, &list_extensions) {
        return Ok(vec![set(
            parent(path),
            vec![path.file_name().unwrap_or_default().into()],
        )]);
    }
    if request.files.is_file(path) {
        let images = request.images.map_or_else(
            || images_near(request.files, path),
            |images| Ok(images.into()),
        )?;
        return Ok(vec![set(&images, request.listed_images(&images)?)]);
    }
    if !request.files.is_dir(path) {
        // A `*` in the label path stands for the same text as the `*` in the image path.
        let labels_for = |capture: &str| {
            Some(PathBuf::from(
                request.labels?.to_string_lossy().replacen('*', capture, 1),
            ))
        };
        let mut folders = matching_folders(request.files, path)?;
        // The pattern may also match the mask folders.
        let masks = folders
            .iter()
            .filter_map(|(capture, images)| labels_for(capture).filter(|folder| folder != images));
        let masks = BTreeSet::from_iter(masks);
        folders.retain(|(_, images)| !masks.contains(images));
        let to_set =
            |(capture, images): (String, _)| folder_set(request, images, labels_for(&capture));
        return folders.into_iter().map(to_set).collect();
    }
    // A folder: use its `images` subfolder, unless the spec names a label folder or the layout is
    // LabelMe.
    let may_descend = labels.is_none() && request.spec.layout != Some(DataLayout::Labelme);
    let inner = if may_descend {
        image_subfolder(request.files, path)?
    } else {
        None
    };
    Ok(vec![folder_set(
        request,
        inner.unwrap_or_else(|| path.into()),
        labels,
    )?])
}

/// Finds the image folder for a Pascal VOC list such as `ImageSets/Main/train.txt`.
fn images_near(files: &Files, list: &Path) -> Result<PathBuf, ImagesError> {
    let list_folder = Path::new(".").join(list).with_file_name("");
    let images = ["", "..", "../.."]
        .iter()
        .find_map(|up| image_subfolder(files, &list_folder.join(up)).ok()?);
    images.ok_or_else(|| {
        let reason = invalid(
            "there is no folder \"JPEGImages\" or \"images\" beside this image list, or up to \
             two levels above it",
        )
        .hint("set data.train_images or data.test_images to the image folder");
        unusable(list, reason)
    })
}

/// All images under a folder, excluding masks.
fn folder_set(
    request: &SplitRequest<'_>,
    images: PathBuf,
    labels: Option<PathBuf>,
) -> Result<ImageSet, ImagesError> {
    let spec = &request.spec.labels;
    // The label folder relative to the image folder, if it is inside it.
    let nested_labels = labels
        .as_ref()
        .and_then(|labels| labels.strip_prefix(&images).ok());
    // Masks in a subfolder are recognised by their path, and masks among the images by their name.
    let shares_folder = labels.is_none() || nested_labels == Some(Path::new(""));
    let is_mask = |file: &PathBuf| {
        !shares_folder && nested_labels.is_some_and(|folder| file.starts_with(folder))
    };
    let matches_pattern = |file: &PathBuf| {
        spec.image_name
            .as_ref()
            .is_none_or(|name| shared_name(name, &stem(file)).is_some())
    };
    let mut files = images_within(request.files, &images)?;
    files.retain(|file| matches_pattern(file) && !is_mask(file));
    if shares_folder && let Some(pattern) = &spec.label_name {
        remove_masks(pattern, &mut files);
    }
    Ok(ImageSet {
        images,
        files,
        labels,
    })
}

/// Expands a path with a `*` in one component. Returns `(text matched by the *, path)` for each
/// folder or archive.
fn matching_folders(files: &Files, pattern: &Path) -> Result<Vec<(String, PathBuf)>, ImagesError> {
    let has_star = |ancestor: &&Path| {
        ancestor
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().contains(&b'*'))
    };
    let Some(starred) = pattern.ancestors().find(has_star) else {
        return Err(unusable(pattern, "it is not a folder"));
    };
    // For `cities/*/images`, `folder` is `cities`, `name` is `*` and `rest` is `images`.
    let (folder, rest) = (
        parent(starred),
        pattern.strip_prefix(starred).unwrap_or(pattern),
    );
    let name = starred.file_name().unwrap_or_default().to_string_lossy();
    let keep = |entry: &Path, _| {
        matches_pattern(&name, &entry.to_string_lossy()) && !is_junk_name(&entry.to_string_lossy())
    };
    let mut names = files
        .entries(folder, keep)
        .map_err(ImagesError::io(folder))?;
    names.sort_unstable();
    let mut matches = Vec::new();
    for (entry, _) in names {
        let path: PathBuf = folder.join(&entry).join(rest).components().collect();
        files.check_archive(&path)?;
        let capture = wildcard_match(&name, &entry.to_string_lossy()).map(str::to_owned);
        matches.extend(
            capture
                .filter(|_| files.is_dir(&path))
                .map(|capture| (capture, path)),
        );
    }
    Ok(matches)
}
