//! Explains what to do with a file that was given as the dataset but is none.

use std::path::Path;

use convoy_common::diagnostic::Diagnostic;
use convoy_data::Files;
use convoy_data::images::error::invalid;
use convoy_data::images::folders::{LABEL_EXTENSIONS, has_extension};
use convoy_data::images::{sheet, unsupported};

const DATASET_HINT: &str = "give the path of the dataset's folder, archive or label file";

/// Extensions, what such a file is, and the hint.
const KINDS: [(&[&str], &str, &str); 4] = [
    (
        &["ipynb"],
        "a notebook",
        "convert it with `jupyter nbconvert --to script`, and pass the .py file to `convoy new`",
    ),
    (
        &["pt", "pth", "ckpt", "safetensors", "onnx", "graph"],
        "a file of weights or tensors",
        DATASET_HINT,
    ),
    (
        &["toml"],
        "a TOML file",
        "if it is a job spec, pass it to `convoy run`",
    ),
    (
        &["xlsx", "xls", "ods"],
        "a spreadsheet",
        "save it as a CSV file",
    ),
];

/// The error for a file whose extension rules out every layout.
pub(super) fn known_kind(files: &Files, path: &Path) -> Option<Diagnostic> {
    let (_, kind, hint) = KINDS.iter().find(|kind| has_extension(path, kind.0))?;
    let headline = format!("it is {kind}, which can't be read as a dataset");
    is_plain_file(files, path).then(|| invalid(headline).hint(hint))
}

/// The error for a file in which no labels were found, unless it looks like a label file.
pub(super) fn unknown_kind(files: &Files, path: &Path) -> Option<Diagnostic> {
    if !is_plain_file(files, path) {
        return None;
    }
    if has_extension(path, &["yaml", "yml"]) {
        let text = sheet::read_text(files, path).ok()?;
        let is_yolo = text.lines().any(|line| line.starts_with("train:"));
        let error = invalid("it is not a YOLO dataset file, since it has no top-level key train")
            .hint(DATASET_HINT)
            .hint("if it is a job spec, write it in TOML and pass it to `convoy run`");
        return (!is_yolo).then_some(error);
    }
    if has_extension(path, &LABEL_EXTENSIONS) {
        return None;
    }
    let error = unsupported::describe(&[path.to_path_buf()]);
    Some(error.unwrap_or_else(|| invalid("this file is not a dataset").hint(DATASET_HINT)))
}

/// Archives count as folders.
fn is_plain_file(files: &Files, path: &Path) -> bool {
    files.is_file(path) && !files.is_dir(path)
}
