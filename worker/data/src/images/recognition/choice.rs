//! The one reading of a dataset that is taken, or why none is.

use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;

use super::names::{is_conventional, shown};
use super::part::{Fit, LabelKind, Part, spread};
use super::readings::{self, Reading};
use super::survey::Survey;
use crate::files;
use crate::images::error::{ImagesError, listed};
use crate::images::folders::has_extension;
use crate::images::layouts;
use crate::images::lookup::{file_name, folded, parent};
use crate::images::unused::{LABEL_FILES, is_for_people};
use crate::images::{sheet, unsupported};

/// Begins the last clause of an error, which stays as a note when the other task is taken.
pub(super) const FOLDERS_INSTEAD: &str = "to take the folders as classes instead";

pub(super) enum Refusal {
    /// A folder above may have more.
    Nothing(String),
    Final(String),
    /// The labels are for another task.
    OtherTask(String, LabelKind),
    Unreadable(ImagesError),
}

impl Refusal {
    /// `path` is what the user named.
    pub(super) fn into_error(self, path: &Path) -> ImagesError {
        let (reason, other) = match self {
            Self::Nothing(reason) | Self::Final(reason) => (reason, None),
            Self::OtherTask(reason, labels) => (reason, Some(labels)),
            Self::Unreadable(error) => return error,
        };
        let path = path.to_path_buf();
        ImagesError::Unrecognised {
            path,
            reason,
            other,
        }
    }
}

pub(super) fn choose(survey: &Survey<'_>, parts: Vec<Part>) -> Result<Reading, Refusal> {
    let unusable = why_unusable(survey, &parts);
    let all = Vec::from_iter(
        readings::readings(survey, parts)
            .into_iter()
            .filter_map(|one| as_named(survey, one)),
    );
    let chosen = Vec::from_iter(all.iter().filter(|reading| is_chosen(survey, reading)));
    let best = readings::best(&chosen);
    let choices = survey.choices;
    let is_decided = choices.layout.is_some() || choices.labels.is_some();
    if let Some(error) = vital_error(survey, is_decided, best.is_empty()) {
        return Err(Refusal::Unreadable(error));
    }
    let other = chosen
        .iter()
        .filter(|one| matches!(one.train.fit, Fit::OtherTask(_)))
        .max_by_key(|one| one.samples());
    match (&best[..], other) {
        ([one], Some(other))
            if one.train.layout == DataLayout::ClassFolders && labels_most(other, one) =>
        {
            let classes = listed(&Vec::from_iter(one.train.classes.iter().cloned()));
            let folders = format!("; {FOLDERS_INSTEAD} ({classes}), add --layout class_folders");
            let are_several = one.train.classes.len() > 1;
            Err(other_task(
                survey,
                other,
                if are_several { &folders } else { "" },
            ))
        }
        ([one], _) => {
            if one.train.layout == DataLayout::ClassFolders && !is_decided && !choices.is_exact {
                check_label_files(survey, one, &all)?;
            }
            Ok(without_masks((*one).clone(), &all))
        }
        ([first, ..], _) if choices.is_exact && !survey.task.is_classifier => {
            let paired = best.iter().find(|one| one.train.labels.is_some());
            let mut reading = (*paired.unwrap_or(first)).clone();
            let note = format!(
                "of several readings this one is taken: {}; a job spec in --data says which",
                reading.train.evidence
            );
            reading.train.notes.push(note);
            Ok(reading)
        }
        ([], Some(other)) => Err(other_task(survey, other, "")),
        ([], None) if is_decided && !all.is_empty() => Err(not_as_chosen(&all)),
        ([], None) => Err(Refusal::Nothing(
            unusable.unwrap_or_else(|| nothing(survey)),
        )),
        (several, _) => Err(Refusal::Final(format!(
            "it can be read in {} ways; choose one with `convoy new`:{}",
            several.len(),
            readings::offers(survey, several)
        ))),
    }
}

fn not_as_chosen(all: &[Reading]) -> Refusal {
    let found = |one: &Reading| format!("{} ({})", one.train.layout.name(), one.train.evidence);
    Refusal::Final(format!(
        "no labels that the network takes were found as the flags say; found: {}",
        Vec::from_iter(all.iter().take(4).map(found)).join("; ")
    ))
}

/// Folders may be days or cameras, if most images have a label file that says something else.
fn check_label_files(
    survey: &Survey<'_>,
    folders: &Reading,
    all: &[Reading],
) -> Result<(), Refusal> {
    /// That are compared with their folder.
    const FILES_TRIED: usize = 16;
    let is_of_image = |file: &&PathBuf| {
        has_extension(file, &LABEL_FILES)
            && !survey
                .index()
                .matches(&file.with_extension("").to_string_lossy())
                .is_empty()
    };
    let labels = Vec::from_iter(survey.others.iter().filter(is_of_image));
    let names_its_folder = |file: &&PathBuf| {
        let text = sheet::text(&survey.root.join(file));
        text.is_ok_and(|text| folded(text.trim()) == folded(&file_name(parent(file))))
    };
    if 2 * labels.len() < folders.samples() || spread(&labels, FILES_TRIED).all(names_its_folder) {
        return Ok(());
    }
    let hint = match all.iter().any(|one| one.train.fit == Fit::LastResort) {
        true => "add --layout paired_files",
        false => "list them in a metadata.csv with the columns file_name and label",
    };
    Err(Refusal::Final(format!(
        "{} files such as {} are named after its images and may hold their labels; to use those, {hint}; to take the folders as classes ({}), add --layout class_folders",
        labels.len(),
        shown(labels[0]),
        listed(&Vec::from_iter(folders.train.classes.iter().cloned()))
    )))
}

/// Class folders count masks as images too.
fn labels_most(other: &Reading, folders: &Reading) -> bool {
    2 * other.samples() * (1 + usize::from(!other.train.masks.is_empty())) >= folders.samples()
}

/// Of a file that can't be read and probably has the labels.
fn vital_error(survey: &Survey<'_>, is_decided: bool, has_no_reading: bool) -> Option<ImagesError> {
    let is_meant =
        |file: &Path| has_no_reading || is_conventional(file) || layouts::yolo::is_config(file);
    let is_vital = |(file, _): &(PathBuf, ImagesError)| match &survey.named {
        Some(named) => named == file,
        None => !is_decided && !has_extension(file, &["txt"]) && is_meant(file),
    };
    let mut errors = survey.errors.take().into_iter();
    errors.find(is_vital).map(|(_, error)| error)
}

/// Keeps the masks that lie in class folders from being taken for images.
fn without_masks(mut reading: Reading, all: &[Reading]) -> Reading {
    let masks = all
        .iter()
        .map(|one| &one.train)
        .find(|part| !part.masks.is_empty() && part.layout == DataLayout::PairedFiles);
    let Some(masks) = masks.filter(|_| reading.train.layout == DataLayout::ClassFolders) else {
        return reading;
    };
    let folder = file_name(&masks.path).into_owned();
    let is_in_classes = masks.labels.as_ref() != Some(&masks.path)
        && masks.path.iter().count() > reading.train.path.iter().count() + 1;
    for part in [&mut reading.train]
        .into_iter()
        .chain(&mut reading.held_out)
    {
        part.keys.label_name.clone_from(&masks.keys.label_name);
        part.subset = part.subset.take().or(is_in_classes.then(|| folder.clone()));
    }
    reading
}

/// Of the table or annotation file that was most likely meant.
fn why_unusable(survey: &Survey<'_>, parts: &[Part]) -> Option<String> {
    let unusable = parts.iter().filter_map(|part| {
        let Fit::Unusable(reason) = &part.fit else {
            return None;
        };
        let is_named = survey.named.as_ref() == Some(&part.path);
        Some((is_named, is_conventional(&part.path), part.samples, reason))
    });
    unusable.max().map(|(.., reason)| reason.clone())
}

/// None if the user named a file or folder that is no part of the reading.
fn as_named(survey: &Survey<'_>, reading: Reading) -> Option<Reading> {
    let Some(named) = &survey.named else {
        return Some(reading);
    };
    let is_named = |part: &&Part| {
        part.path == *named || (part.images.is_none() && part.path.starts_with(named))
    };
    let own = Vec::from_iter(reading.parts().filter(is_named));
    let is_whole = own.len() > 1 || (is_named(&&reading.train) && !survey.choices.is_exact);
    let train = (*own.first()?).clone();
    Some(if is_whole {
        reading
    } else {
        Reading {
            train,
            held_out: Vec::new(),
        }
    })
}

fn is_chosen(survey: &Survey<'_>, reading: &Reading) -> bool {
    let (choices, source) = (survey.choices, reading.train.source());
    let plain = |path: &Path| files::archive::normalised(path);
    let is_source = |labels: &PathBuf| {
        let owns = [&source].into_iter().chain(&reading.train.labels);
        owns.flat_map(|own| [own.clone(), survey.root.join(own)])
            .any(|own| plain(&own) == plain(labels))
    };
    choices
        .layout
        .is_none_or(|layout| layout == reading.train.layout)
        && choices.labels.as_ref().is_none_or(is_source)
        && (choices.columns.is_empty()
            || matches!(
                reading.train.layout,
                DataLayout::Table | DataLayout::Parquet
            ))
}

/// `alternative` ends the sentence.
fn other_task(survey: &Survey<'_>, reading: &Reading, alternative: &str) -> Refusal {
    let Fit::OtherTask(labels) = reading.train.fit else {
        unreachable!("only such readings are of another task");
    };
    let misfit = match survey.task.is_classifier {
        true => "and the network learns one class for each image".to_owned(),
        false => {
            let fields = Vec::from_iter(survey.task.fields().map(|field| field.name.clone()));
            format!(
                "which don't give what the network takes ({})",
                listed(&fields)
            )
        }
    };
    let reason = format!(
        "it has {} ({}), {misfit}; `convoy new` takes a network for them as --network, or a built-in one with --task {}{alternative}",
        labels.describe(),
        reading.train.evidence,
        labels.task()
    );
    Refusal::OtherTask(reason, labels)
}

fn nothing(survey: &Survey<'_>) -> String {
    let Some(first) = survey.images.first() else {
        let plain = "there are no images in it (JPEG, PNG, WebP, BMP, TIFF or GIF)";
        return unsupported::describe(&survey.others).unwrap_or(plain.to_owned());
    };
    let cure = match layouts::takes_only_classes(survey.task) {
        true => {
            "put those of each class into a folder named after it, or write a metadata.csv with the columns file_name and label"
        }
        false => "docs/data.md shows the layouts that are read",
    };
    let may_be_labels = |file: &&PathBuf| {
        !is_for_people(file) && (has_extension(file, &LABEL_FILES) || file.extension().is_none())
    };
    let others = survey
        .others
        .iter()
        .filter(may_be_labels)
        .min_by_key(|file| !is_conventional(file));
    let others = others.map(|file| format!(", and {} has no known format", shown(file)));
    format!(
        "no labels were found for its {} images, such as {}{}; {cure}",
        survey.images.len(),
        shown(first),
        others.unwrap_or_default()
    )
}
