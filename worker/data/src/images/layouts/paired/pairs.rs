//! From folders of label files to the parts of a dataset.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, LabelsSpec};
use convoy_common::task::FieldKind;

use super::groups::{FileType, Pair, pairs};
use crate::files;
use crate::images::decode;
use crate::images::layouts::{
    is_mask, labelme, main_target, names_of, takes_only_classes, voc, yolo,
};
use crate::images::lookup::{file_name, parent};
use crate::images::recognition::names::{
    Role, common_folder, generalised, has_label_word, own_names, shown, words,
};
use crate::images::recognition::{Content, Fit, Part, Survey, spread};
use crate::images::sheet::{self, column_name};
use crate::images::stray_masks;

/// Of a part, by which its format is told.
const TEXTS_TRIED: usize = 64;
/// LabelMe may put the image into its file. A longer one describes a whole dataset.
const MAX_TRIED_BYTES: u64 = 16 << 20;

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    // Folders below a split mirror each other: `images/train/aachen` and `masks/train/aachen`.
    let mut mirrored: BTreeMap<_, Vec<Pair<'_>>> = BTreeMap::new();
    for pair in pairs(survey) {
        let key = (
            pair.file_type,
            pair.names.clone(),
            tops(pair.images, pair.labels),
        );
        mirrored.entry(key).or_default().push(pair);
    }
    let mut alike: BTreeMap<_, Vec<Part>> = BTreeMap::new();
    for part in mirrored.values().filter_map(|pairs| part(survey, pairs)) {
        let names = (part.keys.image_name.clone(), part.keys.label_name.clone());
        alike
            .entry((part.layout.name(), part.role, names))
            .or_default()
            .push(part);
    }
    let has_roles = alike.keys().any(|(_, role, _)| role.is_some());
    let merge = |parts: Vec<Part>| match parts[0].role.is_none() && has_roles {
        true => parts,
        false => merged(&parts).map_or(parts, |part| vec![part]),
    };
    let parts = alike
        .into_values()
        .flat_map(merge)
        .map(with_evidence)
        .collect();
    yolo::with_configs(survey, parts)
}

/// Both folders without the names that they end with alike, up to that of a split.
fn tops<'p>(mut images: &'p Path, mut labels: &'p Path) -> [&'p Path; 2] {
    while images
        .file_name()
        .is_some_and(|name| Some(name) == labels.file_name())
        && Role::from_name(&file_name(images)).is_none()
    {
        (images, labels) = (parent(images), parent(labels));
    }
    [images, labels]
}

fn part(survey: &Survey<'_>, pairs: &[Pair<'_>]) -> Option<Part> {
    let images = common_folder(pairs.iter().map(|pair| pair.images));
    let labels = common_folder(pairs.iter().map(|pair| pair.labels));
    let files = Vec::from_iter(
        pairs
            .iter()
            .flat_map(|pair| &pair.examples)
            .map(|file| file.to_path_buf()),
    );
    let [image_name, label_name] = pairs[0]
        .names
        .clone()
        .map(|name| Some(name).filter(|name| name != "*"));
    let mut part = Part {
        role: Role::from_path(&images).or(Role::from_path(&labels)),
        labels: Some(labels),
        samples: pairs.iter().map(|pair| pair.count).sum(),
        keys: LabelsSpec {
            image_name,
            label_name,
            ..LabelsSpec::default()
        },
        ..survey.part_of_folder(DataLayout::PairedFiles, &images, Fit::Guessed)
    };
    let texts = || {
        let tried = spread(&files, TEXTS_TRIED);
        let tried = tried.map(|file| survey.root.join(file));
        let is_small =
            |file: &PathBuf| files::stream(file).is_ok_and(|(_, bytes)| bytes <= MAX_TRIED_BYTES);
        Vec::from_iter(
            tried
                .filter(is_small)
                .filter_map(|file| sheet::text(&file).ok()),
        )
    };
    let (layout, content) = match pairs[0].file_type {
        FileType::Image => {
            part.masks = files;
            return with_masks(survey, part);
        }
        FileType::Text if survey.task.is_classifier && are_class_names(&texts()) => {
            part.fit = Fit::LastResort;
            return Some(part);
        }
        FileType::Text => (DataLayout::Yolo, yolo::content(&texts())?),
        FileType::Xml => (DataLayout::Voc, voc::content(&texts())?),
        FileType::Json => (DataLayout::Labelme, labelme::content(&texts())?),
    };
    let fit = content.fit(survey.task, false);
    Some(Part {
        layout,
        fit,
        ..part
    })
}

/// Whether each text is one line, and they repeat as captions don't.
fn are_class_names(texts: &[String]) -> bool {
    let different = BTreeSet::from_iter(texts.iter().map(|text| text.trim()));
    different.len() < texts.len()
        && different.iter().all(|text| !text.contains('\n'))
        && yolo::content(texts).is_none()
}

/// Names alone don't make masks: class folders may have files of the same names, and a class may
/// be called "mask".
fn with_masks(survey: &Survey<'_>, mut part: Part) -> Option<Part> {
    let labels = part.labels.as_deref()?;
    let (own, of_images) = (own_names(labels, &part.path), own_names(&part.path, labels));
    let pattern = part.keys.label_name.clone().unwrap_or_default();
    let marks = |names: &[String]| names.iter().filter(|name| has_label_word(name)).count();
    let of_images = marks(&of_images) + marks(&[part.keys.image_name.clone().unwrap_or_default()]);
    let target = main_target(survey.task).filter(|target| is_mask(&target.kind));
    let usual = target.map_or(Vec::new(), |target| names_of(target, survey.task));
    let is_usual = own.iter().any(|name| usual.contains(&column_name(name)));
    let is_of_instances = own
        .iter()
        .chain([&pattern])
        .flat_map(|name| words(name))
        .any(|word| ["object", "instance", "instances"].contains(&&*word));
    let is_of_other_kind = target
        .is_some_and(|main| matches!(main.kind, FieldKind::Instances { .. }) != is_of_instances);
    let is_named = is_usual || marks(&own) + marks(std::slice::from_ref(&pattern)) > of_images;
    part.examples.retain(|file| {
        !file.starts_with(labels)
            || (part.path.starts_with(labels) && super::label_stem(&pattern, file).is_none())
    });
    let are_masks = |files: &[PathBuf]| {
        stray_masks::are_masks(files, |file| decode::read(&survey.root.join(file)))
    };
    let is_mask_by_content =
        || are_masks(&part.masks) && (is_named || (of_images == 0 && !are_masks(&part.examples)));
    part.fit = match target {
        Some(_) if is_usual || (is_named && !is_of_other_kind) => Fit::Named,
        Some(_) => (is_named || is_mask_by_content()).then_some(Fit::Guessed)?,
        None => is_mask_by_content().then_some(Content::MASKS.fit(survey.task, false))?,
    };
    Some(part)
}

/// One part for several whose folders differ in one name: `case-*/images` and `case-*/masks`.
fn merged(parts: &[Part]) -> Option<Part> {
    let first = parts.first().filter(|_| parts.len() > 1)?;
    let images = Vec::from_iter(parts.iter().map(|part| part.path.as_path()));
    let labels = Vec::from_iter(parts.iter().filter_map(|part| part.labels.as_deref()));
    let (path, stars) = generalised(&images)?;
    let labels = match labels.iter().all(|folder| *folder == labels[0]) {
        true => labels[0].to_path_buf(),
        false => generalised(&labels).filter(|(_, own)| *own == stars)?.0,
    };
    Some(Part {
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

fn with_evidence(part: Part) -> Part {
    let files = if part.masks.is_empty() {
        "label files"
    } else {
        "masks"
    };
    let (source, images) = (shown(&part.source()), shown(&part.path));
    let evidence = match source == images {
        true => format!("{images} has {files} beside its images"),
        false => format!("{source} has {files} for the images of {images}"),
    };
    Part { evidence, ..part }
}

/// For a network that takes texts, numbers or second images from folders of their names, or
/// nothing but images.
pub(crate) fn unlabelled(survey: &Survey<'_>) -> Vec<Part> {
    let task = survey.task;
    let has_objects = main_target(task)
        .is_some_and(|main| is_mask(&main.kind) || matches!(main.kind, FieldKind::Boxes { .. }));
    let has_class =
        takes_only_classes(task) && task.fields().any(|field| field.kind == FieldKind::Class);
    let has_texts = survey
        .others
        .iter()
        .any(|file| file.extension().is_some_and(|own| own == "txt"));
    if has_objects
        || task.without_image
        || task.is_classifier
        || (has_class && !has_texts)
        || survey.images.is_empty()
    {
        return Vec::new();
    }
    let part = |folder: &Path| Part {
        evidence: format!("{} has images", shown(folder)),
        ..survey.part_of_folder(DataLayout::PairedFiles, folder, Fit::LastResort)
    };
    let top = survey
        .children(Path::new(""))
        .iter()
        .find(|child| super::is_of_images(child));
    match survey.split_folders(top.map_or(Path::new(""), PathBuf::as_path)) {
        Some(splits) => splits.into_iter().map(part).collect(),
        None => vec![part(Path::new(""))],
    }
}
