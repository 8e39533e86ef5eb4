//! Finds the file that lists a dataset's class names, as part of layout recognition.

use std::path::PathBuf;

use convoy_common::spec::DataLayout;
use convoy_data::images::class_list::{self, ClassList};
use convoy_data::images::error::format_names;
use convoy_data::images::layouts::yolo;
use convoy_data::images::lookup::{parent, stem};
use convoy_data::images::names::SplitRole;

use crate::part::DatasetPart;
use crate::survey::Survey;

/// Common names of class list files, without extension, `_` and `-`.
const CLASS_LIST_STEMS: [&str; 11] = [
    "id2label",
    "classes",
    "classnames",
    "classdict",
    "classmap",
    "labels",
    "labelmap",
    "labelnames",
    "labelcolors",
    "darknet",
    "obj",
];

/// Returns the best class list and its path. Adds a note for each other list that disagrees.
pub(super) fn find(
    survey: &Survey<'_>,
    part: &DatasetPart,
    notes: &mut Vec<String>,
) -> Option<(PathBuf, ClassList)> {
    let has_masks = !part.masks.is_empty();
    let indexes: Option<Vec<usize>> = part
        .classes
        .iter()
        .map(|label| label.parse().ok())
        .collect();
    let indexes =
        indexes.filter(|indexes| part.layout == DataLayout::Table && indexes.contains(&0));
    let is_box_layout = matches!(part.layout, DataLayout::Yolo | DataLayout::Voc);
    if !has_masks && !is_box_layout && indexes.is_none() {
        return None;
    }
    let extensions = ["txt", "names", "labels", "csv", "json", "yaml", "yml"];
    let lists = survey
        .documents(&extensions)
        .into_iter()
        .filter_map(|path| {
            let name = stem(path).to_lowercase().replace(['_', '-'], "");
            let is_named = CLASS_LIST_STEMS.contains(&&*name)
                || (name.starts_with("label") && name.ends_with("map"));
            let is_config = yolo::is_config(path) && is_box_layout;
            let is_list = is_config
                || is_named
                || path
                    .extension()
                    .is_some_and(|extension| extension == "names");
            let list =
                is_list.then(|| class_list::read(survey.files, &survey.root.join(path)).ok())??;
            let covers_indexes = indexes
                .iter()
                .flatten()
                .all(|index| *index < list.names.len());
            // A label map with colours is meant for masks: it starts with the background.
            let fits = covers_indexes && (has_masks || list.colours.is_empty());
            let is_table = list
                .names
                .iter()
                .any(|name| !survey.index().matches(name).is_empty() && name.contains('.'));
            let is_table = is_table || (path == part.path && !is_config);
            (fits && !is_table && !list.names.is_empty()).then(|| (path.to_path_buf(), list))
        });
    choose(lists.collect(), part, notes)
}

fn choose(
    mut lists: Vec<(PathBuf, ClassList)>,
    part: &DatasetPart,
    notes: &mut Vec<String>,
) -> Option<(PathBuf, ClassList)> {
    let rank = |(path, list): &(PathBuf, ClassList)| {
        (
            *path != part.path,
            !yolo::is_config(path),
            list.colours.is_empty(),
            !part.label_source().starts_with(parent(path)),
        )
    };
    lists.sort_by_key(rank);
    let mut lists = lists.into_iter();
    let (path, list) = lists.next()?;
    for (other, other_list) in lists.filter(|(_, other)| other.names != list.names) {
        let roles = SplitRole::from_path(&path).zip(SplitRole::from_path(&other));
        if part.layout == DataLayout::Yolo
            && roles.is_some_and(|(role, other)| role != other)
            && list
                .names
                .iter()
                .zip(&other_list.names)
                .any(|(a, b)| a != b)
        {
            // Leave `class_names` unset, so that each split is read with its own list.
            return None;
        }
        notes.push(format!(
            "{path:?} and {other:?} name different classes; those of the first are taken ({}), and data.labels.class_names can name the other",
            format_names(&list.names)
        ));
    }
    Some((path, list))
}
