//! The supported on-disk dataset layouts. Each submodule recognises one layout from a listing of
//! the dataset's files ([`Survey`](super::recognition::Survey)), and reads it into a
//! [`SampleList`].
//!
//! **Invariant:** reading never guesses the layout. Either the spec names it, or the split's path
//! implies it by a rule that must not change, because stored jobs depend on it.

pub(crate) mod class_folders;
pub(crate) mod coco;
pub(crate) mod cvat;
pub(crate) mod label_studio;
pub(crate) mod labelme;
pub(crate) mod paired;
pub(crate) mod parquet;
pub(crate) mod table;
pub(crate) mod voc;
pub(crate) mod webdataset;
pub(crate) mod yolo;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, ImagesSpec};
use convoy_common::task::{Field, FieldKind, Task};

use super::error::{ImagesError, format_names, line_error, quote_truncated, unusable};
use super::folders::{self, has_extension};
use super::lookup::{FileLookup, parent};
use super::recognition::names::SplitRole;
use super::samples::cells::Cell;
use super::samples::{SampleList, box_format, classes};
use super::sheet::{self, FILE_COLUMNS, LABEL_COLUMNS, Sheet, column_name, non_empty_lines};
use super::sources::{self, Source};
use crate::files::Files;

/// Describes one split to read.
#[derive(Clone, Copy)]
pub(crate) struct SplitRequest<'a> {
    pub(crate) files: &'a Files,
    /// The spec key of `path`, for messages.
    pub(crate) key: &'static str,
    pub(crate) path: &'a Path,
    pub(crate) images: Option<&'a Path>,
    pub(crate) labels: Option<&'a Path>,
    pub(crate) subset: Option<&'a str>,
    pub(crate) spec: &'a ImagesSpec,
    pub(crate) task: &'a Task,
    /// Whether the spec gives `path` as a URL.
    pub(crate) is_url: bool,
}

impl SplitRequest<'_> {
    /// Whether the spec sets `data.layout`. If not, labels are read literally.
    pub(crate) fn has_explicit_layout(&self) -> bool {
        self.spec.layout.is_some()
    }

    /// Without an explicit layout, a URL yields the same samples and classes as it would for a
    /// classifier.
    fn reads_as_classifier(&self) -> bool {
        self.is_url && !self.has_explicit_layout() && takes_only_classes(self.task)
    }

    /// An empty list of images below `folder`.
    pub(crate) fn empty_list(&self, folder: &Path) -> SampleList {
        SampleList::new(
            &self.files.audit,
            self.path,
            folder,
            self.has_explicit_layout(),
        )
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
    ) -> Result<Option<PathBuf>, String> {
        let found = images.try_find(name)?;
        self.check_found(found, images, name)
    }

    fn check_found(
        &self,
        found: Option<PathBuf>,
        images: &FileLookup,
        name: &str,
    ) -> Result<Option<PathBuf>, String> {
        if found.is_none() && !self.spec.labels.skip_missing {
            return Err(images.missing_message(name));
        }
        if found.is_none() {
            self.files
                .audit
                .count("image", "named but not found, left out", || {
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
            // Further words may follow the name.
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
        let sheet = Sheet::open(self.files, self.path, !self.spec.labels.no_header)?;
        let column = self.image_column(&sheet)?;
        table::for_each_split_row(self, &sheet, &mut |_, row| {
            add(&sheet::scalar(&row[&column]).ok_or("there is no file name")?)
        })?;
        Ok(paths)
    }

    pub(crate) fn image_column(&self, sheet: &Sheet) -> Result<String, ImagesError> {
        let targets = Vec::from_iter(self.spec.labels.columns.values().flatten().cloned());
        let configured = self.spec.labels.image_column.as_ref();
        let is_usable = |name: &&String| {
            !sheet.types.has_images() || sheet.types.images.contains(&column_name(name))
        };
        if let Some(name) = configured.filter(|name| !is_usable(name)) {
            let reason = format!(
                "data.labels.image_column is {}, and the columns with images are {}; name one of them",
                quote_truncated(name),
                format_names(&sheet.types.images)
            );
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
                format!(
                    "the network takes {name:?}, and read in this way the data give only a class for each image; `convoy new` finds the layout that has it"
                ),
            )),
            None => Ok(()),
        }
    }
}

/// Whether the task needs only a class per image, as class folders provide.
pub(crate) fn takes_only_classes(task: &Task) -> bool {
    let mut fields = task.fields();
    fields.all(|field| matches!(field.kind, FieldKind::Class | FieldKind::View))
}

/// The target that `data.train_labels` refers to: the first mask or box target, or else the first
/// target.
pub(crate) fn main_target(task: &Task) -> Option<&Field> {
    let find = |predicate: fn(&FieldKind) -> bool| {
        task.targets.iter().find(|target| predicate(&target.kind))
    };
    find(|kind| is_mask(kind) || matches!(kind, FieldKind::Boxes { .. })).or(task.targets.first())
}

pub(crate) fn is_mask(kind: &FieldKind) -> bool {
    matches!(kind, FieldKind::Mask { .. } | FieldKind::Instances { .. })
}

/// Possible names of a field's column or folder, likeliest first. Conventional names apply only if
/// the field is the only one of its kind.
pub(crate) fn field_aliases(field: &Field, task: &Task) -> Vec<String> {
    let conventional: &[&str] = match field.kind {
        FieldKind::Class => &LABEL_COLUMNS,
        FieldKind::Classes => &["labels", "tags", "label"],
        FieldKind::Mask { .. } => &[
            "masks",
            "mask",
            "segmentationclass",
            "annotations",
            "labels",
        ],
        FieldKind::Instances { .. } => &["instances", "segmentationobject"],
        FieldKind::Boxes { .. } => &["objects", "boxes", "annotations", "labels"],
        FieldKind::Text { .. } | FieldKind::Numbers { .. } | FieldKind::Image | FieldKind::View => {
            &[]
        }
    };
    let is_same_kind =
        |other: &&Field| std::mem::discriminant(&other.kind) == std::mem::discriminant(&field.kind);
    let is_only = task.fields().filter(is_same_kind).count() == 1;
    let is_free = |name: &&&str| {
        is_only
            && task
                .fields()
                .all(|other| column_name(&other.name) != **name)
    };
    let field_name = column_name(&field.name);
    let plural = (!task.is_classifier).then(|| field_name.clone() + "s");
    let conventional = conventional
        .iter()
        .filter(is_free)
        .map(|name| (*name).to_owned());
    [field_name]
        .into_iter()
        .chain(plural)
        .chain(conventional)
        .collect()
}

pub(crate) fn read(request: SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    let (layout, path) = resolve_layout(&request)?;
    let request = &SplitRequest {
        path: &path,
        ..request
    };
    let mut list = match layout {
        DataLayout::ClassFolders => class_folders::read(request),
        DataLayout::Table if request.reads_as_classifier() => {
            table::read(request).map(|list| with_class_names(list, request))
        }
        DataLayout::Table => table::read(request),
        DataLayout::Webdataset => {
            webdataset::read(request).map(|list| with_class_names(list, request))
        }
        DataLayout::Parquet => parquet::read(request).map(|list| with_class_names(list, request)),
        DataLayout::PairedFiles | DataLayout::Yolo | DataLayout::Voc | DataLayout::Labelme => {
            paired::read(request)
        }
        DataLayout::Coco => coco::read(request),
        DataLayout::Cvat => cvat::read(request),
        DataLayout::LabelStudio => label_studio::read(request),
    }?;
    let has_own_subsets = request.spec.labels.split_column.is_some()
        || layout == DataLayout::Cvat
        || yolo::is_config(&path);
    if let Some(subset) = request.subset.filter(|_| !has_own_subsets) {
        let keep = in_subset(request, &list, subset, layout)?;
        list.retain(&keep);
    }
    if let Some(file) = &request.spec.labels.class_names {
        list.class_names = super::class_list::read(request.files, file)?.names;
    }
    if list.images.len() == 0 {
        let subset = request
            .subset
            .map(|name| format!(" in the subset {name:?}"));
        let reason = format!("it has no samples{}", subset.unwrap_or_default());
        let error = unusable(&list.path, reason);
        return Err(super::unsupported::explain(request.files, &path, error));
    }
    if request.files.audit.is_active() {
        super::stray_masks::check(request.files, &list.images);
        if matches!(layout, DataLayout::Table | DataLayout::Parquet)
            && request.spec.labels.box_format.is_none()
        {
            box_format::check_default(request.files, &list);
        }
        (0..list.images.len())
            .for_each(|index| request.files.audit.mark_used(&list.images.path(index)));
        for cell in &list.cells {
            if let Cell::File(name) = cell {
                request.files.audit.mark_used(&list.folder.join(name));
            }
        }
    }
    Ok(list)
}

/// For each image, whether it belongs to `subset`, which names either a `.txt` list or a folder.
fn in_subset(
    request: &SplitRequest<'_>,
    list: &SampleList,
    subset: &str,
    layout: DataLayout,
) -> Result<Vec<bool>, ImagesError> {
    let names = (0..list.images.len()).map(|index| list.images.name(index));
    if has_extension(Path::new(subset), &["txt"]) {
        let path = &request
            .spec
            .root
            .as_deref()
            .unwrap_or(parent(request.path))
            .join(subset);
        let listed = SplitRequest { path, ..*request }.listed_images(list.images.folder())?;
        let listed = BTreeSet::from_iter(listed.iter().map(PathBuf::as_path));
        return Ok(names.map(|name| listed.contains(name)).collect());
    }
    // Skip the class folder, which may have the same name as a split.
    let (skipped, is_split) = (
        usize::from(layout == DataLayout::ClassFolders),
        SplitRole::from_name(subset).is_some(),
    );
    let is_below = |name: &Path| {
        let mut folders = parent(name)
            .iter()
            .skip(skipped)
            .map(|folder| folder.to_string_lossy());
        folders
            .find(|folder| folder == subset || (is_split && SplitRole::from_name(folder).is_some()))
            .is_some_and(|folder| folder == subset)
    };
    Ok(names.map(is_below).collect())
}

/// Fills in missing class names as for a classifier, so that an archive has the same classes for
/// any network.
fn with_class_names(mut list: SampleList, request: &SplitRequest<'_>) -> SampleList {
    let is_unnamed = list.class_names.is_empty() && request.spec.labels.class_names.is_none();
    if is_unnamed && !request.task.is_classifier {
        list.class_names = classes::infer_names(list.labels.texts());
        list.labels_are_names = true;
    }
    list
}

/// Returns the split's layout, and the file or folder to read.
fn resolve_layout(request: &SplitRequest<'_>) -> Result<(DataLayout, PathBuf), ImagesError> {
    let (key, path) = (request.key, request.path);
    let Some(layout) = request.spec.layout else {
        let classifier = Task::classifier([0; 3], 0);
        let task = if request.reads_as_classifier() {
            &classifier
        } else {
            request.task
        };
        return implied_layout(request.files, key, path, task);
    };
    if !request.files.exists(path) && !path.to_string_lossy().contains(['*', '{']) {
        let path = path.to_path_buf();
        return Err(ImagesError::Missing { key, path });
    }
    // A split without class folders may have a table instead.
    let has_table = request.files.is_file(path) && !request.spec.labels.columns.is_empty();
    let inner_file = match layout {
        DataLayout::ClassFolders if has_table => return Ok((DataLayout::Table, path.into())),
        DataLayout::Table => sources::manifest_inside(request.files, path),
        DataLayout::Coco => coco::find_annotation_file(request.files, path),
        DataLayout::ClassFolders
        | DataLayout::Webdataset
        | DataLayout::Parquet
        | DataLayout::PairedFiles
        | DataLayout::Yolo
        | DataLayout::Voc
        | DataLayout::Labelme
        | DataLayout::Cvat
        | DataLayout::LabelStudio => None,
    };
    Ok((layout, inner_file.unwrap_or_else(|| path.to_path_buf())))
}

/// The layout that a path implies in a spec without `data.layout`, and the file or folder to read.
pub(crate) fn implied_layout(
    files: &Files,
    key: &'static str,
    path: &Path,
    task: &Task,
) -> Result<(DataLayout, PathBuf), ImagesError> {
    Ok(match sources::find(files, key, path)? {
        Source::Manifest(file) if sources::is_manifest(&file.to_string_lossy()) => {
            (DataLayout::Table, file)
        }
        _ if task.without_image => {
            let reason =
                "the network takes no images; name a .csv, .tsv or .jsonl file with its inputs";
            return Err(unusable(path, reason));
        }
        Source::Manifest(file) if task.is_classifier => (DataLayout::Table, file),
        Source::Manifest(file) if has_extension(&file, &["json"]) => (DataLayout::Coco, file),
        Source::Manifest(file) => (DataLayout::PairedFiles, file),
        Source::Shards(_) => (DataLayout::Webdataset, path.into()),
        Source::Tables(_) => (DataLayout::Parquet, path.into()),
        Source::Folders(folder) if task.is_classifier => (DataLayout::ClassFolders, folder),
        Source::Folders(folder) => {
            if let Some(file) = coco::find_annotation_file(files, &folder) {
                return Ok((DataLayout::Coco, file));
            }
            let has_classes = task.fields().any(|field| field.kind == FieldKind::Class)
                && paired::image_subfolder(files, &folder)?.is_none()
                && folders::entries(files, &folder)?.images.is_empty();
            match has_classes {
                true => (DataLayout::ClassFolders, folder),
                false => (DataLayout::PairedFiles, folder),
            }
        }
    })
}
