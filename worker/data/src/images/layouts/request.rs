//! The request that is passed to the reader of a dataset layout (such as class folders or COCO) to
//! read one split, and the lookups that several readers share.

use std::path::{Path, PathBuf};

use convoy_common::spec::ImagesSpec;
use convoy_common::task::{Field, FieldKind, Task};

use super::{table, takes_only_classes};
use crate::files::Files;
use crate::images::error::{
    ImagesError, Reason, format_names, invalid, line_error, quote_truncated, unusable,
};
use crate::images::folders::has_extension;
use crate::images::lookup::{FileLookup, parent};
use crate::images::samples::SampleList;
use crate::images::sheet::{self, FILE_COLUMNS, Sheet, column_name, non_empty_lines};

/// Describes one split to read.
#[derive(Clone, Copy)]
pub struct SplitRequest<'a> {
    pub files: &'a Files,
    /// The spec key of `path`, for messages.
    pub key: &'static str,
    /// The split's file, folder or pattern, such as the value of `data.train`.
    pub path: &'a Path,
    /// The image folder, if the spec names one, as in `data.train_images`.
    pub images: Option<&'a Path>,
    /// The label folder, if the spec names one, as in `data.train_labels`.
    pub labels: Option<&'a Path>,
    /// Selects a part of the samples at `path`, as in `data.labels.train_subset`.
    pub subset: Option<&'a str>,
    pub spec: &'a ImagesSpec,
    pub task: &'a Task,
    /// Whether the spec gives `path` as a URL.
    pub is_url: bool,
}

impl SplitRequest<'_> {
    /// Whether the spec sets `data.layout`. If not, readers take names and labels literally, as
    /// earlier releases did, so that existing jobs keep their samples.
    pub(crate) fn has_explicit_layout(&self) -> bool {
        self.spec.layout.is_some()
    }

    /// Whether to read the data exactly as a classifier would, with the same samples and classes.
    /// That is done for a URL without an explicit layout, if the model needs only classes.
    pub(super) fn reads_as_classifier(&self) -> bool {
        self.is_url && !self.has_explicit_layout() && takes_only_classes(self.task)
    }

    /// An empty list of images below `folder`.
    pub(crate) fn empty_list(&self, folder: &Path) -> SampleList {
        let has_explicit_layout = self.has_explicit_layout();
        let mut list = SampleList::new(&self.files.audit, self.path, folder, has_explicit_layout);
        list.labels.has_numeric_labels = self.spec.labels.numeric_labels;
        list
    }

    /// Opens a table. Its header is the first line that names the image column.
    pub(crate) fn open_sheet(&self, path: &Path) -> Result<Sheet, ImagesError> {
        let mut sheet = Sheet::open(self.files, path, !self.spec.labels.no_header)?;
        match &self.spec.labels.image_column {
            _ if self.task.without_image => {}
            Some(name) => sheet.skip_to_column(&[name])?,
            None => sheet.skip_to_column(&FILE_COLUMNS)?,
        }
        Ok(sheet)
    }

    /// Creates a resolver for the image names in the file at `path`.
    pub(crate) fn lookup(&self) -> FileLookup {
        FileLookup::new(self.files, self.images.unwrap_or(parent(self.path)))
    }

    /// Resolves an image name to its file. `None` if it is missing and the spec sets
    /// `skip_missing`.
    pub(crate) fn find_image(
        &self,
        images: &mut FileLookup,
        name: &str,
    ) -> Result<Option<PathBuf>, Reason> {
        let found = images.try_find(name)?;
        self.check_found(found, images, name)
    }

    /// Passes `found` through. A missing image is an error, or only reported with `skip_missing`.
    fn check_found(
        &self,
        found: Option<PathBuf>,
        images: &FileLookup,
        name: &str,
    ) -> Result<Option<PathBuf>, Reason> {
        if found.is_none() && !self.spec.labels.skip_missing {
            return Err(images.missing_file(name).into());
        }
        if found.is_none() {
            self.files
                .audit
                .count("image", "skipped (file not found)", || {
                    quote_truncated(name)
                });
        }
        Ok(found)
    }

    /// Reads the image list at `path`, and returns paths relative to `folder`.
    pub(crate) fn listed_images(&self, folder: &Path) -> Result<Vec<PathBuf>, ImagesError> {
        let (mut images, mut paths) = (FileLookup::new(self.files, folder), Vec::new());
        images.prefers_last = !self.has_explicit_layout();
        let mut add = |name: &str| {
            // If the whole line is not a file name, try its first word: a label may follow it.
            let file = match images.try_find_within(name)? {
                None => images.try_find_within(sheet::first_word(name))?,
                file => file,
            };
            paths.extend(self.check_found(file, &images, name)?);
            Ok(())
        };
        if has_extension(self.path, &["txt"]) {
            let text = sheet::read_text(self.files, self.path)?;
            for (line, name) in non_empty_lines(&text).filter(|(_, name)| !name.starts_with("# ")) {
                add(name).map_err(|reason| line_error(self.path, line, reason))?;
            }
            return Ok(paths);
        }
        let sheet = self.open_sheet(self.path)?;
        let column = self.image_column(&sheet)?;
        table::for_each_split_row(self, &sheet, &mut |_, row| {
            add(&sheet::scalar(&row[&column]).ok_or("the row has no image file name")?)
        })?;
        Ok(paths)
    }

    /// The column with the images: `data.labels.image_column`, or else the likeliest column of
    /// embedded images, or else one of [`FILE_COLUMNS`].
    pub(crate) fn image_column(&self, sheet: &Sheet) -> Result<String, ImagesError> {
        let targets = Vec::from_iter(self.spec.labels.columns.values().flatten().cloned());
        let configured = self.spec.labels.image_column.as_ref();
        // In a table with embedded images, only a column of such images can be used.
        let is_usable = |name: &&String| {
            !sheet.types.has_images() || sheet.types.images.contains(&column_name(name))
        };
        if let Some(name) = configured.filter(|name| !is_usable(name)) {
            let reason = invalid(format!(
                "data.labels.image_column = {} is not a column with images",
                quote_truncated(name)
            ))
            .hint(format!(
                "set it to one of {}",
                format_names(&sheet.types.images)
            ));
            self.files
                .audit
                .reject_if_new_job(unusable(self.path, reason))?;
        }
        match configured
            .filter(is_usable)
            .or(sheet.types.input_column(&targets))
        {
            Some(name) => sheet.require_column(&[name], "image_column"),
            None => sheet.require_column(&FILE_COLUMNS, "image_column"),
        }
    }

    /// Fails if the task needs more than a class per image. For layouts that provide only classes.
    pub(crate) fn check_only_classes(&self) -> Result<(), ImagesError> {
        let mut fields = self.task.fields();
        match fields.find(|field| !matches!(field.kind, FieldKind::Class | FieldKind::View)) {
            Some(Field { name, .. }) => Err(unusable(
                self.path,
                invalid(format!(
                    "the model needs {name:?}, but this layout provides only one class per \
                         image"
                ))
                .hint("run `convoy new` to detect the right layout"),
            )),
            None => Ok(()),
        }
    }
}
