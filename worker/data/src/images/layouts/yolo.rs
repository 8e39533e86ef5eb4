//! The YOLO layout: one text file of boxes or polygons per image, and a YAML file that lists the
//! classes and splits.

pub(super) mod yaml;

use std::path::{Path, PathBuf};

use convoy_common::spec::{BoxFormat, DataLayout, LabelsSpec};

use super::SplitRequest;
use super::paired::ImageSet;
use crate::files::Files;
use crate::files::audit::LocalClasses;
use crate::images::class_list::{self, names_by_index};
use crate::images::error::{ImagesError, quote_truncated, unusable};
use crate::images::folders::{has_extension, images_within};
use crate::images::lookup::parent;
use crate::images::recognition::names::{SplitRole, quote_path};
use crate::images::recognition::{AnnotationContent, DatasetPart, Survey, sample_evenly};
use crate::images::samples::LabelInterner;
use crate::images::samples::annotation::{AnnotatedObject, Annotation};
use crate::images::samples::boxes::CoordinateUnit;
use crate::images::samples::cells::strip_zero_fraction;
use crate::images::samples::regions::Shape;
use crate::images::sheet::{self, non_empty_lines};

/// Coordinates are fractions of the image size. Rounding can put them slightly outside 0 to 1.
const COORDINATE_RANGE: std::ops::RangeInclusive<f64> = -0.1..=1.1;

/// Returns the kinds of annotation in `texts`, or `None` if they are not YOLO label files.
pub(crate) fn detect_content(texts: &[String]) -> Option<AnnotationContent> {
    let lines = texts.iter().flat_map(|text| non_empty_lines(text));
    let numbers = |(_, line): (u64, &str)| {
        let numbers = line.split_whitespace().skip(1);
        let are_numbers = numbers
            .clone()
            .all(|word| word.replace(',', ".").parse::<f64>().is_ok());
        if are_numbers { numbers.count() } else { 0 }
    };
    let counts = Vec::from_iter(lines.map(numbers));
    let objects = counts.iter().filter(|count| **count >= 4).count();
    (!texts.is_empty() && 2 * objects >= counts.len()).then_some(AnnotationContent {
        has_boxes: true,
        has_masks: counts.is_empty() || counts.iter().any(|count| *count >= 6),
        has_tags: false,
    })
}

pub(crate) fn empty() -> Annotation {
    Annotation::new(CoordinateUnit::Normalized, Vec::new())
}

pub(crate) fn parse(
    text: &str,
    labels_spec: &LabelsSpec,
    label_interner: &mut LabelInterner,
) -> Result<Annotation, String> {
    let mut parse_object = |line: &str| {
        let mut words = line.split_whitespace();
        let label = strip_zero_fraction(words.next()?);
        let coordinate = |word: &str| {
            word.replace(',', ".")
                .parse()
                .ok()
                .filter(|coordinate| COORDINATE_RANGE.contains(coordinate))
        };
        let count = if labels_spec.box_format.is_some() {
            4
        } else {
            usize::MAX
        };
        let coordinates: Vec<f64> = words.take(count).map(coordinate).collect::<Option<_>>()?;
        if let Ok(numbers) = coordinates[..].try_into() {
            return Some(AnnotatedObject::from_box(
                label_interner.add(label),
                BoxFormat::Cxcywh.edges(numbers),
            ));
        }
        let points = Vec::from_iter(coordinates.iter().map(|coordinate| *coordinate as f32));
        let polygon = Shape::flat_polygon(&points)
            .ok()
            .filter(|_| points.len() >= 6)?;
        Some(AnnotatedObject::from_shape(
            label_interner.add(label),
            polygon,
        ))
    };
    let hint = "YOLO's lines have a class, then x and y of the centre, width and height, or the points of a polygon, each from 0 to 1";
    let objects = non_empty_lines(text).map(|(number, line)| {
        parse_object(line)
            .ok_or_else(|| format!("line {number} is {}; {hint}", quote_truncated(line)))
    });
    Ok(Annotation::new(
        CoordinateUnit::Normalized,
        objects.collect::<Result<_, _>>()?,
    ))
}

/// Fails if the class list in `folder` or its parent numbers the classes differently from a list
/// seen earlier. `applied_names` are the names actually used for these labels.
pub(super) fn check_classes(
    files: &Files,
    folder: &Path,
    applied_names: &[String],
) -> Result<(), ImagesError> {
    let folders = folder.ancestors().take(2);
    let mut lists =
        folders.flat_map(|folder| ["classes.txt", "obj.names"].map(|name| folder.join(name)));
    let unaudited = files.unaudited();
    let read = |file: PathBuf| Some((class_list::read(&unaudited, &file).ok()?.names, file));
    let Some((names, file)) = lists.find_map(read) else {
        return Ok(());
    };
    let list = LocalClasses {
        file: file.clone(),
        is_applied: names == applied_names,
        names,
    };
    let Some(other) = files.audit.conflicting_classes(list) else {
        return Ok(());
    };
    let reason = format!(
        "it numbers the classes otherwise than {other:?}, so labels would be swapped; delete it if it is outdated. To match classes by name, give each split a folder with images, labels and classes.txt, and use neither data.labels.class_names nor a YAML file"
    );
    files.audit.reject_if_new_job(unusable(&file, reason))
}

pub(crate) fn is_config(path: &Path) -> bool {
    has_extension(path, &["yaml", "yml"])
}

/// A YAML file with classes and splits.
pub(crate) struct YoloConfig {
    path: PathBuf,
    keys: yaml::TopLevelKeys,
}

impl YoloConfig {
    pub(crate) fn read(files: &Files, path: &Path) -> Result<Self, ImagesError> {
        Self::read_up_to(files, path, None)
    }

    /// Like [`Self::read`], but ignores syntax errors after `last_key`.
    pub(crate) fn read_up_to(
        files: &Files,
        path: &Path,
        last_key: Option<&str>,
    ) -> Result<Self, ImagesError> {
        let keys = yaml::top_level_keys(&sheet::read_text(files, path)?, last_key);
        Ok(Self {
            path: path.to_path_buf(),
            keys: keys.map_err(|error| unusable(path, format!("it is no YAML: {error}")))?,
        })
    }

    fn values(&self, key: &str) -> impl Iterator<Item = &String> {
        let texts = self.keys.get(key).into_iter().flat_map(|(texts, _)| texts);
        texts.filter(|text| !["", "~", "null"].contains(&text.as_str()))
    }

    /// Reads `names`, which is either a list or a map from index to name.
    pub(crate) fn class_names(&self) -> Result<Vec<String>, ImagesError> {
        let Some((words, is_map)) = self.keys.get("names") else {
            return Ok(Vec::new());
        };
        if !is_map {
            return Ok(words.clone());
        }
        let pairs = words.as_chunks().0.iter().cloned();
        let normalise_index = |index: String| {
            index
                .parse()
                .map_or(index, |index: usize| index.to_string())
        };
        let names = names_by_index(
            pairs
                .map(|[index, name]| (normalise_index(index), name))
                .collect(),
        );
        names.map_err(|reason| unusable(&self.path, reason))
    }

    /// Resolves a path from the config. Such paths often come from another machine or have an extra
    /// `..`, so their suffixes are tried too.
    fn resolve(&self, files: &Files, raw_path: &str) -> Option<PathBuf> {
        let (folder, raw_path) = (
            parent(&self.path),
            PathBuf::from(raw_path.replace('\\', "/")),
        );
        let names = Vec::from_iter(raw_path.iter());
        let suffixes = (0..names.len()).map(|skipped| PathBuf::from_iter(&names[skipped..]));
        let suffixes = suffixes
            .take_while(|suffix| SplitRole::from_path(suffix) == SplitRole::from_path(&raw_path));
        let bases = self
            .values("path")
            .map(|base| folder.join(base))
            .chain([folder.to_path_buf()]);
        let bases = Vec::from_iter(bases);
        let paths =
            Vec::from_iter(suffixes.flat_map(|suffix| {
                Vec::from_iter(bases.iter().rev().map(|base| base.join(&suffix)))
            }));
        // Prefer paths inside the config's folder: others may point to a different dataset by
        // accident.
        let is_inside = |path: &&PathBuf| {
            path.strip_prefix(folder)
                .is_ok_and(|rest| rest.iter().all(|name| name != "..") && rest.is_relative())
        };
        let mut paths = paths.iter().filter(is_inside).chain(&paths);
        Some(
            paths
                .find(|path| files.exists(path))?
                .components()
                .collect(),
        )
    }
}

/// Collects the images from the folders and list files that the YAML file gives for the split.
pub(crate) fn image_sets(request: &SplitRequest<'_>) -> Result<Vec<ImageSet>, ImagesError> {
    let config = YoloConfig::read(request.files, request.path)?;
    let key = request.subset.unwrap_or(if request.key == "data.train" {
        "train"
    } else {
        "val"
    });
    let mut sets: Vec<ImageSet> = Vec::new();
    for raw_path in config.values(key) {
        let reason = || {
            format!(
                "{key} is {}, and there is no such folder or list beside it; correct it",
                quote_truncated(raw_path)
            )
        };
        let path = &config
            .resolve(request.files, raw_path)
            .ok_or_else(|| unusable(request.path, reason()))?;
        let (folder, files) = match request.files.is_dir(path) {
            true => (path.as_path(), images_within(request.files, path)?),
            false => (
                parent(request.path),
                SplitRequest { path, ..*request }.listed_images(parent(request.path))?,
            ),
        };
        for file in files.iter().map(|file| folder.join(file)) {
            let (images, name) = (
                parent(&file),
                PathBuf::from(file.file_name().unwrap_or_default()),
            );
            match sets.last_mut().filter(|set| set.images == images) {
                Some(set) => set.files.push(name),
                None => sets.push(ImageSet {
                    images: images.to_path_buf(),
                    files: vec![name],
                    labels: Some(labels_folder(request.files, images)),
                }),
            }
        }
    }
    Ok(sets)
}

/// Follows Ultralytics: replaces the last `images` in the path with `labels`, and falls back to the
/// image folder.
fn labels_folder(files: &Files, images: &Path) -> PathBuf {
    let images_root = images
        .ancestors()
        .find(|ancestor| ancestor.ends_with("images"));
    let images_root = images_root.map(|top| {
        (
            top.with_file_name("labels"),
            images.strip_prefix(top).unwrap_or(images),
        )
    });
    let mirrored = images_root.filter(|(labels, _)| files.is_dir(labels));
    mirrored.map_or_else(
        || images.to_path_buf(),
        |(labels, relative)| labels.join(relative),
    )
}

/// If a YAML file defines splits, they replace the YOLO parts that were inferred from folders.
pub(crate) fn apply_configs(survey: &Survey<'_>, mut parts: Vec<DatasetPart>) -> Vec<DatasetPart> {
    let yolo_parts = parts.iter().filter(|part| part.layout == DataLayout::Yolo);
    let Some(template) = yolo_parts.min_by_key(|part| part.fit.clone()).cloned() else {
        return parts;
    };
    let is_selected = |path: &&Path| survey.named_path.as_ref().is_none_or(|named| named == path);
    let configs = survey
        .documents(&["yaml", "yml"])
        .into_iter()
        .filter(is_selected);
    let configured = Vec::from_iter(configs.flat_map(|path| config_parts(survey, path, &template)));
    if configured
        .iter()
        .any(|part| part.role == Some(SplitRole::Train))
    {
        parts.retain(|part| part.layout != DataLayout::Yolo);
        parts.extend(configured);
    }
    parts
}

fn config_parts(survey: &Survey<'_>, path: &Path, template: &DatasetPart) -> Vec<DatasetPart> {
    let file = survey.root.join(path);
    let Some(config) = survey.ok_or_record(path, YoloConfig::read(survey.files, &file)) else {
        return Vec::new();
    };
    let spec = convoy_common::spec::ImagesSpec::new(file.clone(), None);
    let part = |key: &String| {
        let role = SplitRole::from_name(key).filter(|_| key.len() <= "validation".len())?;
        let duplicates_train = !role.is_training() && config.values(key).eq(config.values("train"));
        let request = SplitRequest {
            files: survey.files,
            key: "data.train",
            path: &file,
            images: None,
            labels: None,
            subset: Some(key),
            spec: &spec,
            task: survey.task,
            is_url: false,
        };
        // Exported datasets often name a test split that does not exist.
        let sets = if role == SplitRole::Test {
            image_sets(&request).ok()
        } else {
            survey.ok_or_record(path, image_sets(&request))
        }?;
        let has_labels = |set: &ImageSet| {
            survey.has_other_files_in(set.labels.as_deref().unwrap_or(&set.images))
        };
        let files = sets.iter().flat_map(|set| {
            set.files
                .iter()
                .map(|file| survey.relative(&set.images.join(file)))
        });
        let files = Vec::from_iter(files);
        (!duplicates_train && sets.iter().any(has_labels)).then(|| DatasetPart {
            subset: Some(key.clone()),
            role: Some(role),
            samples: files.len(),
            examples: sample_evenly(&files, 2_000).cloned().collect(),
            labels_spec: LabelsSpec {
                box_format: config
                    .keys
                    .contains_key("kpt_shape")
                    .then_some(BoxFormat::Cxcywh),
                ..LabelsSpec::default()
            },
            evidence: format!("{} lists the splits", quote_path(path)),
            ..DatasetPart::new(DataLayout::Yolo, path, template.fit.clone())
        })
    };
    match config.keys.contains_key("names") || config.keys.contains_key("nc") {
        true => config.keys.keys().filter_map(part).collect(),
        false => Vec::new(),
    }
}
