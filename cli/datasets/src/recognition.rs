//! Detects the layout of a dataset and produces the spec keys needed to read it.
//!
//! Each layout inspects the same file listing ([`Survey`]) and reports the sets of labelled images
//! that it finds ([`DatasetPart`]). Parts are combined into interpretations of the whole dataset,
//! using the split names in their paths. Recognition succeeds if one interpretation is clearly
//! best.
//!
//! **Invariant:** only CLI commands guess. Workers follow the spec.

mod choice;
mod class_names;
mod conversion;
mod interpretations;
mod labels_flag;
mod not_found;
mod other_files;
mod task;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::redaction::redacted_path;
use convoy_common::spec::{BoxFormat, DataLayout, ImagesSpec, LabelsSpec, SplitFolders, is_remote};
use convoy_common::task::Task;
use convoy_data::images::error::{Reason, format_names, invalid};
use convoy_data::images::folders::has_extension;
use convoy_data::images::layouts::implied_layout;
use convoy_data::images::layouts::paired::is_image_folder;
use convoy_data::images::lookup::parent;
use convoy_data::images::names::SplitRole;
use convoy_data::images::resolved::ensure_local;
use convoy_data::images::samples::numeric::as_integer;
use convoy_data::images::sources::{self, Source};
use convoy_data::{Files, ImagesError};

use self::choice::{ChoiceError, choose};
use self::interpretations::Interpretation;
use crate::choices::LayoutChoices;
use crate::layouts::{embedded_parts, find_parts, have_embedded_images, packed_layout};
use crate::names::path_or_dot;
use crate::part::{DatasetPart, LabelKind, TaskFit};
use crate::survey::Survey;

pub use not_found::has_blank_labels;
pub use task::{TaskStats, recognise_task};

/// Maximum depth of an annotation file in its dataset, as in `ImageSets/Main/train.txt`.
const MAX_LEVELS_UP: usize = 3;

/// The result of layout recognition.
#[derive(Clone, Debug)]
pub struct RecognisedDataset {
    /// The spec for reading the dataset. It has a test split only if the dataset does.
    pub images: ImagesSpec,
    /// A sentence that explains why this layout was chosen.
    pub evidence: String,
    /// Guesses that the user should check.
    pub notes: Vec<String>,
    /// Further guesses, about `data.pixels` and `data.masks`.
    pub conversion_notes: Vec<String>,
    /// The formats that the boxes fit as well as that of `images`.
    pub other_box_formats: Vec<BoxFormat>,
    /// Whether `images.train` was found inside the user's path and is named like a training split.
    pub is_training_split: bool,
    /// The classes counted in the mask files, if the task did not give their number.
    mask_count: Option<conversion::MaskClassCount>,
}

impl RecognisedDataset {
    /// Undoes the guesses that would rename or omit any of a trained model's `classes`.
    pub fn keep_classes(&mut self, classes: &[String]) {
        let labels = &mut self.images.labels;
        let old_notes = label_notes(labels);
        self.notes.retain(|note| !old_notes.contains(note));
        if let Some(markers) = &mut labels.missing_values {
            markers.retain(|marker| !classes.contains(marker));
        }
        labels.numeric_labels &= classes.iter().all(|name| as_integer(name).is_none());
        self.notes.extend(label_notes(labels));
    }
}

/// Why a dataset was not recognised.
#[derive(Debug, thiserror::Error)]
pub enum RecognitionError {
    /// No layout fits the data and the task, or several do.
    #[error("{path:?}: {reason}", path = redacted_path(.path))]
    Unrecognised {
        /// The path that the user gave.
        path: PathBuf,
        /// A diagnostic with what was found, and how to choose a layout.
        #[source]
        reason: Reason,
        /// The kind of labels found, if they are for another task.
        other: Option<LabelKind>,
        /// If so, how to train on the class folders instead.
        folders_hint: Option<String>,
    },
    #[error(transparent)]
    Unreadable(#[from] ImagesError),
}

/// Detects the layout of the data at `path`: a folder, archive, annotation file, pattern or URL.
///
/// # Errors
/// If no interpretation provides the task's inputs and targets, or several do.
pub fn recognise(
    files: &Files,
    path: &Path,
    task: &Task,
    choices: &LayoutChoices,
) -> Result<RecognisedDataset, RecognitionError> {
    let local = &ensure_local(files, path)?;
    let files = &files.clone().with_archives(true).strict(true);
    // Shards and Parquet files hold their own labels, so no folder needs to be listed.
    if let Some(layout) = packed_layout(files, local)?
        .filter(|layout| choices.layout.is_none_or(|chosen| chosen == *layout))
    {
        if layout == DataLayout::Parquet
            && let Source::Tables(tables) = sources::find(files, "the data", local)?
            && have_embedded_images(files, &tables)
        {
            return recognise_parquet(files, path, local, &tables, task, choices);
        }
        return Ok(single_split(
            files,
            path,
            layout,
            "it contains images with their labels",
        ));
    }
    files.check_archive(local)?;
    if let Some(reason) = other_files::known_kind(files, local) {
        return Err(ChoiceError::Fatal(reason).into_error(path));
    }
    // Try each possible root, and report the nearest one's reason if none has labels.
    let mut first_reason = None;
    for root in candidate_roots(files, local, is_remote(path)) {
        let named_path = local
            .strip_prefix(&root)
            .ok()
            .filter(|named_path| *named_path != Path::new(""));
        let mut survey = Survey::new(
            files,
            &root,
            named_path.map(Path::to_path_buf),
            task,
            choices,
        )?;
        let parts = find_parts(&mut survey)?;
        let reason = match choose(&survey, parts) {
            Ok(interpretation) => return Ok(build_result(&survey, interpretation, path, local)),
            Err(ChoiceError::NotFound(reason)) => reason,
            Err(error) => return Err(error.into_error(path)),
        };
        first_reason.get_or_insert(reason);
        // The dataset may begin higher up if the user named an annotation file with no images near
        // it, or a folder such as `images` or `images/train`.
        let try_parent = match files.is_file(local) {
            true => survey.images.is_empty(),
            false => root.ancestors().take(2).any(is_image_folder),
        };
        if !try_parent {
            break;
        }
    }
    // Fall back to a list of images whose labels are in their conventional location.
    if files.is_file(local) && !task.is_classifier && has_extension(local, &["txt"]) {
        let (layout, _) = implied_layout(files, "the data", local, task)?;
        return Ok(single_split(files, path, layout, "it lists images"));
    }
    let reason = other_files::unknown_kind(files, local).or(first_reason);
    let reason = reason.unwrap_or_else(|| invalid("no labels were found"));
    Err(ChoiceError::NotFound(reason).into_error(path))
}

/// A dataset that is read from `path` alone, without further settings.
fn single_split(
    files: &Files,
    path: &Path,
    layout: DataLayout,
    evidence: &str,
) -> RecognisedDataset {
    RecognisedDataset {
        images: ImagesSpec {
            layout: Some(layout),
            stream: files.is_streamed(),
            ..ImagesSpec::new(path.to_path_buf(), None)
        },
        evidence: evidence.to_owned(),
        notes: Vec::new(),
        conversion_notes: Vec::new(),
        other_box_formats: Vec::new(),
        is_training_split: false,
        mask_count: None,
    }
}

/// Recognises a Parquet file with embedded images, or a pattern that matches several.
fn recognise_parquet(
    files: &Files,
    path: &Path,
    local: &Path,
    tables: &[PathBuf],
    task: &Task,
    choices: &LayoutChoices,
) -> Result<RecognisedDataset, RecognitionError> {
    let name = Path::new(local.file_name().unwrap_or_default());
    let survey = Survey::without_listing(files, parent(local), Some(name.into()), task, choices);
    let shards = Vec::from_iter(tables.iter().map(|table| survey.relative(table)));
    let template = DatasetPart {
        role: None,
        ..DatasetPart::new(DataLayout::Parquet, name, TaskFit::Named)
    };
    let interpretation = choose(&survey, embedded_parts(&survey, &template, &shards));
    let interpretation = interpretation.map_err(|error| error.into_error(path))?;
    Ok(build_result(&survey, interpretation, path, local))
}

/// The folders that may hold the whole dataset, the nearest first.
fn candidate_roots(files: &Files, path: &Path, is_download: bool) -> Vec<PathBuf> {
    let first = if files.is_dir(path) {
        path
    } else {
        parent(path)
    };
    let levels = if is_download { 1 } else { MAX_LEVELS_UP };
    let is_filesystem_root = |ancestor: &&Path| ancestor.has_root() && ancestor.parent().is_none();
    first
        .ancestors()
        .take(levels)
        .filter(|ancestor| !is_filesystem_root(ancestor) || *ancestor == first)
        .map(Path::to_path_buf)
        .collect()
}

/// Turns the chosen interpretation into a spec. `path` is the user's path and `local` its local
/// copy.
fn build_result(
    survey: &Survey<'_>,
    interpretation: Interpretation,
    path: &Path,
    local: &Path,
) -> RecognisedDataset {
    let (mut images, train) = (to_images_spec(&interpretation), interpretation.train);
    images.stream = survey.files.is_streamed();
    images.root = Some(match local == survey.root {
        true => path.to_path_buf(),
        false => path_or_dot(&survey.root),
    });
    let mut notes = [train.notes.clone(), survey.notes.take()].concat();
    notes.extend(
        train
            .other_task_hint
            .iter()
            .map(|hint| format!("to train on other columns, add {hint}")),
    );
    notes.extend(label_notes(&images.labels));
    let other_box_formats = settle_box_format(survey, &train, &mut images, &mut notes);
    let classes = class_names::find(survey, &train, &mut notes);
    images.labels.class_names = classes.as_ref().map(|(path, _)| path.clone());
    let join_root = |files: &[PathBuf]| files.iter().map(|file| survey.root.join(file)).collect();
    let example_files = conversion::ExampleFiles {
        images: join_root(&train.examples),
        masks: join_root(&train.masks),
        classes: classes.as_ref().map(|(_, list)| list),
    };
    let mut conversion_notes = Vec::new();
    let mask_class_count = conversion::suggest(
        survey.files,
        &example_files,
        survey.task,
        &mut images,
        &mut conversion_notes,
    );
    let is_training_split =
        survey.named_path.is_none() && train.role.is_some_and(SplitRole::is_training);
    let is_parquet_file = train.layout == DataLayout::Parquet && !survey.files.is_dir(local);
    if (is_remote(path) || is_parquet_file) && survey.named_path.is_some() {
        // Only the table and its images belong to the dataset, not the rest of the folder.
        images.test = images.test.map(|_| path.into());
        (images.root, images.train, images.folders) = (None, path.into(), Box::default());
        images.validation = images.validation.map(|_| path.into());
    }
    RecognisedDataset {
        images,
        evidence: train.evidence,
        notes,
        conversion_notes,
        other_box_formats,
        is_training_split,
        mask_count: mask_class_count,
    }
}

/// Applies the user's choice of a box format. Without one, returns the others that fit too.
fn settle_box_format(
    survey: &Survey<'_>,
    train: &DatasetPart,
    images: &mut ImagesSpec,
    notes: &mut Vec<String>,
) -> Vec<BoxFormat> {
    if let Some(chosen) = survey.choices.box_format {
        images.labels.box_format = Some(chosen);
        return Vec::new();
    }
    for other in &train.other_box_formats {
        notes.push(format!(
            "the box format is ambiguous: the boxes fit just as well with \
             data.labels.box_format = {}",
            serde_json::json!(other)
        ));
    }
    train.other_box_formats.clone()
}

/// The notes for the user about guesses that affect which labels count as classes.
fn label_notes(labels: &LabelsSpec) -> Vec<String> {
    let mut notes = Vec::new();
    let markers = labels.missing_values.as_deref().unwrap_or_default();
    if !markers.is_empty() {
        notes.push(format!(
            "labels treated as missing values, not as classes: {} (data.labels.missing_values)",
            format_names(markers)
        ));
    }
    if labels.numeric_labels {
        let note = "labels such as 1.00 are read as integers, so 1.00 and 1 are the same class (data.labels.numeric_labels)";
        notes.push(note.to_owned());
    }
    notes
}

/// Converts the interpretation into a spec. If there is no test split, the validation split is used
/// as the test split.
fn to_images_spec(interpretation: &Interpretation) -> ImagesSpec {
    let mut parts = Vec::from_iter(interpretation.parts());
    // From here on, index 0 is the training split, 1 the test split and 2 the validation split.
    // `false` sorts first, so a test split comes before a validation split.
    parts[1..].sort_by_key(|part| part.role != Some(SplitRole::Test));
    let path = |index: usize| parts.get(index).map(|part| path_or_dot(&part.path));
    let subset = |index: usize| parts.get(index).and_then(|part| part.subset.clone());
    let folders = |index: usize| SplitFolders {
        images: parts
            .get(index)
            .and_then(|part| part.images.as_deref().map(path_or_dot)),
        labels: parts
            .get(index)
            .and_then(|part| part.labels.as_deref().map(path_or_dot)),
    };
    // If training uses class folders and another split uses a table, keep that table's label
    // options.
    let other = parts.iter().find(|part| part.layout != parts[0].layout);
    let markers = parts
        .iter()
        .filter_map(|part| part.labels_spec.missing_values.clone());
    let markers = Vec::from_iter(BTreeSet::from_iter(markers.flatten()));
    ImagesSpec {
        layout: Some(parts[0].layout),
        validation: path(2),
        folders: Box::new([0, 1, 2].map(folders)),
        labels: Box::new(LabelsSpec {
            train_subset: subset(0),
            test_subset: subset(1),
            validation_subset: subset(2),
            missing_values: Some(markers).filter(|markers| !markers.is_empty()),
            numeric_labels: parts.iter().any(|part| part.labels_spec.numeric_labels),
            ..other.unwrap_or(&parts[0]).labels_spec.clone()
        }),
        ..ImagesSpec::new(path_or_dot(&parts[0].path), path(1))
    }
}
