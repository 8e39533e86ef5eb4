//! Checks that the class lists next to YOLO label files agree with each other.

use std::path::{Path, PathBuf};

use convoy_data::images::class_list;
use convoy_data::images::error::unusable;
use convoy_data::{Files, ImagesError};

use super::{Record, locked};

/// The list of classes that some label files were written with.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct LocalClasses {
    file: PathBuf,
    names: Vec<String>,
    /// Whether the label files are also read with this list.
    is_applied: bool,
}

/// Fails if the class list in `folder` or its parent numbers the classes differently from a list
/// seen earlier. `applied_names` are the names actually used for these labels.
pub(super) fn check(
    record: &Record,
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
    // Two lists never conflict if each is used for its own labels. Otherwise they conflict if they
    // give an index different names; one may be longer than the other.
    let conflicts = |other: &&LocalClasses| {
        !(list.is_applied && other.is_applied)
            && list.names.iter().zip(&other.names).any(|(a, b)| a != b)
    };
    let mut seen = locked(&record.class_lists);
    let other = seen.iter().find(conflicts).map(|other| other.file.clone());
    seen.push(list);
    seen.dedup();
    let Some(other) = other else {
        return Ok(());
    };
    let reason = format!(
        "this file lists the classes in a different order than {other:?}, so labels would be \
         swapped; delete whichever file is outdated. If both are correct, give each split a \
         folder with images, labels and classes.txt, and use neither data.labels.class_names nor \
         a YAML file"
    );
    files.audit.reject_if_new_job(unusable(&file, reason))
}
