//! Which file of a survey names the classes of a reading.

use std::path::PathBuf;

use convoy_common::spec::DataLayout;

use super::names::Role;
use super::part::Part;
use super::survey::Survey;
use crate::images::class_list::{self, ClassList};
use crate::images::error::listed;
use crate::images::layouts::yolo;
use crate::images::lookup::{parent, stem};

/// What such files are called, without extension and `_`.
const NAMES: [&str; 11] = [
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

/// The file and its list. Other files that disagree with it are added to `notes`.
pub(super) fn find(
    survey: &Survey<'_>,
    part: &Part,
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
    let is_of_boxes = matches!(part.layout, DataLayout::Yolo | DataLayout::Voc);
    if !has_masks && !is_of_boxes && indexes.is_none() {
        return None;
    }
    let extensions = ["txt", "names", "labels", "csv", "json", "yaml", "yml"];
    let lists = survey
        .documents(&extensions)
        .into_iter()
        .filter_map(|path| {
            let name = stem(path).to_lowercase().replace(['_', '-'], "");
            let is_named =
                NAMES.contains(&&*name) || (name.starts_with("label") && name.ends_with("map"));
            let is_config = yolo::is_config(path) && is_of_boxes;
            let is_list =
                is_config || is_named || path.extension().is_some_and(|own| own == "names");
            let list = is_list.then(|| class_list::read(&survey.root.join(path)).ok())??;
            let has_all = indexes
                .iter()
                .flatten()
                .all(|index| *index < list.names.len());
            // A label map with colours begins with the background of masks.
            let fits = has_all && (has_masks || list.colours.is_empty());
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
    part: &Part,
    notes: &mut Vec<String>,
) -> Option<(PathBuf, ClassList)> {
    let rank = |(path, list): &(PathBuf, ClassList)| {
        (
            *path != part.path,
            !yolo::is_config(path),
            list.colours.is_empty(),
            !part.source().starts_with(parent(path)),
        )
    };
    lists.sort_by_key(rank);
    let mut lists = lists.into_iter();
    let (path, list) = lists.next()?;
    for (other, theirs) in lists.filter(|(_, other)| other.names != list.names) {
        let roles = Role::from_path(&path).zip(Role::from_path(&other));
        if part.layout == DataLayout::Yolo
            && roles.is_some_and(|(own, other)| own != other)
            && list.names.iter().zip(&theirs.names).any(|(a, b)| a != b)
        {
            // Without the key, each split is read with its own list.
            return None;
        }
        notes.push(format!(
            "{path:?} and {other:?} name different classes; those of the first are taken ({}), and data.labels.class_names can name the other",
            listed(&list.names)
        ));
    }
    Some((path, list))
}
