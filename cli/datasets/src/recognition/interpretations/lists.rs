//! Recognises split lists: files such as `ImageSets/Main/train.txt` that name the images of a split
//! but hold no labels.

use std::path::Path;

use convoy_common::spec::{DataLayout, LabelsSpec};
use convoy_data::images::folders::has_extension;
use convoy_data::images::layouts::{is_mask, main_target, yolo};
use convoy_data::images::lookup::{parent, stem};
use convoy_data::images::names::SplitRole;
use convoy_data::images::sheet::{self, first_word, non_empty_lines};

use super::{Interpretation, held_out_roles};
use crate::names::{path_similarity, quote_path};
use crate::part::{DatasetPart, TaskFit};
use crate::sampling::{MAX_EXAMPLES, sample_evenly};
use crate::survey::Survey;

/// Finds text files that are named after a split and list one image per line.
pub(super) fn find_text_lists(survey: &Survey<'_>) -> Vec<DatasetPart> {
    let list = |path: &Path| {
        let role = SplitRole::from_name(&stem(path))?;
        let text = sheet::read_text(survey.files, &survey.root.join(path)).ok()?;
        // A line is a whole file name, which may have spaces, or a name followed by other fields.
        let name = |(_, line): (u64, &'_ str)| match survey.index().matches(line).is_empty() {
            true => first_word(line).to_owned(),
            false => line.to_owned(),
        };
        let names =
            Vec::from_iter(non_empty_lines(&text).filter(|(_, line)| !line.starts_with('#')));
        let sampled_names = Vec::from_iter(sample_evenly(&names, MAX_EXAMPLES).copied().map(name));
        let part = DatasetPart {
            role: Some(role),
            samples: names.len(),
            ..DatasetPart::new(DataLayout::Table, path, TaskFit::Guessed)
        };
        survey.locate_images(part, &sampled_names)
    };
    let documents = survey.documents(&["txt"]).into_iter();
    documents.filter_map(list).collect()
}

/// Splits the training images by `lists`, if those define splits that the interpretation lacks.
pub(super) fn split_by_lists(
    survey: &Survey<'_>,
    interpretation: Interpretation,
    lists: &[DatasetPart],
) -> Interpretation {
    let full_part = &interpretation.train;
    if full_part.subset.is_some() || yolo::is_config(&full_part.path) {
        return interpretation;
    }
    // A list applies if all its images are in the part's folder. A part with an annotation file
    // (`images` is set) can be narrowed only by a text list.
    let is_inside = |list: &&DatasetPart| {
        let mut files = list.examples.iter();
        files.len() > 0
            && files.all(|file| file.starts_with(full_part.image_folder()))
            && list.path != full_part.path
            && (full_part.images.is_none() || has_extension(&list.path, &["txt"]))
    };
    let lists = lists.iter().filter(is_inside);
    let training_lists = lists
        .clone()
        .filter(|list| list.role.is_some_and(SplitRole::is_training));
    let Some(train) = training_lists.max_by_key(|list| rank(survey, list)) else {
        return interpretation;
    };
    let lacks = |role: &&SplitRole| interpretation.parts().all(|part| part.role != Some(**role));
    let find_for_role = |role: &SplitRole| {
        let is_sibling = |list: &&DatasetPart| {
            list.role == Some(*role) && path_similarity(&list.path, &train.path) == 0
        };
        lists
            .clone()
            .find(is_sibling)
            .map(|list| restrict_to_list(full_part, list))
    };
    let new_splits = Vec::from_iter(
        held_out_roles(train)
            .iter()
            .filter(lacks)
            .filter_map(find_for_role),
    );
    if new_splits.is_empty() {
        return interpretation;
    }
    Interpretation {
        train: restrict_to_list(full_part, train),
        held_out: [new_splits, interpretation.held_out.clone()].concat(),
    }
}

/// Ranks a training list; higher is better. Pascal VOC has separate lists per task and per class.
/// In order of importance, a list should:
/// 1. be in the same folder as the file that the user named,
/// 2. be under `Segmentation` exactly if the task has masks,
/// 3. be in `Main`,
/// 4. be `train` rather than `trainval`,
/// 5. have no extra words in its name, unlike `cat_train.txt`.
fn rank(survey: &Survey<'_>, list: &DatasetPart) -> impl Ord + use<> {
    let has_masks = main_target(survey.task).is_some_and(|main| is_mask(&main.kind));
    let (path, folder) = (
        list.path.to_string_lossy().to_lowercase(),
        parent(&list.path),
    );
    (
        survey.named_path.as_deref().map(parent) == Some(folder),
        path.contains("segmentation") == has_masks,
        folder.ends_with("Main"),
        list.role == Some(SplitRole::Train),
        path_similarity(&list.path, folder),
    )
}

/// The part with only those images of `full_part` that are in `list`.
fn restrict_to_list(full_part: &DatasetPart, list: &DatasetPart) -> DatasetPart {
    let evidence = format!(
        "{}, and {} lists the images of the split",
        full_part.evidence,
        quote_path(&list.path)
    );
    let restricted = DatasetPart {
        role: list.role,
        samples: list.samples,
        examples: list.examples.clone(),
        evidence,
        ..full_part.clone()
    };
    // An annotation file remains the split's path, and the list becomes its subset.
    if full_part.images.is_some() {
        let subset = Some(list.path.to_string_lossy().into_owned());
        return DatasetPart {
            subset,
            ..restricted
        };
    }
    // Otherwise the list becomes the split's path. A list that is a table brings its own column
    // settings, and the settings for finding label files are kept.
    let labels_spec = match has_extension(&list.path, &["txt"]) {
        true => full_part.labels_spec.clone(),
        false => LabelsSpec {
            image_name: full_part.labels_spec.image_name.clone(),
            label_name: full_part.labels_spec.label_name.clone(),
            numeric_labels: full_part.labels_spec.numeric_labels,
            ..list.labels_spec.clone()
        },
    };
    DatasetPart {
        path: list.path.clone(),
        images: Some(full_part.path.clone()),
        subset: list.subset.clone(),
        labels_spec,
        ..restricted
    }
}
