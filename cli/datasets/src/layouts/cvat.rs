//! Recognises "CVAT for images" exports.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_common::spec::DataLayout;
use convoy_data::images::layouts::cvat::for_each_image;
use convoy_data::images::names::SplitRole;

use super::read_head;
use crate::names::quote_path;
use crate::part::{AnnotationContent, DatasetPart};
use crate::sampling::{MAX_EXAMPLES, sample_evenly};
use crate::survey::Survey;

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<DatasetPart> {
    let is_cvat =
        |path: &&Path| read_head(survey.files, &survey.root.join(path)).contains("<annotations");
    let documents = survey.documents(&["xml"]).into_iter().filter(is_cvat);
    documents.flat_map(|path| parts(survey, path)).collect()
}

fn parts(survey: &Survey<'_>, path: &Path) -> Vec<DatasetPart> {
    // `subsets` maps the `subset` attribute of images to their file names.
    let (mut subsets, mut content) = (
        BTreeMap::<String, Vec<String>>::new(),
        AnnotationContent::default(),
    );
    let result = for_each_image(survey.files, &survey.root.join(path), &mut |image| {
        let has = |names: &[&str]| {
            image
                .children
                .iter()
                .any(|child| names.contains(&&*child.name))
        };
        content.has_masks |= has(&["polygon", "mask", "ellipse"]);
        // A box can be derived from any outline.
        content.has_boxes |= content.has_masks || has(&["box"]);
        content.has_tags |= has(&["tag"]);
        let names = subsets
            .entry(image.element.text("subset").to_owned())
            .or_default();
        names.push(image.element.text("name").to_owned());
        Ok(())
    });
    if survey.ok_or_record(path, result).is_none() {
        return Vec::new();
    }
    // Subsets are splits only if there are several and one is named like a split. Otherwise merge
    // them.
    if subsets.len() < 2
        || !subsets
            .keys()
            .any(|name| SplitRole::from_name(name).is_some())
    {
        subsets = BTreeMap::from([(String::new(), subsets.into_values().flatten().collect())]);
    }
    let part = |(subset, names): (String, Vec<String>)| {
        // The `true` passed to `fit` says that this file must provide every field of the task.
        let part = DatasetPart {
            role: SplitRole::from_name(&subset).or(SplitRole::from_path(path)),
            subset: Some(subset).filter(|subset| !subset.is_empty()),
            samples: names.len(),
            evidence: format!("{} is a CVAT export", quote_path(path)),
            ..DatasetPart::new(DataLayout::Cvat, path, content.fit(survey.task, true))
        };
        survey.locate_images(
            part,
            &Vec::from_iter(sample_evenly(&names, MAX_EXAMPLES).cloned()),
        )
    };
    subsets.into_iter().filter_map(part).collect()
}
