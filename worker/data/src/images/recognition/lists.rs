//! Files that list the images of a split and have no labels: `ImageSets/Main/train.txt`.

use std::path::Path;

use convoy_common::spec::{DataLayout, LabelsSpec};

use super::names::{Role, likeness, shown};
use super::part::{Fit, Part, spread};
use super::readings::{Reading, roles_beside};
use super::survey::{MAX_EXAMPLES, Survey};
use crate::images::folders::has_extension;
use crate::images::layouts::{is_mask, main_target, yolo};
use crate::images::lookup::{parent, stem};
use crate::images::sheet::{self, filled_lines, first_word};

/// Text files with the name of an image on each line, which are named as splits.
pub(super) fn in_text_files(survey: &Survey<'_>) -> Vec<Part> {
    let list = |path: &Path| {
        let role = Role::from_name(&stem(path))?;
        let text = sheet::text(&survey.root.join(path)).ok()?;
        let name = |(_, line): (u64, &'_ str)| match survey.index().matches(line).is_empty() {
            true => first_word(line).to_owned(),
            false => line.to_owned(),
        };
        let names = Vec::from_iter(filled_lines(&text).filter(|(_, line)| !line.starts_with('#')));
        let tried = Vec::from_iter(spread(&names, MAX_EXAMPLES).copied().map(name));
        let part = Part {
            role: Some(role),
            samples: names.len(),
            ..Part::new(DataLayout::Table, path, Fit::Guessed)
        };
        part.with_images(survey, &tried)
    };
    let documents = survey.documents(&["txt"]).into_iter();
    documents.filter_map(list).collect()
}

/// Divides the training images by lists, if these have splits that the folders lack.
pub(super) fn divided(survey: &Survey<'_>, reading: Reading, lists: &[Part]) -> Reading {
    let whole = &reading.train;
    if whole.subset.is_some() || yolo::is_config(&whole.path) {
        return reading;
    }
    let is_inside = |list: &&Part| {
        let mut files = list.examples.iter();
        files.len() > 0
            && files.all(|file| file.starts_with(whole.image_folder()))
            && list.path != whole.path
            && (whole.images.is_none() || has_extension(&list.path, &["txt"]))
    };
    let lists = lists.iter().filter(is_inside);
    let trains = lists
        .clone()
        .filter(|list| list.role.is_some_and(Role::is_training));
    let Some(train) = trains.max_by_key(|list| rank(survey, list)) else {
        return reading;
    };
    let lacks = |role: &&Role| reading.parts().all(|part| part.role != Some(**role));
    let of_role = |role: &Role| {
        let is_sibling =
            |list: &&Part| list.role == Some(*role) && likeness(&list.path, &train.path) == 0;
        lists
            .clone()
            .find(is_sibling)
            .map(|list| listed(whole, list))
    };
    let more = Vec::from_iter(roles_beside(train).iter().filter(lacks).filter_map(of_role));
    if more.is_empty() {
        return reading;
    }
    Reading {
        train: listed(whole, train),
        held_out: [more, reading.held_out.clone()].concat(),
    }
}

/// Pascal VOC has lists for each task, and for each class.
fn rank(survey: &Survey<'_>, list: &Part) -> impl Ord + use<> {
    let has_masks = main_target(survey.task).is_some_and(|main| is_mask(&main.kind));
    let (path, folder) = (
        list.path.to_string_lossy().to_lowercase(),
        parent(&list.path),
    );
    (
        survey.named.as_deref().map(parent) == Some(folder),
        path.contains("segmentation") == has_masks,
        folder.ends_with("Main"),
        list.role == Some(Role::Train),
        likeness(&list.path, folder),
    )
}

/// The images of `whole` that are on the list.
fn listed(whole: &Part, list: &Part) -> Part {
    let evidence = format!(
        "{}, and {} lists a split",
        whole.evidence,
        shown(&list.path)
    );
    let listed = Part {
        role: list.role,
        samples: list.samples,
        examples: list.examples.clone(),
        evidence,
        ..whole.clone()
    };
    // A file that names its images stays the path of the split.
    if whole.images.is_some() {
        let subset = Some(list.path.to_string_lossy().into_owned());
        return Part { subset, ..listed };
    }
    let keys = match has_extension(&list.path, &["txt"]) {
        true => whole.keys.clone(),
        false => LabelsSpec {
            image_name: whole.keys.image_name.clone(),
            label_name: whole.keys.label_name.clone(),
            ..list.keys.clone()
        },
    };
    Part {
        path: list.path.clone(),
        images: Some(whole.path.clone()),
        subset: list.subset.clone(),
        keys,
        ..listed
    }
}
