//! Explains why the path given with `--labels` is none of the dataset's label sources.

use convoy_common::diagnostic::Diagnostic;
use convoy_data::images::error::invalid;

use crate::names::{path_or_dot, quote_path};
use crate::survey::Survey;

/// The error for a `--labels` path that does not lead to a file or folder of the dataset.
pub(super) fn path_error(survey: &Survey<'_>) -> Option<Diagnostic> {
    let labels = survey.choices.labels.as_ref()?;
    let is_pattern = labels.to_string_lossy().contains(['*', '{']);
    if is_pattern || survey.images.is_empty() {
        return None;
    }
    let flag = format!("--labels {}", quote_path(labels));
    let candidates = [survey.root.join(labels), labels.clone()];
    let Some(found) = candidates.iter().find(|path| survey.files.exists(path)) else {
        let error = invalid(format!("{flag} does not exist"));
        return Some(error.hint("give the path of a file or folder inside the dataset's folder"));
    };
    let root = path_or_dot(&survey.root).canonicalize().ok()?;
    let found = std::path::absolute(found).ok()?;
    // The file itself may be a link to another place.
    let folder = found.parent()?.canonicalize().ok()?;
    match folder.join(found.file_name()?).strip_prefix(root) {
        Ok(relative) if labels.is_absolute() && survey.root.is_relative() => Some(
            invalid(format!("{flag} is not relative to the dataset's folder"))
                .hint(format!("write --labels {}", quote_path(relative))),
        ),
        Ok(_) => None,
        Err(_) => Some(
            invalid(format!("{flag} is outside the dataset's folder"))
                .hint("copy it into that folder, and give its path from there")
                .hint("or pass a folder that holds both the images and the labels"),
        ),
    }
}
