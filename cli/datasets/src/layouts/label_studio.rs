//! Recognises Label Studio's JSON export.

use std::path::Path;

use convoy_common::spec::DataLayout;
use convoy_data::Files;
use convoy_data::images::layouts::label_studio::{Task, read_tasks};

use super::read_head;
use crate::names::quote_path;
use crate::part::{AnnotationContent, DatasetPart};
use crate::sampling::{MAX_EXAMPLES, sample_evenly};
use crate::survey::Survey;

pub(crate) fn is_export(files: &Files, path: &Path) -> bool {
    let head = read_head(files, path);
    let has_results = ["\"annotations\"", "\"completions\""]
        .iter()
        .any(|key| head.contains(key));
    head.starts_with('[')
        && has_results
        && (head.contains("\"result\"") || head.contains("\"data\""))
}

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<DatasetPart> {
    let part = |path: &Path| {
        let file = survey.root.join(path);
        if !is_export(survey.files, &file) {
            return None;
        }
        // In Label Studio, a task is one image with its annotations.
        let tasks = survey.ok_or_record(path, read_tasks(survey.files, &file))?;
        let results = || {
            tasks
                .iter()
                .flat_map(Task::completions)
                .flat_map(|completion| &completion.result)
        };
        // Whether the value of any annotation has one of these keys.
        let has = |keys: &[&str]| {
            results().any(|result| keys.iter().any(|key| !result["value"][*key].is_null()))
        };
        let content = AnnotationContent {
            has_boxes: has(&[
                "rectanglelabels",
                "labels",
                "polygonlabels",
                "brushlabels",
                "ellipselabels",
            ]),
            has_masks: has(&["points", "rle", "radiusX"]),
            has_tags: has(&["choices"]),
        };
        let part = DatasetPart {
            samples: tasks.len(),
            evidence: format!("{} is a Label Studio export", quote_path(path)),
            ..DatasetPart::new(
                DataLayout::LabelStudio,
                path,
                // `true` is `is_only_source`: this file must provide every field of the task.
                content.fit(survey.task, true),
            )
        };
        survey.locate_images(
            part,
            &Vec::from_iter(
                sample_evenly(&tasks, MAX_EXAMPLES).map(|task| task.image().to_owned()),
            ),
        )
    };
    survey
        .documents(&["json"])
        .into_iter()
        .filter_map(part)
        .collect()
}
