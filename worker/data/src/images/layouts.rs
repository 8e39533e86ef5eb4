//! The ways in which datasets lie on disks. Each module recognises one layout in a
//! [`Survey`](super::recognition::Survey), and reads it into a [`SampleList`].
//!
//! **Invariant:** reading does not guess the layout. The spec names it, or else the path of the
//! split implies it, by a rule that never changes because stored jobs depend on it.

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

use super::error::{ImagesError, cut, listed, unusable, wrong};
use super::folders::{self, has_extension};
use super::lookup::{Lookup, parent};
use super::recognition::names::Role;
use super::samples::cells::Cell;
use super::samples::{SampleList, box_format, classes};
use super::sheet::{self, FILES, LABELS, Sheet, column_name, filled_lines};
use super::sources::{self, Source};
use crate::files::{self, audit};

/// One split to read.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    /// Names `path` in messages.
    pub(crate) key: &'static str,
    pub(crate) path: &'a Path,
    pub(crate) images: Option<&'a Path>,
    pub(crate) labels: Option<&'a Path>,
    pub(crate) subset: Option<&'a str>,
    pub(crate) spec: &'a ImagesSpec,
    pub(crate) task: &'a Task,
    /// Whether the spec has an address for `path`.
    pub(crate) is_address: bool,
}

impl Request<'_> {
    /// Whether the spec names a layout. Without one, labels are taken exactly as they are written.
    pub(crate) fn is_declared(&self) -> bool {
        self.spec.layout.is_some()
    }

    /// Without a layout, an address has the samples and classes that a classifier finds there.
    fn reads_as_classifier(&self) -> bool {
        self.is_address && !self.is_declared() && takes_only_classes(self.task)
    }

    /// An empty list of images below `folder`.
    pub(crate) fn list(&self, folder: &Path) -> SampleList {
        SampleList::new(self.path, folder, self.is_declared())
    }

    /// For the images that the file at `path` names.
    pub(crate) fn lookup(&self) -> Lookup {
        Lookup::new(self.images.unwrap_or(parent(self.path)))
    }

    /// The file of an image; none if it is missing and the spec says to go on.
    pub(crate) fn find(&self, images: &mut Lookup, name: &str) -> Result<Option<PathBuf>, String> {
        let found = images.try_find(name)?;
        self.unless_missing(found, images, name)
    }

    fn unless_missing(
        &self,
        found: Option<PathBuf>,
        images: &Lookup,
        name: &str,
    ) -> Result<Option<PathBuf>, String> {
        if found.is_none() && !self.spec.labels.skip_missing {
            return Err(images.missing(name));
        }
        if found.is_none() {
            audit::count("image", "named but not found, left out", || cut(name));
        }
        Ok(found)
    }

    /// The images that the list at `path` names, by their paths from `folder`.
    pub(crate) fn listed_images(&self, folder: &Path) -> Result<Vec<PathBuf>, ImagesError> {
        let (mut images, mut found) = (Lookup::new(folder), Vec::new());
        images.prefers_last = !self.is_declared();
        let mut add = |name: &str| {
            // Further words may follow the name.
            let file = match images.try_find_within(name)? {
                None => images.try_find_within(sheet::first_word(name))?,
                file => file,
            };
            found.extend(self.unless_missing(file, &images, name)?);
            Ok(())
        };
        if has_extension(self.path, &["txt"]) {
            let text = sheet::text(self.path)?;
            for (line, name) in filled_lines(&text).filter(|(_, name)| !name.starts_with("# ")) {
                add(name).map_err(|reason| wrong(self.path, line, reason))?;
            }
            return Ok(found);
        }
        let sheet = Sheet::open(self.path, !self.spec.labels.no_header)?;
        let column = self.image_column(&sheet)?;
        table::each_selected(self, &sheet, &mut |_, row| {
            add(&sheet::scalar(&row[&column]).ok_or("there is no file name")?)
        })?;
        Ok(found)
    }

    pub(crate) fn image_column(&self, sheet: &Sheet) -> Result<String, ImagesError> {
        let targets = Vec::from_iter(self.spec.labels.columns.values().flatten().cloned());
        let named = self.spec.labels.image_column.as_ref();
        let is_usable = |name: &&String| {
            !sheet.types.has_images() || sheet.types.images.contains(&column_name(name))
        };
        if let Some(name) = named.filter(|name| !is_usable(name)) {
            let reason = format!(
                "data.labels.image_column is {}, and the columns with images are {}; name one of them",
                cut(name),
                listed(&sheet.types.images)
            );
            audit::refuse_new_job(unusable(self.path, reason))?;
        }
        match named.filter(is_usable).or(sheet.types.photos(&targets)) {
            Some(name) => sheet.column(&[name], "image_column"),
            None => sheet.column(&FILES, "image_column"),
        }
    }

    /// For layouts that give nothing else.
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

/// Whether class folders and their like can give all that the network takes.
pub(crate) fn takes_only_classes(task: &Task) -> bool {
    let mut fields = task.fields();
    fields.all(|field| matches!(field.kind, FieldKind::Class | FieldKind::View))
}

/// The first target that masks or objects give: the one that `data.train_labels` is for.
pub(crate) fn main_target(task: &Task) -> Option<&Field> {
    let find =
        |is_wanted: fn(&FieldKind) -> bool| task.targets.iter().find(|one| is_wanted(&one.kind));
    find(|kind| is_mask(kind) || matches!(kind, FieldKind::Boxes { .. })).or(task.targets.first())
}

pub(crate) fn is_mask(kind: &FieldKind) -> bool {
    matches!(kind, FieldKind::Mask { .. } | FieldKind::Instances { .. })
}

/// What the column or folder of a field may be called, the likeliest first. Usual names count for
/// the only field of a kind.
pub(crate) fn names_of(field: &Field, task: &Task) -> Vec<String> {
    let usual: &[&str] = match field.kind {
        FieldKind::Class => &LABELS,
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
    let is_alike =
        |other: &&Field| std::mem::discriminant(&other.kind) == std::mem::discriminant(&field.kind);
    let is_only = task.fields().filter(is_alike).count() == 1;
    let is_free = |name: &&&str| {
        is_only
            && task
                .fields()
                .all(|other| column_name(&other.name) != **name)
    };
    let own = column_name(&field.name);
    let plural = (!task.is_classifier).then(|| own.clone() + "s");
    let usual = usual.iter().filter(is_free).map(|name| (*name).to_owned());
    [own].into_iter().chain(plural).chain(usual).collect()
}

pub(crate) fn read(request: Request<'_>) -> Result<SampleList, ImagesError> {
    let (layout, path) = chosen(&request)?;
    let request = &Request {
        path: &path,
        ..request
    };
    let mut list = match layout {
        DataLayout::ClassFolders => class_folders::read(request),
        DataLayout::Table if request.reads_as_classifier() => {
            table::read(request).map(|list| named(list, request))
        }
        DataLayout::Table => table::read(request),
        DataLayout::Webdataset => webdataset::read(request).map(|list| named(list, request)),
        DataLayout::Parquet => parquet::read(request).map(|list| named(list, request)),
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
        let kept = in_subset(request, &list, subset, layout)?;
        list.retain(&kept);
    }
    if let Some(file) = &request.spec.labels.class_names {
        list.class_names = super::class_list::read(file)?.names;
    }
    if list.files.len() == 0 {
        let subset = request
            .subset
            .map(|name| format!(" in the subset {name:?}"));
        let reason = format!("it has no samples{}", subset.unwrap_or_default());
        let error = unusable(&list.path, reason);
        return Err(super::unsupported::explain(&path, error));
    }
    if audit::is_active() {
        super::stray_masks::check(&list.files);
        if matches!(layout, DataLayout::Table | DataLayout::Parquet)
            && request.spec.labels.box_format.is_none()
        {
            box_format::check_default(&list);
        }
        (0..list.files.len()).for_each(|index| audit::mark_used(&list.files.path(index)));
        for cell in &list.cells {
            if let Cell::File(name) = cell {
                audit::mark_used(&list.folder.join(name));
            }
        }
    }
    Ok(list)
}

/// For each image, whether it is on the list of this name, or lies below such a folder.
fn in_subset(
    request: &Request<'_>,
    list: &SampleList,
    subset: &str,
    layout: DataLayout,
) -> Result<Vec<bool>, ImagesError> {
    let names = (0..list.files.len()).map(|index| list.files.name(index));
    if has_extension(Path::new(subset), &["txt"]) {
        let path = &request
            .spec
            .root
            .as_deref()
            .unwrap_or(parent(request.path))
            .join(subset);
        let listed = Request { path, ..*request }.listed_images(list.files.folder())?;
        let listed = BTreeSet::from_iter(listed.iter().map(PathBuf::as_path));
        return Ok(names.map(|name| listed.contains(name)).collect());
    }
    // A class may be called as a split is.
    let (skipped, is_split) = (
        usize::from(layout == DataLayout::ClassFolders),
        Role::from_name(subset).is_some(),
    );
    let is_below = |name: &Path| {
        let mut folders = parent(name)
            .iter()
            .skip(skipped)
            .map(|one| one.to_string_lossy());
        folders
            .find(|one| one == subset || (is_split && Role::from_name(one).is_some()))
            .is_some_and(|one| one == subset)
    };
    Ok(names.map(is_below).collect())
}

/// Archives have the classes that a classifier would find in them, whatever the network.
fn named(mut list: SampleList, request: &Request<'_>) -> SampleList {
    let is_unnamed = list.class_names.is_empty() && request.spec.labels.class_names.is_none();
    if is_unnamed && !request.task.is_classifier {
        list.class_names = classes::names(list.labels.texts());
        list.are_names = true;
    }
    list
}

/// The layout of the split, and the file or folder that it reads.
fn chosen(request: &Request<'_>) -> Result<(DataLayout, PathBuf), ImagesError> {
    let (key, path) = (request.key, request.path);
    let Some(layout) = request.spec.layout else {
        let classifier = Task::classifier([0; 3], 0);
        let task = if request.reads_as_classifier() {
            &classifier
        } else {
            request.task
        };
        return implied(key, path, task);
    };
    if !files::exists(path) && !path.to_string_lossy().contains(['*', '{']) {
        let path = path.to_path_buf();
        return Err(ImagesError::Missing { key, path });
    }
    // A split without class folders may have a table instead.
    let has_table = files::is_file(path) && !request.spec.labels.columns.is_empty();
    let inside = match layout {
        DataLayout::ClassFolders if has_table => return Ok((DataLayout::Table, path.into())),
        DataLayout::Table => sources::manifest_inside(path),
        DataLayout::Coco => coco::inside(path),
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
    Ok((layout, inside.unwrap_or_else(|| path.to_path_buf())))
}

/// What a path means in a spec without `data.layout`.
pub(crate) fn implied(
    key: &'static str,
    path: &Path,
    task: &Task,
) -> Result<(DataLayout, PathBuf), ImagesError> {
    Ok(match sources::find(key, path)? {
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
            if let Some(file) = coco::inside(&folder) {
                return Ok((DataLayout::Coco, file));
            }
            let has_classes = task.fields().any(|field| field.kind == FieldKind::Class)
                && paired::images_in(&folder)?.is_none()
                && folders::entries(&folder)?.images.is_empty();
            match has_classes {
                true => (DataLayout::ClassFolders, folder),
                false => (DataLayout::PairedFiles, folder),
            }
        }
    })
}
