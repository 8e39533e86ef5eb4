//! Reads layouts in which each image has its own label files, paired with it by name. YOLO, Pascal
//! VOC and LabelMe work this way. Each field (input or target) of the task has its own file:
//!
//! ```text
//! images/train/a.jpg    the image
//! masks/train/a.png     its mask, in a parallel folder
//! images/train/a.txt    its boxes, next to the image
//! ```

mod patterns;
mod sets;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, LabelsSpec};
use convoy_common::task::{Field, FieldKind};

use self::patterns::shared_name;
use super::table::columns::check_complete;
use super::{SplitRequest, field_aliases, is_mask, labelme, main_target, voc, yolo};
use crate::files::{Files, Subject};
use crate::images::error::{ImagesError, invalid, unusable};
use crate::images::folders::{entries, has_extension, is_image, is_junk_name};
use crate::images::lookup::{FileLookup, file_name, fold_name, parent, stem};
use crate::images::names::common_folder;
use crate::images::samples::cells::Cell;
use crate::images::samples::values::ValueReader;
use crate::images::samples::{LabelInterner, SampleList};
use crate::images::{class_list, sheet};

pub use patterns::label_stem;
pub(crate) use patterns::remove_masks;
pub use sets::ImageSet;

const IMAGE_FOLDER_NAMES: [&str; 5] = ["images", "jpegimages", "image", "img", "imgs"];
/// Conventional locations of a file with one class name per line.
const CLASS_LIST_FILES: [&str; 4] = [
    "classes.txt",
    "labels/classes.txt",
    "obj.names",
    "../classes.txt",
];

pub fn is_image_folder(folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default();
    IMAGE_FOLDER_NAMES
        .iter()
        .any(|candidate| name.eq_ignore_ascii_case(candidate))
}

/// The subfolder of `folder` with a name like `images`, if any.
pub(crate) fn image_subfolder(
    files: &Files,
    folder: &Path,
) -> Result<Option<PathBuf>, ImagesError> {
    let mut folders = entries(files, folder)?.folders.into_iter();
    Ok(folders
        .find(|name| is_image_folder(name))
        .map(|name| folder.join(name)))
}

/// Samples are in the order of their list file, or else sorted by name.
pub(crate) fn read(request: &SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    let files = request.files;
    let (sets, task) = (sets::find_image_sets(request)?, request.task);
    // Samples are named relative to the deepest folder that contains all images and labels.
    let folders = sets.iter().flat_map(|set| match &set.labels {
        Some(labels) => vec![set.images.as_path(), labels.as_path()],
        None => vec![set.root()],
    });
    let root = common_folder(folders);
    let mut reader = Reader {
        request,
        list: request.empty_list(&root),
        yolo_folders: BTreeSet::new(),
        folders: HashMap::new(),
    };
    // Every field needs a file for at least one image. The exception is a view (which part of the
    // image the model sees), which is computed and not read.
    let mut is_found = Vec::from_iter(task.fields().map(|field| field.kind == FieldKind::View));
    for set in &sets {
        let columns = task
            .fields()
            .map(|field| reader.find_field_files(set, field));
        let columns: Vec<Vec<Option<PathBuf>>> = columns.collect::<Result<_, _>>()?;
        for (is_found, column) in is_found.iter_mut().zip(&columns) {
            *is_found |= column.iter().any(Option::is_some);
        }
        reader.add_samples(set, &columns)?;
    }
    let mut list = reader.list;
    let missing = task.fields().zip(is_found).find(|(_, is_found)| !is_found);
    let has_images = sets.iter().any(|set| !set.files.is_empty());
    if has_images && let Some((Field { name, .. }, _)) = missing {
        let reason = invalid(format!(
            "the model needs {name:?}, but the data has only images"
        ))
        .hint(format!(
            "put one file per image (a.txt, a.xml or a.png for a.jpg) into a folder named \
                 {name:?} beside \"images\", or set data.train_labels and data.test_labels to \
                 the label folders"
        ));
        return Err(unusable(request.path, reason));
    }
    let layout = request.spec.layout;
    list.labels_are_names = matches!(layout, Some(DataLayout::Voc | DataLayout::Labelme));
    if request.spec.labels.class_names.is_none() && layout != Some(DataLayout::Labelme) {
        list.class_names = class_names(request, &root)?;
        voc::check_numeric_names(&list, request)?;
    }
    for folder in &reader.yolo_folders {
        files.check(Subject::YoloLabels(folder, &list.class_names))?;
    }
    Ok(list)
}

/// Reads the first class list that exists: the split's own YOLO config, one of
/// [`CLASS_LIST_FILES`], or, for a task with boxes, a `data.yaml` nearby.
fn class_names(request: &SplitRequest<'_>, root: &Path) -> Result<Vec<String>, ImagesError> {
    let mut fields = request.task.fields();
    let has_boxes = fields.any(|field| matches!(field.kind, FieldKind::Boxes { .. }));
    let configs = ["data.yaml", "../data.yaml"].iter().filter(|_| has_boxes);
    let config = yolo::is_config(request.path).then(|| request.path.to_path_buf());
    let candidates = CLASS_LIST_FILES
        .iter()
        .chain(configs)
        .map(|name| root.join(name));
    let file = config
        .into_iter()
        .chain(candidates)
        .find(|file| request.files.is_file(file));
    file.map_or(Ok(Vec::new()), |file| {
        Ok(class_list::read(request.files, &file)?.names)
    })
}

struct Reader<'a> {
    request: &'a SplitRequest<'a>,
    list: SampleList,
    /// Folders with YOLO label files. Collected only while a CLI command checks the data.
    yolo_folders: BTreeSet<PathBuf>,
    /// Cached listings per `(folder, pattern)`: label files keyed by the normalised name that they
    /// share with their image.
    folders: HashMap<(PathBuf, &'a str), HashMap<String, Vec<PathBuf>>>,
}

impl<'a> Reader<'a> {
    /// Finds each image's file for `field`. Tries these folders, and uses the first that has any:
    ///
    /// 1. Folders named after the field, such as `masks/train`. Skipped for the [`main_target`] if
    ///    the set has a label folder.
    /// 2. The set's label folder or, if it has none, the image folder itself.
    fn find_field_files(
        &mut self,
        set: &ImageSet,
        field: &Field,
    ) -> Result<Vec<Option<PathBuf>>, ImagesError> {
        let (request, task) = (self.request, self.request.task);
        let is_main = main_target(task).is_some_and(|main| main.name == field.name);
        let label_name = request.spec.labels.label_name.as_deref();
        let pattern = if is_main { label_name } else { None };
        let default_extensions = extensions(&field.kind, None);
        let layout_extensions = extensions(&field.kind, request.spec.layout);
        // The candidate folders in order, each with the extensions to look for in it.
        let mut folders = Vec::new();
        if !is_main || set.labels.is_none() {
            for folder in set.folders_named(request.files, &field_aliases(field, task))? {
                folders.push((folder, default_extensions));
            }
        }
        if let Some(labels) = &set.labels {
            // The main target's annotation files may hold this field too, as LabelMe's do.
            let shares_annotation_files = layout_extensions != default_extensions;
            if is_main || shares_annotation_files {
                folders.push((labels.clone(), layout_extensions));
            }
        } else if !are_image_extensions(layout_extensions) || pattern.is_some() {
            // Look among the images only if label files can be told apart by their extension or a
            // name pattern. Otherwise an image would be found as its own mask.
            folders.push((set.images.clone(), layout_extensions));
        }
        for (folder, extensions) in folders {
            let find = |image: &PathBuf| {
                self.find_label_file(&folder, image, pattern.unwrap_or("*"), extensions)
            };
            let files: Vec<_> = set.files.iter().map(find).collect::<Result<_, _>>()?;
            if files.iter().any(Option::is_some) {
                return Ok(files);
            }
        }
        Ok(vec![None; set.files.len()])
    }

    /// Finds the label file of `a.jpg`: preferably `a.txt`, but with `data.layout` also an inexact
    /// match such as `A.txt` or `a.jpg.txt`. Ties go to the earliest of `extensions`.
    fn find_label_file(
        &mut self,
        folder: &Path,
        image: &Path,
        pattern: &'a str,
        extensions: &[&str],
    ) -> Result<Option<PathBuf>, ImagesError> {
        // Label files mirror the image's subfolders. List each such folder only once.
        let folder = folder.join(parent(image)).components().collect::<PathBuf>();
        let key = (folder, pattern);
        if !self.folders.contains_key(&key) {
            self.folders.insert(
                key.clone(),
                index_by_shared_name(self.request.files, &key.0, pattern)?,
            );
        }
        let (image_stem, has_explicit_layout) = (stem(image), self.request.has_explicit_layout());
        let image_pattern = self.request.spec.labels.image_name.as_deref();
        let shared = image_pattern.and_then(|pattern| shared_name(pattern, &image_stem));
        // Look up both `a` and `a.jpg`, since the label file may be `a.txt` or `a.jpg.txt`.
        let names = [shared.unwrap_or(&image_stem), &file_name(image)].map(fold_name);
        let candidates = names
            .iter()
            .filter_map(|name| self.folders[&key].get(name))
            .flatten();
        // The smallest tuple wins: exact matches first, then the earlier extension.
        let ranked = candidates.filter_map(|file| {
            let extension_rank = extensions
                .iter()
                .position(|candidate| has_extension(file, &[candidate]))?;
            let is_exact =
                label_stem(pattern, file).as_deref() == Some(shared.unwrap_or(&image_stem));
            (is_exact || has_explicit_layout).then_some((!is_exact, extension_rank, file))
        });
        Ok(ranked.min().map(|(.., file)| key.0.join(file)))
    }

    /// Adds a sample per image. `columns[field][image]` is the label file, if there is one.
    fn add_samples(
        &mut self,
        set: &ImageSet,
        columns: &[Vec<Option<PathBuf>>],
    ) -> Result<(), ImagesError> {
        let task = self.request.task;
        // A field is in YOLO's format if its first file is a `.txt` or, without any file, if the
        // layout says so.
        let is_yolo = |column: &Vec<Option<PathBuf>>| match column.iter().flatten().next() {
            Some(first) => has_extension(first, &["txt"]),
            None => self.request.spec.layout == Some(DataLayout::Yolo),
        };
        let are_yolo = Vec::from_iter(columns.iter().map(is_yolo));
        for (index, image) in set.files.iter().enumerate() {
            let image = set.images.join(image);
            let mut cells = Vec::new();
            for (field_index, field) in task.fields().enumerate() {
                let is_input = field_index < task.inputs.len();
                let cell = match (&columns[field_index][index], &field.kind) {
                    (Some(file), kind) => self.read_field(file, kind)?,
                    // In YOLO, an image without a label file has no objects.
                    (None, kind) if are_yolo[field_index] && self.txt_lists_objects(kind) => {
                        yolo::empty()
                            .to_cell(&self.request.files.audit, kind, &image)
                            .map_err(|reason| unusable(&image, reason))?
                    }
                    // A missing text input is an empty text.
                    (None, FieldKind::Text { .. }) if is_input => Cell::Values {
                        values: Vec::new(),
                        padding: 0.0,
                    },
                    (None, _) => Cell::Missing,
                };
                let checked = check_complete(&cell, &field.kind, is_input);
                checked.map_err(|reason| unusable(&image, format!("{}: {reason}", field.name)))?;
                cells.push(cell);
            }
            let name = image
                .strip_prefix(&self.list.folder)
                .unwrap_or(&image)
                .to_path_buf();
            self.list.push(&name, cells, task);
        }
        Ok(())
    }

    /// Whether a `.txt` file for this kind lists objects, rather than holding the value itself.
    fn txt_lists_objects(&self, kind: &FieldKind) -> bool {
        let is_yolo = self.request.spec.layout == Some(DataLayout::Yolo);
        is_mask(kind)
            || matches!(kind, FieldKind::Boxes { .. })
            || (is_yolo && *kind == FieldKind::Classes)
    }

    fn read_field(&mut self, file: &Path, kind: &FieldKind) -> Result<Cell, ImagesError> {
        let name = file.strip_prefix(&self.list.folder).unwrap_or(file);
        // Annotation files and masks go to `read_label_file`. What remains below is a `.txt` file
        // that holds the value itself, such as a caption or a class.
        if !has_extension(file, &["txt"]) || self.txt_lists_objects(kind) {
            if has_extension(file, &["txt"]) && self.request.files.audit.is_active() {
                self.yolo_folders.insert(parent(file).to_path_buf());
            }
            return read_label_file(
                self.request.files,
                file,
                name.to_path_buf(),
                kind,
                &self.request.spec.labels,
                &mut self.list.labels,
            );
        }
        self.list.labels.file = file.to_path_buf();
        let mut reader = ValueReader {
            spec: &self.request.spec.labels,
            labels: &mut self.list.labels,
            lookup: &mut FileLookup::new(self.request.files, &self.list.folder),
            files: self.request.files,
        };
        let cell = reader.parse_cell(
            &sheet::read_text(self.request.files, file)?.trim().into(),
            kind,
        );
        cell.map_err(|reason| unusable(file, reason))
    }
}

/// Parses an annotation file into a cell. A mask or image is not read; the cell refers to it by
/// `name`.
pub(crate) fn read_label_file(
    files: &Files,
    path: &Path,
    name: PathBuf,
    kind: &FieldKind,
    spec: &LabelsSpec,
    label_interner: &mut LabelInterner,
) -> Result<Cell, ImagesError> {
    let has_objects =
        matches!(kind, FieldKind::Boxes { .. }) || has_extension(path, &["txt", "xml", "json"]);
    if !has_objects {
        return Ok(Cell::File(name));
    }
    let text = sheet::read_text(files, path)?;
    // Set the file that warnings name, and restore it afterwards.
    let previous_file = std::mem::replace(&mut label_interner.file, path.to_path_buf());
    let annotation = match path {
        _ if has_extension(path, &["xml"]) => voc::parse(&files.audit, &text, label_interner),
        _ if has_extension(path, &["json"]) => labelme::parse(&files.audit, &text, label_interner),
        _ => yolo::parse(&text, spec, label_interner),
    };
    label_interner.file = previous_file;
    let cell = annotation.and_then(|annotation| annotation.to_cell(&files.audit, kind, path));
    cell.map_err(|reason| unusable(path, reason))
}

/// Groups the files in `folder` by the normalised text that the `*` in `pattern` matches.
fn index_by_shared_name(
    files: &Files,
    folder: &Path,
    pattern: &str,
) -> Result<HashMap<String, Vec<PathBuf>>, ImagesError> {
    let mut by_name: HashMap<String, Vec<PathBuf>> = HashMap::new();
    if !files.is_dir(&Path::new(".").join(folder)) {
        return Ok(by_name);
    }
    let keep = |name: &Path, is_folder: bool| !is_folder && !is_junk_name(&name.to_string_lossy());
    for (name, _) in files
        .entries(folder, keep)
        .map_err(ImagesError::io(folder))?
    {
        if let Some(shared) = label_stem(pattern, &name).as_deref().map(fold_name) {
            by_name.entry(shared).or_default().push(name);
        }
    }
    Ok(by_name)
}

/// Whether the first of `extensions` is that of an image. Also true for an empty list.
fn are_image_extensions(extensions: &[&str]) -> bool {
    extensions
        .first()
        .is_none_or(|first| is_image(&Path::new("a").with_extension(first)))
}

/// Extensions of the files that can hold this kind of field, likeliest first.
fn extensions(kind: &FieldKind, layout: Option<DataLayout>) -> &'static [&'static str] {
    let is_object_kind =
        is_mask(kind) || matches!(kind, FieldKind::Boxes { .. } | FieldKind::Classes);
    match (kind, layout) {
        (FieldKind::View, _) => &[],
        (_, Some(DataLayout::Labelme)) if is_object_kind || *kind == FieldKind::Class => &["json"],
        (_, Some(DataLayout::Yolo)) if is_object_kind => &["txt"],
        (FieldKind::Boxes { .. } | FieldKind::Classes, Some(DataLayout::Voc)) => &["xml"],
        (FieldKind::Mask { .. } | FieldKind::Instances { .. } | FieldKind::Image, _) => {
            &["png", "jpg", "jpeg", "webp", "bmp", "tif", "tiff", "gif"]
        }
        (FieldKind::Boxes { .. }, _) => &["txt", "xml"],
        (
            FieldKind::Class
            | FieldKind::Classes
            | FieldKind::Text { .. }
            | FieldKind::Numbers { .. },
            _,
        ) => &["txt"],
    }
}
