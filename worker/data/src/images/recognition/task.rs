//! Which built-in task a dataset is for, and what its network must be sized for.

use std::collections::BTreeSet;
use std::path::Path;

use convoy_common::spec::{DataLayout, MasksSpec, ModelName, ModelSpec, TaskName};
use convoy_common::task::Task;

use super::choice::FOLDERS_INSTEAD;
use super::{Choices, LabelKind, Recognised};
use crate::batch::Split;
use crate::files::Files;
use crate::images::contents::spread;
use crate::images::decode;
use crate::images::error::ImagesError;
use crate::images::located::Located;
use crate::images::samples::cells::Cell;
use crate::images::samples::{SampleList, classes};

/// Whose sizes stand for all.
const IMAGES_MEASURED: usize = 32;
/// A table of single labels may list a few images twice, with different ones.
const MIN_SHARE_WITH_SEVERAL_LABELS: f64 = 0.05;
const MAY_BE_LISTS: &str = "each label is taken as the name of one class; if some are lists of classes, add --task multi_label";

/// What the labels are that a classifier can read.
enum LabelForm {
    Names,
    Lists,
    /// A name is part of a longer one, as "red" of "red;green" and "terrier" of "fox terrier".
    Ambiguous,
}

/// What a dataset has for a built-in task other than classification.
#[derive(Clone, Debug)]
pub struct TaskData {
    /// What is learnt from it.
    pub task: TaskName,
    /// Of masks, with the background.
    pub classes: u32,
    /// For `model.ignore_index`.
    pub ignore_index: Option<u16>,
    /// Whether masks are files, and not drawn from outlines.
    pub has_mask_files: bool,
    /// Width and height of some training images.
    pub sizes: Vec<(u32, u32)>,
    /// Of the boxes in those images: the root of each area, as a share of the image's longer side.
    pub box_sizes: Vec<f64>,
    /// In one image of any split.
    pub max_boxes: usize,
}

impl Files {
    /// As [`Files::recognise`], for a built-in network: of `task`, or else of the task that the
    /// labels suit. `ignore_index` marks unlabelled pixels. Classification has no [`TaskData`].
    ///
    /// # Errors
    /// If the data have no labels for the task, or can be read in several ways.
    pub fn recognise_task(
        &self,
        path: &Path,
        task: Option<TaskName>,
        ignore_index: Option<u16>,
        choices: &Choices,
    ) -> Result<(Recognised, Option<TaskData>), ImagesError> {
        let read_for = |name| {
            let task = with_unknown_classes(name, ignore_index);
            let mut found = self.recognise(path, &task, choices)?;
            let data = (!task.is_classifier).then(|| self.scope(|| measure(&found, name, &task)));
            let mut data = data.transpose()?;
            if let Some(data) = &mut data {
                data.leave_out(ignore_index, &mut found);
            }
            Ok((found, data))
        };
        if let Some(name) = task {
            return read_for(name);
        }
        let with_boxes = || {
            let read = read_for(TaskName::Detection).ok();
            read.filter(|(_, data)| data.as_ref().is_some_and(|data| data.max_boxes > 0))
        };
        match read_for(TaskName::Classification) {
            Ok((mut found, _)) => {
                // A cell with the objects of an image can be read as the name of its class.
                let is_table = found.images.layout == Some(DataLayout::Table);
                let objects = is_table.then(with_boxes).flatten();
                if let Some(objects) = objects.filter(|(own, _)| have_same_columns(own, &found)) {
                    return Ok(objects);
                }
                match self.label_form(path, &found, choices) {
                    LabelForm::Lists => return read_for(TaskName::MultiLabel),
                    LabelForm::Ambiguous => found.notes.push(MAY_BE_LISTS.to_owned()),
                    LabelForm::Names => {}
                }
                Ok((found, None))
            }
            Err(ImagesError::Unrecognised {
                other: Some(labels),
                reason,
                ..
            }) => {
                let (mut found, data) = read_for(labels.task())?;
                let folders = reason
                    .find(FOLDERS_INSTEAD)
                    .map(|start| reason[start..].to_owned());
                found.notes.extend(folders);
                if labels == LabelKind::BoxesAndMasks {
                    let note = "objects are taken as boxes; to learn their outlines, add --task segmentation";
                    found.notes.push(note.to_owned());
                }
                Ok((found, data))
            }
            Err(error @ ImagesError::Unrecognised { .. }) => with_boxes().ok_or(error),
            Err(error) => Err(error),
        }
    }

    fn label_form(&self, path: &Path, found: &Recognised, choices: &Choices) -> LabelForm {
        let read = |found: &Recognised, name| {
            let task = with_unknown_classes(name, None);
            self.scope(|| Located::new(&found.images)?.read(Split::Train, &task))
        };
        let is_table = match found.images.layout {
            Some(DataLayout::Table) => true,
            Some(
                DataLayout::Coco | DataLayout::Cvat | DataLayout::LabelStudio | DataLayout::Labelme,
            ) => false,
            Some(_) | None => return LabelForm::Names,
        };
        // A table's list of classes can be read as one long name; other layouts refuse it.
        let is_refused = read(found, TaskName::Classification).is_err();
        if !is_table && !is_refused {
            return LabelForm::Names;
        }
        let task = with_unknown_classes(TaskName::MultiLabel, None);
        let list = self
            .recognise(path, &task, choices)
            .and_then(|found| read(&found, TaskName::MultiLabel));
        list.map_or(LabelForm::Names, |list| form_of_lists(&list, is_refused))
    }
}

impl TaskData {
    /// Sets which value of mask files is no class: the one that the user named, or 255.
    fn leave_out(&mut self, named: Option<u16>, found: &mut Recognised) {
        let masks = &mut found.images.masks;
        let has_ones = found.mask_count.is_some_and(|count| count.has_ones);
        // By default, 255 is the second of two classes.
        let has_two_indexes = self.classes == 2 && has_ones && **masks == MasksSpec::default();
        self.ignore_index = named.or(has_two_indexes.then_some(u8::MAX.into()));
        if let Some(class) = masks.levels.iter().position(|level| Some(*level) == named) {
            masks.levels.remove(class);
            self.classes -= 1;
            let note = format!("of these, {} is ignored instead", named.unwrap_or_default());
            found.notes.push(note);
        }
    }
}

fn have_same_columns(one: &Recognised, other: &Recognised) -> bool {
    let [one, other] = [one, other].map(|found| &found.images);
    one.train == other.train
        && one
            .labels
            .columns
            .values()
            .eq(other.labels.columns.values())
}

/// Names of several words, such as "red apple", are no lists: their words outnumber them, or
/// all have as many.
fn form_of_lists(list: &SampleList, is_refused: bool) -> LabelForm {
    let present = |cell: &Cell| {
        let Cell::Classes(labels) = cell else {
            return None;
        };
        let labels = labels.iter().filter(|(_, mark)| *mark > 0.0);
        Some(BTreeSet::from_iter(labels.map(|(label, _)| *label)))
    };
    let samples = Vec::from_iter(list.cells.iter().filter_map(present));
    let several = samples.iter().filter(|labels| labels.len() > 1).count();
    let lengths = BTreeSet::from_iter(samples.iter().map(BTreeSet::len));
    let are_combinations = several as f64 >= MIN_SHARE_WITH_SEVERAL_LABELS * samples.len() as f64
        && lengths.len() > 1
        && BTreeSet::from_iter(&samples).len() > list.labels.written.len();
    if are_combinations || (is_refused && several > 0) {
        return LabelForm::Lists;
    }
    let (alone, listed): (Vec<_>, Vec<_>) = samples.iter().partition(|labels| labels.len() == 1);
    let [alone, listed] =
        [alone, listed].map(|sets| BTreeSet::from_iter(sets.into_iter().flatten()));
    match alone.is_disjoint(&listed) {
        true => LabelForm::Names,
        false => LabelForm::Ambiguous,
    }
}

/// With 0 classes, readers take as many as they find.
fn with_unknown_classes(task: TaskName, ignore_index: Option<u16>) -> Task {
    let model = ModelSpec {
        task,
        ignore_index,
        ..ModelSpec::new(ModelName::Resnet18, 0)
    };
    Task::built_in(&model).unwrap_or_else(|| Task::classifier([3, 0, 0], 0))
}

fn measure(found: &Recognised, name: TaskName, task: &Task) -> Result<TaskData, ImagesError> {
    let located = Located::new(&found.images)?;
    let mut train = located.read(Split::Train, task)?;
    let names = classes::assign(&mut train, task, None)?;
    let mut data = TaskData {
        task: name,
        classes: found.mask_count.map_or(names.len(), |count| count.classes) as u32,
        ignore_index: None,
        has_mask_files: found.mask_count.is_some(),
        sizes: Vec::new(),
        box_sizes: Vec::new(),
        max_boxes: max_boxes(&train),
    };
    for index in spread(train.files.len(), IMAGES_MEASURED) {
        let bytes = located.files.scope(|| train.files.read(index));
        // Broken files are named when the spec is checked.
        if let Some(image) = bytes.ok().and_then(|bytes| decode::decode(&bytes).ok()) {
            let size = image.dimensions();
            data.sizes.push(size);
            data.box_sizes.extend(box_sizes(&train.cells[index], size));
        }
    }
    let spec = &found.images;
    for (split, path) in [
        (Split::Test, &spec.test),
        (Split::Validation, &spec.validation),
    ] {
        if name == TaskName::Detection && path.is_some() {
            data.max_boxes = data.max_boxes.max(max_boxes(&located.read(split, task)?));
        }
    }
    Ok(data)
}

fn max_boxes(list: &SampleList) -> usize {
    list.cells
        .iter()
        .map(|cell| cell.boxes().len())
        .max()
        .unwrap_or(0)
}

fn box_sizes(cell: &Cell, (width, height): (u32, u32)) -> impl Iterator<Item = f64> {
    cell.boxes().iter().filter_map(move |object| {
        let [across, down] = object.unit.scales([width, height].map(f64::from)).ok()?;
        let [left, top, right, bottom] = object.edges;
        let area = (right - left) * across * (bottom - top) * down;
        Some(area.sqrt() / f64::from(width.max(height)))
    })
}
