//! A file for each image and target, named as the image: `images/train/a.jpg` with
//! `masks/train/a.png` or `labels/train/a.txt`. YOLO, Pascal VOC and LabelMe are paired so.

mod groups;
mod pairs;
mod sets;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, LabelsSpec};
use convoy_common::task::{Field, FieldKind};

use super::table::columns::check_whole;
use super::{Request, is_mask, labelme, main_target, names_of, voc, yolo};
use crate::files;
use crate::images::class_list;
use crate::images::error::{ImagesError, unusable};
use crate::images::folders::{entries, has_extension, is_image, is_left_behind};
use crate::images::lookup::{Lookup, file_name, folded, parent, stem};
use crate::images::recognition::names::{Role, common_folder};
use crate::images::samples::cells::Cell;
use crate::images::samples::values::ValueReader;
use crate::images::samples::{Labels, SampleList};
use crate::images::sheet;
use crate::images::sources::wildcard;

pub(crate) use pairs::{recognise, unlabelled};
pub(crate) use sets::ImageSet;

/// What the folder of the images is called.
const IMAGES: [&str; 5] = ["images", "jpegimages", "image", "img", "imgs"];
/// Files with a line for each class.
const CLASS_NAMES: [&str; 4] = [
    "classes.txt",
    "labels/classes.txt",
    "obj.names",
    "../classes.txt",
];

pub(crate) fn is_of_images(folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default();
    IMAGES.iter().any(|one| name.eq_ignore_ascii_case(one))
}

/// What the `*` of `data.labels.label_name` stands for. The pattern may end in the extension of an
/// image.
fn label_stem(pattern: &str, file: &Path) -> Option<String> {
    let (stem, name) = (stem(file), file_name(file));
    let by_extension = || wildcard(pattern, &name).filter(|_| is_image(Path::new(pattern)));
    wildcard(pattern, &stem)
        .or_else(by_extension)
        .map(str::to_owned)
}

/// Removes the masks that `pattern` names from a list of images.
pub(crate) fn remove_masks(pattern: &str, images: &mut Vec<PathBuf>) {
    images.retain(|file| !is_label_file(pattern, file));
    // Where it fits every image, `*.png` is meant for label files such as `a.png.txt`.
    let is_photo = |file: &PathBuf| label_stem(pattern, file).is_none();
    if images.iter().any(is_photo) {
        images.retain(is_photo);
    }
}

/// Whether its name marks a file as a mask; `a_mask_1` is another mask of `a`.
fn is_label_file(pattern: &str, file: &Path) -> bool {
    let name = stem(file);
    let unnumbered = name
        .trim_end_matches(char::is_numeric)
        .trim_end_matches(['_', '-']);
    [&*name, unnumbered]
        .iter()
        .any(|name| wildcard(pattern, name).is_some())
}

/// What the name of an image shares with its label files. A suffix that names one split stands
/// for those of all.
fn shared_name<'n>(pattern: &str, name: &'n str) -> Option<&'n str> {
    let of_other_split = || {
        let (shared, suffix) = name.rsplit_once(['_', '-'])?;
        Role::from_name(pattern)
            .and(Role::from_name(suffix))
            .and(Some(shared))
    };
    wildcard(pattern, name).or_else(of_other_split)
}

/// The folder of the images in this one.
pub(crate) fn images_in(folder: &Path) -> Result<Option<PathBuf>, ImagesError> {
    let mut folders = entries(folder)?.folders.into_iter();
    Ok(folders
        .find(|name| is_of_images(name))
        .map(|name| folder.join(name)))
}

/// Samples have the order of their list, or else of their names.
pub(crate) fn read(request: &Request<'_>) -> Result<SampleList, ImagesError> {
    let (sets, task) = (sets::sets(request)?, request.task);
    let folders = sets.iter().flat_map(|set| {
        [set.labels.as_ref().map_or(set.root(), |_| &set.images)]
            .into_iter()
            .chain(set.labels.as_deref())
    });
    let root = common_folder(folders);
    let mut reader = Reader {
        request,
        list: request.list(&root),
        yolo_folders: BTreeSet::new(),
        folders: HashMap::new(),
    };
    let mut is_found = Vec::from_iter(task.fields().map(|field| field.kind == FieldKind::View));
    for set in &sets {
        let columns = task.fields().map(|field| reader.files_of(set, field));
        let columns: Vec<Vec<Option<PathBuf>>> = columns.collect::<Result<_, _>>()?;
        for (is_found, column) in is_found.iter_mut().zip(&columns) {
            *is_found |= column.iter().any(Option::is_some);
        }
        reader.add(set, &columns)?;
    }
    let mut list = reader.list;
    let lacking = task.fields().zip(is_found).find(|(_, is_found)| !is_found);
    if let Some((Field { name, .. }, _)) =
        lacking.filter(|_| sets.iter().any(|set| !set.files.is_empty()))
    {
        let reason = format!(
            "the network takes {name:?}, and the data have nothing but images; put a file for each (a.txt, a.xml or a.png for a.jpg) into a folder of that name beside \"images\", or name the folder in data.train_labels and data.test_labels"
        );
        return Err(unusable(request.path, reason));
    }
    let layout = request.spec.layout;
    list.are_names = matches!(layout, Some(DataLayout::Voc | DataLayout::Labelme));
    if request.spec.labels.class_names.is_none() && layout != Some(DataLayout::Labelme) {
        list.class_names = class_names(request, &root)?;
        voc::check_digits(&list, request)?;
    }
    for folder in &reader.yolo_folders {
        yolo::check_classes(folder, &list.class_names)?;
    }
    Ok(list)
}

fn class_names(request: &Request<'_>, root: &Path) -> Result<Vec<String>, ImagesError> {
    let mut fields = request.task.fields();
    let has_boxes = fields.any(|field| matches!(field.kind, FieldKind::Boxes { .. }));
    let configs = ["data.yaml", "../data.yaml"].iter().filter(|_| has_boxes);
    let own = yolo::is_config(request.path).then(|| request.path.to_path_buf());
    let beside = CLASS_NAMES
        .iter()
        .chain(configs)
        .map(|name| root.join(name));
    let file = own
        .into_iter()
        .chain(beside)
        .find(|file| files::is_file(file));
    file.map_or(Ok(Vec::new()), |file| Ok(class_list::read(&file)?.names))
}

struct Reader<'a> {
    request: &'a Request<'a>,
    list: SampleList,
    /// Those with YOLO's label files, while a command checks the data.
    yolo_folders: BTreeSet<PathBuf>,
    /// The files of each folder that was looked into, by the folded name that they share with
    /// their image.
    folders: HashMap<(PathBuf, &'a str), HashMap<String, Vec<PathBuf>>>,
}

impl<'a> Reader<'a> {
    /// For each image of the set the file with this field, from the first folder that has any.
    fn files_of(
        &mut self,
        set: &ImageSet,
        field: &Field,
    ) -> Result<Vec<Option<PathBuf>>, ImagesError> {
        let (request, task) = (self.request, self.request.task);
        let is_main = main_target(task).is_some_and(|main| main.name == field.name);
        let pattern = request
            .spec
            .labels
            .label_name
            .as_deref()
            .filter(|_| is_main);
        let (mut folders, usual) = (Vec::new(), extensions(&field.kind, None));
        if !is_main || set.labels.is_none() {
            folders.extend(
                set.folders_named(&names_of(field, task))?
                    .into_iter()
                    .map(|folder| (folder, usual)),
            );
        }
        // A file of objects gives boxes, masks and classes alike.
        let of_layout = extensions(&field.kind, request.spec.layout);
        let own = set.labels.clone().filter(|_| is_main || of_layout != usual);
        // Labelling tools save beside the image.
        let is_beside = set.labels.is_none() && (!is_image_file(of_layout) || pattern.is_some());
        let last = own.or(is_beside.then(|| set.images.clone()));
        folders.extend(last.map(|folder| (folder, of_layout)));
        for (folder, extensions) in folders {
            let find =
                |image: &PathBuf| self.find(&folder, image, pattern.unwrap_or("*"), extensions);
            let files: Vec<_> = set.files.iter().map(find).collect::<Result<_, _>>()?;
            if files.iter().any(Option::is_some) {
                return Ok(files);
            }
        }
        Ok(vec![None; set.files.len()])
    }

    fn find(
        &mut self,
        folder: &Path,
        image: &Path,
        pattern: &'a str,
        extensions: &[&str],
    ) -> Result<Option<PathBuf>, ImagesError> {
        let folder = folder.join(parent(image)).components().collect::<PathBuf>();
        let key = (folder, pattern);
        if !self.folders.contains_key(&key) {
            self.folders
                .insert(key.clone(), by_shared_name(&key.0, pattern)?);
        }
        let (own, is_declared) = (stem(image), self.request.is_declared());
        let image_pattern = self.request.spec.labels.image_name.as_deref();
        let shared = image_pattern.and_then(|pattern| shared_name(pattern, &own));
        let names = [shared.unwrap_or(&own), &file_name(image)].map(folded);
        let candidates = names
            .iter()
            .filter_map(|name| self.folders[&key].get(name))
            .flatten();
        let ranked = candidates.filter_map(|file| {
            let extension = extensions
                .iter()
                .position(|one| has_extension(file, &[one]))?;
            let is_exact = label_stem(pattern, file).as_deref() == Some(shared.unwrap_or(&own));
            (is_exact || is_declared).then_some((!is_exact, extension, file))
        });
        Ok(ranked.min().map(|(.., file)| key.0.join(file)))
    }

    fn add(&mut self, set: &ImageSet, columns: &[Vec<Option<PathBuf>>]) -> Result<(), ImagesError> {
        let task = self.request.task;
        let is_yolo = |column: &Vec<Option<PathBuf>>| match column.iter().flatten().next() {
            Some(first) => has_extension(first, &["txt"]),
            None => self.request.spec.layout == Some(DataLayout::Yolo),
        };
        let are_yolo = Vec::from_iter(columns.iter().map(is_yolo));
        for (index, image) in set.files.iter().enumerate() {
            let image = set.images.join(image);
            let mut cells = Vec::new();
            for (number, field) in task.fields().enumerate() {
                let cell = match (&columns[number][index], &field.kind) {
                    (Some(file), kind) => self.cell(file, kind)?,
                    // With YOLO, an image without a file shows nothing.
                    (None, kind) if are_yolo[number] && self.gives_objects(kind) => yolo::empty()
                        .cell(kind, &image)
                        .map_err(|reason| unusable(&image, reason))?,
                    (None, FieldKind::Text { .. }) if number < task.inputs.len() => Cell::Values {
                        values: Vec::new(),
                        padding: 0.0,
                    },
                    (None, _) => Cell::Missing,
                };
                let whole = check_whole(&cell, &field.kind, number < task.inputs.len());
                whole.map_err(|reason| unusable(&image, format!("{}: {reason}", field.name)))?;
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

    /// Whether a `.txt` file for this kind lists objects, and is not the value itself.
    fn gives_objects(&self, kind: &FieldKind) -> bool {
        let is_yolo = self.request.spec.layout == Some(DataLayout::Yolo);
        is_mask(kind)
            || matches!(kind, FieldKind::Boxes { .. })
            || (is_yolo && *kind == FieldKind::Classes)
    }

    fn cell(&mut self, file: &Path, kind: &FieldKind) -> Result<Cell, ImagesError> {
        let name = file.strip_prefix(&self.list.folder).unwrap_or(file);
        if !has_extension(file, &["txt"]) || self.gives_objects(kind) {
            if has_extension(file, &["txt"]) && files::audit::is_active() {
                self.yolo_folders.insert(parent(file).to_path_buf());
            }
            return cell(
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
            files: &mut Lookup::new(&self.list.folder),
        };
        let cell = reader.cell(&sheet::text(file)?.trim().into(), kind);
        cell.map_err(|reason| unusable(file, reason))
    }
}

/// Of a mask or an image, which is `name` in the cell, or of a file of objects.
pub(crate) fn cell(
    path: &Path,
    name: PathBuf,
    kind: &FieldKind,
    keys: &LabelsSpec,
    labels: &mut Labels,
) -> Result<Cell, ImagesError> {
    let has_objects =
        matches!(kind, FieldKind::Boxes { .. }) || has_extension(path, &["txt", "xml", "json"]);
    if !has_objects {
        return Ok(Cell::File(name));
    }
    let text = sheet::text(path)?;
    let table = std::mem::replace(&mut labels.file, path.to_path_buf());
    let annotation = match path {
        _ if has_extension(path, &["xml"]) => voc::parse(&text, labels),
        _ if has_extension(path, &["json"]) => labelme::parse(&text, labels),
        _ => yolo::parse(&text, keys, labels),
    };
    labels.file = table;
    let cell = annotation.and_then(|annotation| annotation.cell(kind, path));
    cell.map_err(|reason| unusable(path, reason))
}

fn by_shared_name(
    folder: &Path,
    pattern: &str,
) -> Result<HashMap<String, Vec<PathBuf>>, ImagesError> {
    let mut files: HashMap<String, Vec<PathBuf>> = HashMap::new();
    if !files::is_dir(&Path::new(".").join(folder)) {
        return Ok(files);
    }
    let keep =
        |name: &Path, is_folder: bool| !is_folder && !is_left_behind(&name.to_string_lossy());
    for (name, _) in files::entries(folder, keep).map_err(ImagesError::io(folder))? {
        if let Some(shared) = label_stem(pattern, &name).as_deref().map(folded) {
            files.entry(shared).or_default().push(name);
        }
    }
    Ok(files)
}

fn is_image_file(extensions: &[&str]) -> bool {
    extensions
        .first()
        .is_none_or(|first| is_image(&Path::new("a").with_extension(first)))
}

/// Of the files that hold a kind, the likeliest first.
fn extensions(kind: &FieldKind, layout: Option<DataLayout>) -> &'static [&'static str] {
    let is_of_objects =
        is_mask(kind) || matches!(kind, FieldKind::Boxes { .. } | FieldKind::Classes);
    match (kind, layout) {
        (FieldKind::View, _) => &[],
        (_, Some(DataLayout::Labelme)) if is_of_objects || *kind == FieldKind::Class => &["json"],
        (_, Some(DataLayout::Yolo)) if is_of_objects => &["txt"],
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
