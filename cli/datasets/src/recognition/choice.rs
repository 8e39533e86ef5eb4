//! The last step of layout recognition: picks one *interpretation* of a dataset (a training split
//! and its held-out splits, with their labels), or explains why none can be picked.

use std::path::{Path, PathBuf};

use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::DataLayout;
use convoy_data::ImagesError;
use convoy_data::files::archive::normalised;
use convoy_data::images::error::{format_names, invalid};
use convoy_data::images::folders::{LABEL_EXTENSIONS, has_extension};
use convoy_data::images::layouts::yolo;
use convoy_data::images::lookup::{file_name, fold_name, parent};
use convoy_data::images::sheet;

use super::RecognitionError;
use super::interpretations::{self, Interpretation};
use super::labels_flag;
use super::not_found::not_found_message;
use crate::names::{is_label_file_name, quote_path};
use crate::part::{DatasetPart, LabelKind, TaskFit};
use crate::sampling::sample_evenly;
use crate::survey::Survey;

pub(super) enum ChoiceError {
    /// No labels were found. The caller may retry in the parent folder.
    NotFound(Diagnostic),
    Fatal(Diagnostic),
    /// The labels are for another task.
    OtherTask {
        reason: Box<Diagnostic>,
        labels: LabelKind,
        folders_hint: Option<String>,
    },
    Unreadable(ImagesError),
}

impl ChoiceError {
    /// `path` is the path that the user gave.
    pub(super) fn into_error(self, path: &Path) -> RecognitionError {
        let (reason, other, folders_hint) = match self {
            Self::NotFound(reason) | Self::Fatal(reason) => (reason, None, None),
            Self::OtherTask {
                reason,
                labels,
                folders_hint,
            } => (*reason, Some(labels), folders_hint),
            Self::Unreadable(error) => return error.into(),
        };
        let path = path.to_path_buf();
        RecognitionError::Unrecognised {
            path,
            reason: reason.into(),
            other,
            folders_hint,
        }
    }
}

/// Picks the single best interpretation that agrees with the user's path and flags.
///
/// Almost any tree of images looks like class folders, so those are rejected if most images also
/// have labels for another task, or label files of their own. A tie is an error, except when an
/// exact split is read for a network that is not a classifier.
pub(super) fn choose(
    survey: &Survey<'_>,
    parts: Vec<DatasetPart>,
) -> Result<Interpretation, ChoiceError> {
    let unusable = unusable_reason(survey, &parts);
    let candidates = Vec::from_iter(
        interpretations::from_parts(survey, parts)
            .into_iter()
            .filter_map(|candidate| restrict_to_named_path(survey, candidate)),
    );
    let allowed = Vec::from_iter(
        candidates
            .iter()
            .filter(|interpretation| matches_choices(survey, interpretation)),
    );
    let best = interpretations::best(&allowed);
    let choices = survey.choices;
    let has_user_choice = choices.layout.is_some() || choices.labels.is_some();
    if let Some(error) = label_file_error(survey, has_user_choice, best.is_empty()) {
        return Err(ChoiceError::Unreadable(error));
    }
    let other_task = allowed
        .iter()
        .filter(|candidate| matches!(candidate.train.fit, TaskFit::OtherTask(_)))
        .max_by_key(|candidate| candidate.samples());
    // `other_task` is the largest interpretation whose labels are for another task.
    match (&best[..], other_task) {
        ([candidate], Some(other))
            if candidate.train.layout == DataLayout::ClassFolders
                && labels_most_images(other, candidate) =>
        {
            let classes = format_names(&Vec::from_iter(candidate.train.classes.iter().cloned()));
            let hint = format!(
                "to use the folders as classes instead ({classes}), add --layout class_folders"
            );
            let has_several_classes = candidate.train.classes.len() > 1;
            Err(other_task_error(
                survey,
                other,
                has_several_classes.then_some(hint),
            ))
        }
        ([candidate], _) => {
            if candidate.train.layout == DataLayout::ClassFolders
                && !has_user_choice
                && !choices.is_exact
            {
                check_label_files(survey, candidate, &candidates)?;
            }
            Ok(exclude_masks((*candidate).clone(), &candidates))
        }
        ([first, ..], _) if choices.is_exact && !survey.task.is_classifier => {
            Ok(pick_with_note(&best, first))
        }
        ([], Some(other)) => Err(other_task_error(survey, other, None)),
        ([], None) if has_user_choice && !candidates.is_empty() => {
            Err(flags_mismatch_error(survey, &candidates))
        }
        ([], None) => Err(ChoiceError::NotFound(
            labels_flag::path_error(survey)
                .or(unusable)
                .unwrap_or_else(|| not_found_message(survey)),
        )),
        (several, _) => Err(ambiguity_error(survey, several)),
    }
}

fn ambiguity_error(survey: &Survey<'_>, several: &[&Interpretation]) -> ChoiceError {
    let reason = invalid(format!("the dataset can be read in {} ways", several.len()));
    let options = interpretations::format_options(survey, several);
    let hint = format!("choose one by adding its flags to `convoy new`:{options}");
    ChoiceError::Fatal(reason.hint(hint))
}

/// Picks one of several equally good interpretations, preferably one with a folder of labels.
fn pick_with_note(best: &[&Interpretation], first: &Interpretation) -> Interpretation {
    let paired = best
        .iter()
        .copied()
        .find(|candidate| candidate.train.labels.is_some());
    let mut interpretation = paired.unwrap_or(first).clone();
    let note = format!(
        "the data can be read in several ways. Convoy chose the layout in which {}; pass a job spec as --data to choose another",
        interpretation.train.evidence
    );
    interpretation.train.notes.push(note);
    interpretation
}

fn flags_mismatch_error(survey: &Survey<'_>, candidates: &[Interpretation]) -> ChoiceError {
    if let Some(error) = labels_flag::path_error(survey) {
        return ChoiceError::Fatal(error);
    }
    let describe = |candidate: &Interpretation| {
        format!(
            "{} ({})",
            candidate.train.layout.name(),
            candidate.train.evidence
        )
    };
    let flags = [
        survey.choices.layout.map(|_| "--layout"),
        survey.choices.labels.as_ref().map(|_| "--labels"),
        survey.choices.columns.first().map(|_| "--column"),
    ];
    let flags = Vec::from_iter(flags.into_iter().flatten()).join(" and ");
    let reason = invalid(format!(
        "the dataset has no labels that match {flags}; found: {}",
        Vec::from_iter(candidates.iter().take(4).map(describe)).join("; ")
    ));
    ChoiceError::Fatal(reason.hint(format!("omit {flags} to use what was found")))
}

/// Rejects class folders if at least half of the images have label files and those do not match the
/// folder names. The folders may then be dates or cameras.
fn check_label_files(
    survey: &Survey<'_>,
    folders: &Interpretation,
    candidates: &[Interpretation],
) -> Result<(), ChoiceError> {
    /// Label files whose content is compared with their folder's name.
    const MAX_FILES_SAMPLED: usize = 16;
    let belongs_to_image = |file: &&PathBuf| {
        has_extension(file, &LABEL_EXTENSIONS)
            && !survey
                .index()
                .matches(&file.with_extension("").to_string_lossy())
                .is_empty()
    };
    let labels = Vec::from_iter(survey.other_files.iter().filter(belongs_to_image));
    let names_its_folder = |file: &&PathBuf| {
        let text = sheet::read_text(survey.files, &survey.root.join(file));
        text.is_ok_and(|text| fold_name(text.trim()) == fold_name(&file_name(parent(file))))
    };
    if 2 * labels.len() < folders.samples()
        || sample_evenly(&labels, MAX_FILES_SAMPLED).all(names_its_folder)
    {
        return Ok(());
    }
    let hint = match candidates
        .iter()
        .any(|candidate| candidate.train.fit == TaskFit::LastResort)
    {
        true => "add --layout paired_files",
        false => "list them in a metadata.csv with the columns file_name and label",
    };
    let classes = format_names(&Vec::from_iter(folders.train.classes.iter().cloned()));
    let reason = invalid(format!(
        "{} files such as {} have the same names as the images and may contain their labels",
        labels.len(),
        quote_path(labels[0])
    ))
    .hint(format!("to use these files, {hint}"))
    .hint(format!(
        "to use the folders as classes ({classes}), add --layout class_folders"
    ));
    Err(ChoiceError::Fatal(reason))
}

/// Whether `other` labels at least half of the images in `folders`, whose count includes mask
/// files.
fn labels_most_images(other: &Interpretation, folders: &Interpretation) -> bool {
    let files_per_sample = 1 + usize::from(!other.train.masks.is_empty());
    2 * other.samples() * files_per_sample >= folders.samples()
}

/// Returns the read error of a file that probably holds the labels. That is the file that the user
/// named. If the user named none and gave no flags, it is a file named like a label file, or any
/// file if nothing else was found. Text files count only if the user named them, since many are
/// just notes.
fn label_file_error(
    survey: &Survey<'_>,
    has_user_choice: bool,
    has_no_candidate: bool,
) -> Option<ImagesError> {
    let is_likely_labels =
        |file: &Path| has_no_candidate || is_label_file_name(file) || yolo::is_config(file);
    let is_fatal = |(file, _): &(PathBuf, ImagesError)| match &survey.named_path {
        Some(named_path) => named_path == file,
        None => !has_user_choice && !has_extension(file, &["txt"]) && is_likely_labels(file),
    };
    let mut errors = survey.errors.take().into_iter();
    errors.find(is_fatal).map(|(_, error)| error)
}

/// Prevents masks stored in class folders from being read as images.
fn exclude_masks(
    mut interpretation: Interpretation,
    candidates: &[Interpretation],
) -> Interpretation {
    let masks = candidates
        .iter()
        .map(|candidate| &candidate.train)
        .find(|part| !part.masks.is_empty() && part.layout == DataLayout::PairedFiles);
    let Some(masks) = masks.filter(|_| interpretation.train.layout == DataLayout::ClassFolders)
    else {
        return interpretation;
    };
    let folder = file_name(&masks.path).into_owned();
    // With `cat/images` beside `cat/masks`, read only the `images` folder of each class.
    let is_in_classes = masks.labels.as_ref() != Some(&masks.path)
        && masks.path.iter().count() > interpretation.train.path.iter().count() + 1;
    for part in [&mut interpretation.train]
        .into_iter()
        .chain(&mut interpretation.held_out)
    {
        // The class folder reader skips files that match the masks' name pattern.
        part.labels_spec
            .label_name
            .clone_from(&masks.labels_spec.label_name);
        part.subset = part.subset.take().or(is_in_classes.then(|| folder.clone()));
    }
    interpretation
}

/// Why the likeliest table or annotation file is unusable. That is the one that the user named, or
/// else one named like a label file, or else the largest.
fn unusable_reason(survey: &Survey<'_>, parts: &[DatasetPart]) -> Option<Diagnostic> {
    let unusable = parts.iter().filter_map(|part| {
        let TaskFit::Unusable { reason, hint } = &part.fit else {
            return None;
        };
        let is_named = survey.named_path.as_ref() == Some(&part.path);
        Some((
            is_named,
            is_label_file_name(&part.path),
            part.samples,
            reason,
            hint,
        ))
    });
    unusable
        .max()
        .map(|(.., reason, hint)| invalid(reason).hints(hint))
}

/// Narrows the interpretation to the path that the user gave. Returns `None` if it does not use
/// that path.
fn restrict_to_named_path(
    survey: &Survey<'_>,
    interpretation: Interpretation,
) -> Option<Interpretation> {
    let Some(named_path) = &survey.named_path else {
        return Some(interpretation);
    };
    let is_named = |part: &&DatasetPart| {
        part.path == *named_path || (part.images.is_none() && part.path.starts_with(named_path))
    };
    let named_parts = Vec::from_iter(interpretation.parts().filter(is_named));
    // Keep all splits if the path covers several, or if it names the training split and the user
    // didn't ask for exactly that. Otherwise the named part becomes the only split.
    let keeps_all_splits =
        named_parts.len() > 1 || (is_named(&&interpretation.train) && !survey.choices.is_exact);
    let train = (*named_parts.first()?).clone();
    Some(if keeps_all_splits {
        interpretation
    } else {
        Interpretation {
            train,
            held_out: Vec::new(),
        }
    })
}

fn matches_choices(survey: &Survey<'_>, interpretation: &Interpretation) -> bool {
    let (choices, source) = (survey.choices, interpretation.train.label_source());

    let is_source = |labels: &PathBuf| {
        let sources = [&source].into_iter().chain(&interpretation.train.labels);
        sources
            .flat_map(|source_path| [source_path.clone(), survey.root.join(source_path)])
            .any(|source_path| normalised(&source_path) == normalised(labels))
    };
    choices
        .layout
        .is_none_or(|layout| layout == interpretation.train.layout)
        && choices.labels.as_ref().is_none_or(is_source)
        && (choices.columns.is_empty()
            || matches!(
                interpretation.train.layout,
                DataLayout::Table | DataLayout::Parquet
            ))
}

fn other_task_error(
    survey: &Survey<'_>,
    interpretation: &Interpretation,
    folders_hint: Option<String>,
) -> ChoiceError {
    let TaskFit::OtherTask(labels) = interpretation.train.fit else {
        unreachable!("the caller passes an interpretation whose fit is OtherTask");
    };
    let mismatch = match survey.task.is_classifier {
        true => "but the model predicts one class per image".to_owned(),
        false => {
            let fields = Vec::from_iter(survey.task.fields().map(|field| field.name.clone()));
            format!("but the model needs the fields {}", format_names(&fields))
        }
    };
    let reason = invalid(format!(
        "the dataset has {} ({}), {mismatch}",
        labels.describe(),
        interpretation.train.evidence
    ))
    .hint(format!(
        "run `convoy new` with --network for your own model, or choose a built-in one with \
         --task {}",
        labels.task()
    ))
    .hints(&folders_hint);
    ChoiceError::OtherTask {
        reason: Box::new(reason),
        labels,
        folders_hint,
    }
}
