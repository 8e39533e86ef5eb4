//! Counts the files of a dataset that no split uses, with the reason.

use std::collections::BTreeSet;
use std::path::Path;

use super::error::ImagesError;
use super::folders::{all_files, has_extension, is_image};
use super::located::Located;
use super::lookup::{file_name, stem};
use super::recognition::names::{shown, words};
use crate::files::archive::Format;
use crate::files::{self, audit};

/// The extensions of files that may hold labels.
pub(super) const LABEL_FILES: [&str; 14] = [
    "csv", "tsv", "json", "jsonl", "ndjson", "xml", "txt", "yaml", "yml", "parquet", "xlsx", "mat",
    "cls", "names",
];
/// What follows a dot and is longer is part of the name.
const MAX_EXTENSION_BYTES: usize = 8;
/// Files with these words in their names are for people.
const FOR_PEOPLE: [&str; 6] = [
    "readme", "license", "licence", "copying", "citation", "notice",
];

/// Call it when all splits are read, with an active [`audit`].
pub(super) fn count(located: &Located) {
    let mut spec = located.spec.clone();
    let folders = spec
        .locations_mut()
        .into_iter()
        .filter(|path| files::is_dir(path));
    let folders = BTreeSet::from_iter(folders.map(|folder| folder.clone()));
    for folder in &folders {
        if !folder
            .ancestors()
            .skip(1)
            .any(|above| folders.contains(above))
        {
            let name = located
                .spec
                .root
                .as_ref()
                .map_or(file_name(folder), |_| "".into());
            if let Err(error) = count_below(folder, &name, Path::new("")) {
                audit::note(format!(
                    "the files that are not used can't be counted: {error}"
                ));
            }
        }
    }
}

/// Examples are shown below `shown_root`.
fn count_below(root: &Path, shown_root: &str, folder: &Path) -> Result<(), ImagesError> {
    for file in all_files(&root.join(folder))? {
        let file = folder.join(file);
        let path = root.join(&file);
        if !audit::is_used(&path) {
            count_file(root, shown_root, &file);
        } else if Format::from_path(&file).is_some()
            && !file_name(&file).ends_with(".parquet.tar")
            && files::is_dir(&path)
        {
            count_below(root, shown_root, &file)?;
        }
    }
    Ok(())
}

fn count_file(root: &Path, shown_root: &str, file: &Path) {
    let name = file_name(file);
    let is_ours = has_extension(file, &["toml", "graph"])
        || name == "_info.json"
        || name.ends_with(".parquet.tar");
    if is_ours || ["Thumbs.db", "desktop.ini"].contains(&&*name) {
        return;
    }
    let example = || shown(&Path::new(shown_root).join(file));

    let extension = file
        .extension()
        .filter(|own| own.len() <= MAX_EXTENSION_BYTES);
    let extension = extension.map_or("no extension".to_owned(), |own| {
        format!(".{}", own.to_string_lossy().to_lowercase())
    });
    if !files::exists(&root.join(file)) {
        audit::count(
            "link",
            "to nothing, so whatever belongs there is missing",
            example,
        );
    } else if is_image(file) {
        // The outermost folder of which nothing is used.
        let unused = file
            .ancestors()
            .skip(1)
            .take_while(|above| !audit::is_used(&root.join(above)));
        let folder = unused.last().or(file.parent()).unwrap_or(file);
        audit::count(
            "image",
            &format!("of {} in no split, left out", shown(folder)),
            example,
        );
    } else if is_for_people(file) {
        audit::count(audit::DOCUMENT, "not read", example);
    } else if has_extension(file, &LABEL_FILES) {
        let reason = format!("({extension}) not used, so no labels come from there");
        audit::count("table or label file", &reason, example);
    } else {
        let reason = format!("({extension}) of a type that is not read");
        audit::count("file", &reason, example);
    }
}

pub(super) fn is_for_people(file: &Path) -> bool {
    words(&stem(file))
        .iter()
        .any(|word| FOR_PEOPLE.contains(&&**word))
}
