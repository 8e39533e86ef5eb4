//! Recognises COCO datasets.

use std::path::Path;

use convoy_common::spec::DataLayout;
use convoy_data::images::layouts::coco::outline;
use convoy_data::images::lookup::stem;

use super::read_head;
use crate::names::quote_path;
use crate::part::{AnnotationContent, DatasetPart, TaskFit};
use crate::sampling::{MAX_EXAMPLES, sample_evenly};
use crate::survey::Survey;

/// Returns one candidate part of the dataset for each COCO annotation file whose images are found.
pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<DatasetPart> {
    let part = |path: &Path| {
        let head = read_head(survey.files, &survey.root.join(path));
        // Only the start of the file is read, so any one of COCO's keys is enough.
        let keys = [
            "\"categories\"",
            "\"file_name\"",
            "\"category_id\"",
            "\"licenses\"",
        ];
        let is_coco = head.starts_with('{') && keys.iter().any(|key| head.contains(key));
        if !is_coco {
            return None;
        }
        let outline = outline(survey.files, &survey.root.join(path));
        let outline = survey.ok_or_record(path, outline)?;
        let content = AnnotationContent {
            has_boxes: outline.has_boxes,
            has_masks: outline.has_masks,
            has_tags: !outline.has_boxes,
        };
        // Keypoint and "stuff" files are usable, but `instances_*.json` must be preferred.
        let is_secondary = ["keypoints", "stuff"]
            .iter()
            .any(|word| stem(path).contains(word));
        // `true` is `is_only_source`: this file must provide every field of the task.
        let fit = content.fit(survey.task, true);
        let fit = if is_secondary {
            // `TaskFit` is ordered best first, so this is `Guessed` at best.
            fit.max(TaskFit::Guessed)
        } else {
            fit
        };
        // Some of the image names that the file lists, to find the images' folder with.
        let names = Vec::from_iter(sample_evenly(&outline.images, MAX_EXAMPLES).cloned());
        let plural = if outline.objects == 1 { "" } else { "s" };
        let part = DatasetPart {
            samples: outline.images.len(),
            evidence: format!(
                "{} has {} object{plural}",
                quote_path(path),
                outline.objects
            ),
            ..DatasetPart::new(DataLayout::Coco, path, fit)
        };
        survey
            .locate_images(part, &names)
            .filter(|_| outline.objects > 0)
    };
    let documents = survey.documents(&["json"]).into_iter();
    let is_other_task = |path: &&Path| {
        ["captions", "panoptic", "image_info"]
            .iter()
            .any(|word| stem(path).starts_with(word))
    };
    documents
        .filter(|path| !is_other_task(path))
        .filter_map(part)
        .collect()
}
