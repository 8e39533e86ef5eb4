//! Finds the file that lists a dataset's class names, as part of layout recognition.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;
use convoy_data::images::class_list::{self, ClassList};
use convoy_data::images::error::format_names;
use convoy_data::images::folders::has_extension;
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

/// Returns the best class list and its path, for labels that may lack names: masks, YOLO and VOC
/// files, and tables of class indexes. Adds a note for each other list that disagrees.
pub(super) fn find(
    survey: &Survey<'_>,
    part: &DatasetPart,
    notes: &mut Vec<String>,
) -> Option<(PathBuf, ClassList)> {
    let has_masks = !part.masks.is_empty();
    // A table needs a list only if its labels are indexes that count from 0.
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
            let is_config = yolo::is_config(path) && is_box_layout;
            if !is_config && !has_class_list_name(path) {
                return None;
            }
            let list = class_list::read(survey.files, &survey.root.join(path));
            // Other files with such names are often tables of labels.
            let is_class_list = has_extension(path, &["json"]) && stem(path) != "labels";
            if let Some(error) = list.as_ref().err().filter(|_| is_class_list) {
                notes.push(format!("ignoring a file of class names: {error}"));
            }
            let list = list.ok()?;
            let covers_indexes = indexes
                .iter()
                .flatten()
                .all(|index| *index < list.names.len());
            // A label map with colours is meant for masks: it starts with the background.
            let fits = covers_indexes && (has_masks || list.colours.is_empty());
            // A `labels.csv` may hold the label of each image instead of the class names.
            let lists_image_files = list
                .names
                .iter()
                .any(|name| !survey.index().matches(name).is_empty() && name.contains('.'));
            let labels_images = lists_image_files || (path == part.path && !is_config);
            (fits && !labels_images && !list.names.is_empty()).then(|| (path.to_path_buf(), list))
        });
    let lists = lists.collect();
    choose(lists, part, notes)
}

fn has_class_list_name(path: &Path) -> bool {
    let name = stem(path).to_lowercase().replace(['_', '-'], "");
    CLASS_LIST_STEMS.contains(&&*name)
        || (name.starts_with("label") && name.ends_with("map"))
        || path
            .extension()
            .is_some_and(|extension| extension == "names")
}

/// Picks the most trustworthy list. Returns `None` if there is none, or if the splits of a YOLO
/// dataset number their classes differently.
fn choose(
    mut lists: Vec<(PathBuf, ClassList)>,
    part: &DatasetPart,
    notes: &mut Vec<String>,
) -> Option<(PathBuf, ClassList)> {
    lists.sort_by_key(|(path, list)| {
        let defines_part = *path == part.path;
        let is_yolo_config = yolo::is_config(path);
        let has_colours = !list.colours.is_empty();
        let is_above_labels = part.label_source().starts_with(parent(path));
        // Best first; an earlier criterion outweighs all later ones.
        Reverse((defines_part, is_yolo_config, has_colours, is_above_labels))
    });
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
            "{path:?} and {other:?} list different classes; using the first file, which lists \
             {}. To use the other, set data.labels.class_names",
            format_names(&list.names)
        ));
    }
    Some((path, list))
}
