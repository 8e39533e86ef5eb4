//! Detects which built-in task a dataset is for, and gathers the statistics needed to size the
//! network.

use std::collections::BTreeSet;
use std::path::Path;

use convoy_common::spec::{DataLayout, MasksSpec, ModelName, ModelSpec, TaskName};
use convoy_common::task::Task;
use convoy_data::images::decode;
use convoy_data::images::resolved::ResolvedSpec;
use convoy_data::images::samples::cells::Cell;
use convoy_data::images::samples::{SampleList, classes};
use convoy_data::{Files, ImagesError, Split};

use super::{RecognisedDataset, RecognitionError, recognise};
use crate::choices::LayoutChoices;
use crate::part::LabelKind;
use crate::sampling::spread_indexes;

/// Images sampled for the size statistics.
const MAX_IMAGES_MEASURED: usize = 32;
/// Labels are read as lists only if at least this share of the images has several. Fewer may just
/// be duplicate rows in a single-label table.
const MIN_SHARE_WITH_SEVERAL_LABELS: f64 = 0.05;
const AMBIGUOUS_LABELS_NOTE: &str = "each label is read as the name of one class; if some are lists of classes, add --task multi_label";

/// Whether labels are single class names or lists of classes.
enum LabelForm {
    Names,
    Lists,
    /// One label is part of a longer one, like "red" in "red;green" or "terrier" in "fox terrier".
    Ambiguous,
}

/// Dataset statistics for a built-in task other than classification.
#[derive(Clone, Debug)]
pub struct TaskStats {
    pub task: TaskName,
    /// The number of classes. For masks this includes the background.
    pub classes: u32,
    /// For `model.ignore_index`.
    pub ignore_index: Option<u16>,
    /// Whether the masks are image files rather than drawn from outlines.
    pub has_mask_files: bool,
    /// Width and height of some training images.
    pub sizes: Vec<(u32, u32)>,
    /// For each box in those images, the square root of its area divided by the image's longer
    /// side.
    pub box_sizes: Vec<f64>,
    /// The largest number of boxes in one image, over all splits.
    pub max_boxes: usize,
}

/// Like [`recognise`], for a built-in network. If `task` is `None`, it is inferred from
/// the labels. `ignore_index` marks unlabelled pixels. Classification returns no [`TaskStats`].
///
/// # Errors
/// If the data have no labels for the task, or can be read in several ways.
pub fn recognise_task(
    files: &Files,
    path: &Path,
    task: Option<TaskName>,
    ignore_index: Option<u16>,
    choices: &LayoutChoices,
) -> Result<(RecognisedDataset, Option<TaskStats>), RecognitionError> {
    let recognise_as = |name| {
        let task = with_unknown_classes(name, ignore_index);
        let mut dataset = recognise(files, path, &task, choices)?;
        let stats = (!task.is_classifier).then(|| measure(files, &dataset, name, &task));
        let mut stats = stats.transpose()?;
        if let Some(stats) = &mut stats {
            stats.set_ignore_index(ignore_index, &mut dataset);
        }
        Ok((dataset, stats))
    };
    if let Some(name) = task {
        return recognise_as(name);
    }
    // Without a task, try classification first. If the labels are for another task, its error says
    // which.
    let try_detection = || {
        let read = recognise_as(TaskName::Detection).ok();
        read.filter(|(_, stats)| stats.as_ref().is_some_and(|stats| stats.max_boxes > 0))
    };
    match recognise_as(TaskName::Classification) {
        Ok((mut dataset, _)) => {
            // A cell that lists an image's objects also parses as a class name, so try
            // detection too.
            let is_table = dataset.images.layout == Some(DataLayout::Table);
            let objects = is_table.then(try_detection).flatten();
            if let Some(objects) =
                objects.filter(|(detection, _)| have_same_columns(detection, &dataset))
            {
                return Ok(objects);
            }
            match label_form(files, path, &dataset, choices) {
                LabelForm::Lists => return recognise_as(TaskName::MultiLabel),
                LabelForm::Ambiguous => dataset.notes.push(AMBIGUOUS_LABELS_NOTE.to_owned()),
                LabelForm::Names => {}
            }
            Ok((dataset, None))
        }
        Err(RecognitionError::Unrecognised {
            other: Some(labels),
            folders_hint,
            ..
        }) => {
            let (mut dataset, stats) = recognise_as(labels.task())?;
            dataset.notes.extend(folders_hint);
            if labels == LabelKind::BoxesAndMasks {
                let note = "objects are read as bounding boxes; to train on their outlines, add --task segmentation";
                dataset.notes.push(note.to_owned());
            }
            Ok((dataset, stats))
        }
        Err(error @ RecognitionError::Unrecognised { .. }) => try_detection().ok_or(error),
        Err(error) => Err(error),
    }
}

/// Checks whether a dataset that was recognised for classification really has several classes per
/// image.
fn label_form(
    files: &Files,
    path: &Path,
    dataset: &RecognisedDataset,
    choices: &LayoutChoices,
) -> LabelForm {
    let read = |dataset: &RecognisedDataset, name| {
        let task = with_unknown_classes(name, None);
        ResolvedSpec::new(files, &dataset.images)?.read(Split::Train, &task)
    };
    let is_table = match dataset.images.layout {
        Some(DataLayout::Table) => true,
        Some(
            DataLayout::Coco | DataLayout::Cvat | DataLayout::LabelStudio | DataLayout::Labelme,
        ) => false,
        Some(_) | None => return LabelForm::Names,
    };
    // In a table, a list of classes parses as one long name. Other layouts reject it.
    let classifier_failed = read(dataset, TaskName::Classification).is_err();
    if !is_table && !classifier_failed {
        return LabelForm::Names;
    }
    let task = with_unknown_classes(TaskName::MultiLabel, None);
    let dataset = recognise(files, path, &task, choices).ok();
    let list = dataset.and_then(|dataset| read(&dataset, TaskName::MultiLabel).ok());
    list.map_or(LabelForm::Names, |list| {
        classify_label_lists(&list, classifier_failed)
    })
}

impl TaskStats {
    /// Sets the mask value to ignore: `requested`, or else 255 for two-class masks that use 0
    /// and 1.
    fn set_ignore_index(&mut self, requested: Option<u16>, dataset: &mut RecognisedDataset) {
        let masks = &mut dataset.images.masks;
        let has_ones = dataset.mask_count.is_some_and(|count| count.has_ones);
        // By default, 255 is read as the second of two classes. If that class is 1, then 255 must
        // mark unlabelled pixels.
        let has_two_indexes = self.classes == 2 && has_ones && **masks == MasksSpec::default();
        self.ignore_index = requested.or(has_two_indexes.then_some(u8::MAX.into()));
        // A value that the user ignores must not also be a guessed class.
        if let Some(class) = masks
            .levels
            .iter()
            .position(|level| Some(*level) == requested)
        {
            masks.levels.remove(class);
            self.classes -= 1;
            let note = format!(
                "mask pixels with the grey value {} are ignored instead of being treated as a \
                 class",
                requested.unwrap_or_default()
            );
            dataset.notes.push(note);
        }
    }
}

fn have_same_columns(first: &RecognisedDataset, second: &RecognisedDataset) -> bool {
    let [first, second] = [first, second].map(|dataset| &dataset.images);
    first.train == second.train
        && first
            .labels
            .columns
            .values()
            .eq(second.labels.columns.values())
}

/// Distinguishes class lists from multi-word names such as "red apple". With names, there are more
/// distinct words than distinct labels, or all labels have the same number of words.
fn classify_label_lists(list: &SampleList, classifier_failed: bool) -> LabelForm {
    let present = |cell: &Cell| {
        let Cell::Classes(labels) = cell else {
            return None;
        };
        let labels = labels.iter().filter(|(_, flag)| *flag > 0.0);
        Some(BTreeSet::from_iter(labels.map(|(label, _)| *label)))
    };
    let samples = Vec::from_iter(list.cells.iter().filter_map(present));
    let multi_label_count = samples.iter().filter(|labels| labels.len() > 1).count();
    let lengths = BTreeSet::from_iter(samples.iter().map(BTreeSet::len));
    let are_combinations = multi_label_count as f64
        >= MIN_SHARE_WITH_SEVERAL_LABELS * samples.len() as f64
        && lengths.len() > 1
        && BTreeSet::from_iter(&samples).len() > list.labels.entries.len();
    if are_combinations || (classifier_failed && multi_label_count > 0) {
        return LabelForm::Lists;
    }
    // The case is ambiguous if some label occurs both alone and as part of a combination.
    let (single, combined): (Vec<_>, Vec<_>) = samples.iter().partition(|labels| labels.len() == 1);
    let [single, combined] =
        [single, combined].map(|sets| BTreeSet::from_iter(sets.into_iter().flatten()));
    match single.is_disjoint(&combined) {
        true => LabelForm::Names,
        false => LabelForm::Ambiguous,
    }
}

/// A task with 0 classes, which makes readers accept any number of classes.
fn with_unknown_classes(task: TaskName, ignore_index: Option<u16>) -> Task {
    let model = ModelSpec {
        task,
        ignore_index,
        ..ModelSpec::new(ModelName::Resnet18, 0)
    };
    Task::built_in(&model).unwrap_or_else(|| Task::classifier([3, 0, 0], 0))
}

/// Reads the dataset's labels and a sample of its images to compute its statistics.
fn measure(
    files: &Files,
    dataset: &RecognisedDataset,
    name: TaskName,
    task: &Task,
) -> Result<TaskStats, ImagesError> {
    let resolved = ResolvedSpec::new(files, &dataset.images)?;
    let mut train = resolved.read(Split::Train, task)?;
    let names = classes::assign(&mut train, task, None)?;
    let mut stats = TaskStats {
        task: name,
        classes: dataset
            .mask_count
            .map_or(names.len(), |count| count.classes) as u32,
        ignore_index: None,
        has_mask_files: dataset.mask_count.is_some(),
        sizes: Vec::new(),
        box_sizes: Vec::new(),
        max_boxes: max_boxes(&train),
    };
    for index in spread_indexes(files.example_span(train.images.len()), MAX_IMAGES_MEASURED) {
        let bytes = train.images.read(&resolved.files, index);
        // Broken files are reported later, when the spec is checked.
        if let Some(image) = bytes.ok().and_then(|bytes| decode::decode(&bytes).ok()) {
            let size = image.dimensions();
            stats.sizes.push(size);
            stats.box_sizes.extend(box_sizes(&train.cells[index], size));
        }
    }
    let spec = &dataset.images;
    for (split, path) in [
        (Split::Test, &spec.test),
        (Split::Validation, &spec.validation),
    ] {
        if name == TaskName::Detection && path.is_some() {
            stats.max_boxes = stats.max_boxes.max(max_boxes(&resolved.read(split, task)?));
        }
    }
    Ok(stats)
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
        let [scale_x, scale_y] = object.unit.scales([width, height].map(f64::from)).ok()?;
        let [left, top, right, bottom] = object.edges;
        let area = (right - left) * scale_x * (bottom - top) * scale_y;
        Some(area.sqrt() / f64::from(width.max(height)))
    })
}
