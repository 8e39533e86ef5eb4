//! The images of a split, folder by folder, and where their label files lie.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;

use super::{images_in, is_of_images, remove_masks, shared_name};
use crate::files;
use crate::images::error::{ImagesError, unusable};
use crate::images::folders::{entries, has_extension, images_within, is_left_behind};
use crate::images::layouts::{Request, yolo};
use crate::images::lookup::{parent, stem};
use crate::images::sheet::column_name;
use crate::images::sources::{fits, wildcard};

pub(crate) struct ImageSet {
    pub(crate) images: PathBuf,
    /// By their paths from that folder.
    pub(crate) files: Vec<PathBuf>,
    /// The folder that mirrors it with the files of the main target, if the spec says which.
    pub(crate) labels: Option<PathBuf>,
}

impl ImageSet {
    /// The folder that is called as one of images; that of a split may lie within it.
    fn top(&self) -> Option<&Path> {
        let mut above = self.images.ancestors().take(2);
        above.find(|folder| is_of_images(folder))
    }

    /// Where the folders of targets lie.
    pub(super) fn root(&self) -> &Path {
        self.top().map_or(&self.images, parent)
    }

    /// The folders that mirror its images in those of these names beside them.
    pub(super) fn folders_named(&self, names: &[String]) -> Result<Vec<PathBuf>, ImagesError> {
        let within = self
            .top()
            .and_then(|top| self.images.strip_prefix(top).ok());
        let siblings = entries(&Path::new(".").join(self.root()))?.folders;
        let called = |name: &String| {
            let mut siblings = siblings.iter();
            let folder = siblings.find(|one| column_name(&one.to_string_lossy()) == *name)?;
            Some(
                self.root()
                    .join(folder)
                    .join(within.unwrap_or(Path::new(""))),
            )
        };
        Ok(names.iter().filter_map(called).collect())
    }
}

pub(crate) fn sets(request: &Request<'_>) -> Result<Vec<ImageSet>, ImagesError> {
    let (path, labels) = (request.path, request.labels.map(Path::to_path_buf));
    let set = |images: &Path, files| ImageSet {
        images: images.to_path_buf(),
        files,
        labels: labels.clone(),
    };
    if yolo::is_config(path) {
        return yolo::sets(request);
    }
    if files::is_file(path)
        && !has_extension(
            path,
            &["txt", "csv", "tsv", "jsonl", "ndjson", "json", "parquet"],
        )
    {
        return Ok(vec![set(
            parent(path),
            vec![path.file_name().unwrap_or_default().into()],
        )]);
    }
    if files::is_file(path) {
        let images = request
            .images
            .map_or_else(|| images_near(path), |images| Ok(images.into()))?;
        return Ok(vec![set(&images, request.listed_images(&images)?)]);
    }
    if !files::is_dir(path) {
        let labels_of = |text: &str| {
            Some(PathBuf::from(
                request.labels?.to_string_lossy().replacen('*', text, 1),
            ))
        };
        let mut folders = matching_folders(path)?;
        // The pattern may also fit the folders of the masks.
        let masks = folders
            .iter()
            .filter_map(|(text, images)| labels_of(text).filter(|own| own != images));
        let masks = BTreeSet::from_iter(masks);
        folders.retain(|(_, images)| !masks.contains(images));
        let of_match = |(text, images): (String, _)| folder_set(request, images, labels_of(&text));
        return folders.into_iter().map(of_match).collect();
    }
    let is_guessed = labels.is_none() && request.spec.layout != Some(DataLayout::Labelme);
    let inner = if is_guessed { images_in(path)? } else { None };
    Ok(vec![folder_set(
        request,
        inner.unwrap_or_else(|| path.into()),
        labels,
    )?])
}

/// For a list of Pascal VOC: `ImageSets/Main/train.txt`.
fn images_near(list: &Path) -> Result<PathBuf, ImagesError> {
    let beside = Path::new(".").join(list).with_file_name("");
    let images = ["", "..", "../.."]
        .iter()
        .find_map(|up| images_in(&beside.join(up)).ok()?);
    images.ok_or_else(|| {
        let reason = "there is no folder \"JPEGImages\" or \"images\" beside it, or up to two folders above; name the folder of its images in data.train_images or data.test_images";
        unusable(list, reason)
    })
}

/// All images below a folder that are no masks.
fn folder_set(
    request: &Request<'_>,
    images: PathBuf,
    labels: Option<PathBuf>,
) -> Result<ImageSet, ImagesError> {
    let keys = &request.spec.labels;
    let inside = labels
        .as_ref()
        .and_then(|labels| labels.strip_prefix(&images).ok());
    let is_beside = inside.map_or(labels.is_none(), |inside| inside == Path::new(""));
    let is_mask =
        |file: &PathBuf| !is_beside && inside.is_some_and(|inside| file.starts_with(inside));
    let is_named = |file: &PathBuf| {
        keys.image_name
            .as_ref()
            .is_none_or(|name| shared_name(name, &stem(file)).is_some())
    };
    let mut files = images_within(&images)?;
    files.retain(|file| is_named(file) && !is_mask(file));
    if let Some(pattern) = keys.label_name.as_ref().filter(|_| is_beside) {
        remove_masks(pattern, &mut files);
    }
    Ok(ImageSet {
        images,
        files,
        labels,
    })
}

/// The folders and archives of a path with a `*` in one of its names, each with what that stands for.
fn matching_folders(pattern: &Path) -> Result<Vec<(String, PathBuf)>, ImagesError> {
    let has_star = |above: &&Path| {
        above
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().contains(&b'*'))
    };
    let Some(starred) = pattern.ancestors().find(has_star) else {
        return Err(unusable(pattern, "it is no folder"));
    };
    let (folder, rest) = (
        parent(starred),
        pattern.strip_prefix(starred).unwrap_or(pattern),
    );
    let name = starred.file_name().unwrap_or_default().to_string_lossy();
    let keep = |own: &Path, _| {
        fits(&name, &own.to_string_lossy()) && !is_left_behind(&own.to_string_lossy())
    };
    let mut names = files::entries(folder, keep).map_err(ImagesError::io(folder))?;
    names.sort_unstable();
    let mut found = Vec::new();
    for (own, _) in names {
        let path: PathBuf = folder.join(&own).join(rest).components().collect();
        crate::images::located::check_archive(&path)?;
        let text = wildcard(&name, &own.to_string_lossy()).map(str::to_owned);
        found.extend(
            text.filter(|_| files::is_dir(&path))
                .map(|text| (text, path)),
        );
    }
    Ok(found)
}
