//! Recognises YOLO's label files, and the splits in its YAML file. Each split becomes a *part*: a
//! set of labelled images that is a candidate for one split of the job spec.

use std::path::Path;

use convoy_common::spec::{BoxFormat, DataLayout, LabelsSpec};
use convoy_data::images::layouts::SplitRequest;
use convoy_data::images::layouts::paired::ImageSet;
use convoy_data::images::layouts::yolo::{YoloConfig, image_sets};
use convoy_data::images::names::SplitRole;
use convoy_data::images::samples::cells::strip_zero_fraction;
use convoy_data::images::samples::numeric::find_float;
use convoy_data::images::sheet::non_empty_lines;

use crate::names::quote_path;
use crate::part::{AnnotationContent, DatasetPart};
use crate::sampling::{MAX_EXAMPLES, sample_evenly};
use crate::survey::Survey;

/// Returns the kinds of annotation in `texts`, or `None` if they are not YOLO label files.
pub(crate) fn detect_content(texts: &[String]) -> Option<AnnotationContent> {
    let lines = texts.iter().flat_map(|text| non_empty_lines(text));
    // A line is a class, followed by 4 numbers for a box or at least 6 for a polygon. At least half
    // of the lines must look like that. Files that are all empty fit both boxes and masks.
    let count_numbers = |(_, line): (u64, &str)| {
        let numbers = line.split_whitespace().skip(1);
        let are_numbers = numbers
            .clone()
            .all(|word| word.replace(',', ".").parse::<f64>().is_ok());
        if are_numbers { numbers.count() } else { 0 }
    };
    let counts = Vec::from_iter(lines.map(count_numbers));
    let objects = counts.iter().filter(|count| **count >= 4).count();
    (!texts.is_empty() && 2 * objects >= counts.len()).then_some(AnnotationContent {
        has_boxes: true,
        has_masks: counts.is_empty() || counts.iter().any(|count| *count >= 6),
        has_tags: false,
    })
}

/// Whether the classes in `texts` are written as floats, as by `numpy.savetxt`.
pub(crate) fn has_float_classes(texts: &[String]) -> bool {
    let lines = texts.iter().flat_map(|text| non_empty_lines(text));
    let classes = lines.filter_map(|(_, line)| line.split_whitespace().next());
    let classes = Vec::from_iter(classes.map(strip_zero_fraction));
    find_float(classes.into_iter()).is_some()
}

/// If a YAML file defines splits, they replace the YOLO parts that were inferred from folders.
pub(crate) fn apply_configs(survey: &Survey<'_>, mut parts: Vec<DatasetPart>) -> Vec<DatasetPart> {
    let yolo_parts = parts.iter().filter(|part| part.layout == DataLayout::Yolo);
    // The YAML file's splits inherit the best fit, which is the smallest.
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

fn read_config(survey: &Survey<'_>, path: &Path) -> Option<YoloConfig> {
    let config = YoloConfig::read(survey.files, &survey.root.join(path))
        .and_then(|config| config.check_spaces().map(|()| config));
    if let Err(error) = &config {
        // Add a note too, since the recorded error is dropped if the user's flags choose the
        // labels.
        survey
            .notes
            .borrow_mut()
            .push(format!("ignoring a YAML file: {error}"));
    }
    survey.ok_or_record(path, config)
}

/// Returns a part for each labelled split in a YAML file. A file that declares no classes (`names`
/// or `nc`) is not a YOLO config and has none.
fn config_parts(survey: &Survey<'_>, path: &Path, template: &DatasetPart) -> Vec<DatasetPart> {
    let file = survey.root.join(path);
    let Some(config) = read_config(survey, path) else {
        return Vec::new();
    };
    // A minimal spec and request, so that the YOLO reader can list the images of each split.
    let spec = convoy_common::spec::ImagesSpec::new(file.clone(), None);
    let part = |key: &String| {
        // A split's key is short, like `train` or `val2017`. Longer keys are ignored even if they
        // mention a split.
        if key.len() > "validation".len() {
            return None;
        }
        let role = SplitRole::from_name(key)?;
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
            examples: sample_evenly(&files, MAX_EXAMPLES).cloned().collect(),
            labels_spec: LabelsSpec {
                // In a pose dataset, the numbers after the box are keypoints, not a polygon.
                box_format: config
                    .keys
                    .contains_key("kpt_shape")
                    .then_some(BoxFormat::Cxcywh),
                numeric_labels: template.labels_spec.numeric_labels,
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
