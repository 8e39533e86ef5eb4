//! Recognises *paired* layouts, in which each image has a label file or mask that is named after
//! it. Turns matched folders of images and label files into *parts* (candidates for a split of the
//! dataset), and detects their label format.

mod groups;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, LabelsSpec};
use convoy_common::task::FieldKind;
use convoy_data::images::decode;
use convoy_data::images::layouts::paired::{is_image_folder, label_stem};
use convoy_data::images::layouts::{
    field_aliases, is_mask, labelme, main_target, takes_only_classes,
};
use convoy_data::images::lookup::{file_name, parent};
use convoy_data::images::names::{SplitRole, common_folder, has_label_word, split_words};
use convoy_data::images::sheet::{self, column_name};

use self::groups::{FileType, Pair, pairs};
use super::yolo;
use crate::names::{infer_pattern, quote_path, unique_components};
use crate::part::{AnnotationContent, DatasetPart, TaskFit};
use crate::sampling::sample_evenly;
use crate::stray_masks;
use crate::survey::Survey;

/// Label files read per part to detect their format.
const MAX_SAMPLED_TEXTS: usize = 64;
/// The size limit of a label file. It is large because LabelMe may embed the image. An even larger
/// file is assumed to describe a whole dataset.
const MAX_LABEL_FILE_BYTES: u64 = 16 << 20;

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<DatasetPart> {
    // Folders below a split mirror each other: `images/train/aachen` and `masks/train/aachen`.
    let mut mirrored: BTreeMap<_, Vec<Pair<'_>>> = BTreeMap::new();
    for pair in pairs(survey) {
        let key = (
            pair.file_type,
            pair.patterns.clone(),
            strip_common_suffix(pair.images, pair.labels),
        );
        mirrored.entry(key).or_default().push(pair);
    }
    // Parts with the same layout, split and name patterns may merge into one wildcard path.
    let mut similar: BTreeMap<_, Vec<DatasetPart>> = BTreeMap::new();
    for part in mirrored
        .values()
        .filter_map(|pairs| build_part(survey, pairs))
    {
        let names = (
            part.labels_spec.image_name.clone(),
            part.labels_spec.label_name.clone(),
        );
        similar
            .entry((part.layout.name(), part.role, names))
            .or_default()
            .push(part);
    }
    // If some parts are named like splits, the others are unrelated and stay separate.
    let has_roles = similar.keys().any(|(_, role, _)| role.is_some());
    let merge = |parts: Vec<DatasetPart>| match parts[0].role.is_none() && has_roles {
        true => parts,
        false => merge_parts(&parts).map_or(parts, |part| vec![part]),
    };
    let parts = similar
        .into_values()
        .flat_map(merge)
        .map(with_evidence)
        .collect();
    yolo::apply_configs(survey, parts)
}

/// Removes the trailing components that both paths share, stopping at the name of a split.
fn strip_common_suffix<'p>(mut images: &'p Path, mut labels: &'p Path) -> [&'p Path; 2] {
    while images
        .file_name()
        .is_some_and(|name| Some(name) == labels.file_name())
        && SplitRole::from_name(&file_name(images)).is_none()
    {
        (images, labels) = (parent(images), parent(labels));
    }
    [images, labels]
}

/// Combines mirrored pairs into one part. Returns `None` if their label files have no known format.
fn build_part(survey: &Survey<'_>, pairs: &[Pair<'_>]) -> Option<DatasetPart> {
    let images = common_folder(pairs.iter().map(|pair| pair.images));
    let labels = common_folder(pairs.iter().map(|pair| pair.labels));
    let files = Vec::from_iter(
        pairs
            .iter()
            .flat_map(|pair| &pair.examples)
            .map(|file| file.to_path_buf()),
    );
    // The pattern `*` is the default, so it is left out of the spec.
    let [image_name, label_name] = pairs[0]
        .patterns
        .clone()
        .map(|name| Some(name).filter(|name| name != "*"));
    let mut part = DatasetPart {
        role: SplitRole::from_path(&images).or(SplitRole::from_path(&labels)),
        labels: Some(labels),
        samples: pairs.iter().map(|pair| pair.count).sum(),
        labels_spec: LabelsSpec {
            image_name,
            label_name,
            ..LabelsSpec::default()
        },
        ..survey.folder_part(DataLayout::PairedFiles, &images, TaskFit::Guessed)
    };
    let texts = || sample_texts(survey, &files);
    let (layout, content) = match pairs[0].file_type {
        FileType::Image => {
            part.masks = files;
            return with_masks(survey, part);
        }
        FileType::Text if survey.task.is_classifier && are_class_names(&texts()) => {
            part.fit = TaskFit::LastResort;
            return Some(part);
        }
        FileType::Text => {
            let texts = texts();
            part.labels_spec.numeric_labels = yolo::has_float_classes(&texts);
            (DataLayout::Yolo, yolo::detect_content(&texts)?)
        }
        FileType::Xml => (DataLayout::Voc, voc_content(&texts())?),
        FileType::Json => (DataLayout::Labelme, labelme_content(&texts())?),
    };
    // `false` is `is_only_source`: the label files need only provide the main target.
    let fit = content.fit(survey.task, false);
    Some(DatasetPart {
        layout,
        fit,
        ..part
    })
}

/// The content of some of the label files.
fn sample_texts(survey: &Survey<'_>, files: &[PathBuf]) -> Vec<String> {
    let is_small = |file: &PathBuf| {
        let stream = survey.files.stream(file);
        stream.is_ok_and(|(_, bytes)| bytes <= MAX_LABEL_FILE_BYTES)
    };
    sample_evenly(files, MAX_SAMPLED_TEXTS)
        .map(|file| survey.root.join(file))
        .filter(is_small)
        .filter_map(|file| sheet::read_text(survey.files, &file).ok())
        .collect()
}

/// Whether the texts look like class names: all are single lines, and some repeat, which captions
/// would not.
fn are_class_names(texts: &[String]) -> bool {
    let distinct = BTreeSet::from_iter(texts.iter().map(|text| text.trim()));
    distinct.len() < texts.len()
        && distinct.iter().all(|text| !text.contains('\n'))
        && yolo::detect_content(texts).is_none()
}

/// Rates paired images as masks, or returns `None` if they are not. Equal file names are not
/// enough: class folders may have them too, and a class may be called "mask". The evidence is:
/// - Names: the label folder is named after the target, or its path has more label words than that
///   of the images, as in `masks` beside `images`.
/// - Content: the files have few colours. Unless the names agree, the images must have many colours
///   and no label word in their path.
///
/// A task with masks accepts either. Any other task needs the content.
fn with_masks(survey: &Survey<'_>, mut part: DatasetPart) -> Option<DatasetPart> {
    let labels = part.labels.as_deref()?;
    // The folder names that set the two paths apart, such as `masks` and `images`.
    let (label_folders, image_folders) = (
        unique_components(labels, &part.path),
        unique_components(&part.path, labels),
    );
    let pattern = part.labels_spec.label_name.clone().unwrap_or_default();
    let count_label_words =
        |names: &[String]| names.iter().filter(|name| has_label_word(name)).count();
    let image_words = count_label_words(&image_folders)
        + count_label_words(&[part.labels_spec.image_name.clone().unwrap_or_default()]);
    let target = main_target(survey.task).filter(|target| is_mask(&target.kind));
    let aliases = target.map_or(Vec::new(), |target| field_aliases(target, survey.task));
    let matches_alias = label_folders
        .iter()
        .any(|name| aliases.contains(&column_name(name)));
    let is_instance_mask = label_folders
        .iter()
        .chain([&pattern])
        .flat_map(|name| split_words(name))
        .any(|word| ["object", "instance", "instances"].contains(&&*word));
    // Pascal VOC has both `SegmentationClass` and `SegmentationObject`; prefer the task's kind.
    let is_other_kind = target
        .is_some_and(|main| matches!(main.kind, FieldKind::Instances { .. }) != is_instance_mask);
    let is_named_as_mask = matches_alias
        || count_label_words(&label_folders) + count_label_words(std::slice::from_ref(&pattern))
            > image_words;
    // Remove the masks from the example images. They are the files in the label folder or, if that
    // folder also holds the images, those that match the label pattern.
    part.examples.retain(|file| {
        !file.starts_with(labels)
            || (part.path.starts_with(labels) && label_stem(&pattern, file).is_none())
    });
    let are_masks = |files: &[PathBuf]| {
        stray_masks::are_masks(files, |file| {
            decode::read(survey.files, &survey.root.join(file))
        })
    };
    let is_mask_by_content = || {
        are_masks(&part.masks)
            && (is_named_as_mask || (image_words == 0 && !are_masks(&part.examples)))
    };
    // `target` is `Some` if the task's main target is a mask. Each `?` rejects the part.
    part.fit = match target {
        Some(_) if matches_alias || (is_named_as_mask && !is_other_kind) => TaskFit::Named,
        Some(_) => (is_named_as_mask || is_mask_by_content()).then_some(TaskFit::Guessed)?,
        None => is_mask_by_content().then_some(AnnotationContent::MASKS.fit(survey.task, false))?,
    };
    Some(part)
}

/// Merges parts whose paths differ in one component into a wildcard: `case-*/images` and
/// `case-*/masks`.
fn merge_parts(parts: &[DatasetPart]) -> Option<DatasetPart> {
    let first = parts.first().filter(|_| parts.len() > 1)?;
    let images = Vec::from_iter(parts.iter().map(|part| part.path.as_path()));
    let labels = Vec::from_iter(parts.iter().filter_map(|part| part.labels.as_deref()));
    // The labels must be in one folder, or vary in the same way as the images.
    let (path, wildcards) = infer_pattern(&images)?;
    let labels = match labels.iter().all(|folder| *folder == labels[0]) {
        true => labels[0].to_path_buf(),
        false => {
            infer_pattern(&labels)
                .filter(|(_, label_wildcards)| *label_wildcards == wildcards)?
                .0
        }
    };
    Some(DatasetPart {
        path,
        labels: Some(labels),
        samples: parts.iter().map(|part| part.samples).sum(),
        examples: parts
            .iter()
            .flat_map(|part| part.examples.clone())
            .collect(),
        masks: parts.iter().flat_map(|part| part.masks.clone()).collect(),
        ..first.clone()
    })
}

fn with_evidence(part: DatasetPart) -> DatasetPart {
    let files = if part.masks.is_empty() {
        "label files"
    } else {
        "masks"
    };
    let (source, images) = (quote_path(&part.label_source()), quote_path(&part.path));
    let evidence = match source == images {
        true => format!("{images} has {files} beside its images"),
        false => format!("{source} has {files} for the images in {images}"),
    };
    DatasetPart { evidence, ..part }
}

/// Fallback parts for a network that takes only images, or that reads texts, numbers or second
/// images from folders named after its fields.
pub(crate) fn unlabelled(survey: &Survey<'_>) -> Vec<DatasetPart> {
    let task = survey.task;
    let has_objects = main_target(task)
        .is_some_and(|main| is_mask(&main.kind) || matches!(main.kind, FieldKind::Boxes { .. }));
    let has_class =
        takes_only_classes(task) && task.fields().any(|field| field.kind == FieldKind::Class);
    let has_texts = survey
        .other_files
        .iter()
        .any(|file| file.extension().is_some_and(|extension| extension == "txt"));
    // These tasks need labels that one of the other layouts must find.
    if has_objects
        || task.without_image
        || task.is_classifier
        || (has_class && !has_texts)
        || survey.images.is_empty()
    {
        return Vec::new();
    }
    let part = |folder: &Path| DatasetPart {
        evidence: format!("{} has images", quote_path(folder)),
        ..survey.folder_part(DataLayout::PairedFiles, folder, TaskFit::LastResort)
    };
    let top = survey
        .children(Path::new(""))
        .iter()
        .find(|child| is_image_folder(child));
    match survey.split_folders(top.map_or(Path::new(""), PathBuf::as_path)) {
        Some(splits) => splits.into_iter().map(part).collect(),
        None => vec![part(Path::new(""))],
    }
}

/// Returns the kinds of annotation in `texts`, or `None` if they are not VOC files.
fn voc_content(texts: &[String]) -> Option<AnnotationContent> {
    let is_voc = texts.iter().any(|text| text.contains("<annotation"));
    is_voc.then_some(AnnotationContent::BOXES)
}

/// Detects which kinds of labels the files contain. `None` if they are not LabelMe files.
fn labelme_content(texts: &[String]) -> Option<AnnotationContent> {
    let files = texts
        .iter()
        .filter_map(|text| serde_json::from_str(text).ok());
    let files: Vec<labelme::File> = files.collect();
    let has_shapes = files.iter().any(|file| !file.shapes.is_empty());
    let mut flags = files.iter().flat_map(|file| file.flags.iter().flatten());
    texts
        .iter()
        .any(|text| text.contains("\"shapes\""))
        .then(|| AnnotationContent {
            // If no file could be parsed, assume shapes, so that the reader reports the error.
            has_boxes: has_shapes || files.is_empty(),
            has_masks: has_shapes || files.is_empty(),
            has_tags: flags.any(|(_, is_set)| *is_set),
        })
}
