//! Reports the files in a dataset's folders that no split uses, grouped by reason.

use std::collections::BTreeSet;
use std::path::Path;

use convoy_data::files::archive::Format;
use convoy_data::images::folders::{LABEL_EXTENSIONS, all_files, has_extension, is_image};
use convoy_data::images::lookup::file_name;
use convoy_data::images::resolved::ResolvedSpec;
use convoy_data::stream::{INFO_FILE, is_index_file};
use convoy_data::{Files, ImagesError};

use super::{DOCUMENT, Record};
use crate::names::{is_documentation, quote_path};

/// The maximum length of a file extension. A longer suffix is considered part of the name.
const MAX_EXTENSION_BYTES: usize = 8;

/// Records the unused files in the spec's folders. Call it after all splits have been read.
pub(super) fn count(record: &Record, resolved: &ResolvedSpec) {
    let (files, mut spec) = (&resolved.files, resolved.spec.clone());
    let folders = spec
        .locations_mut()
        .into_iter()
        .filter(|path| files.is_dir(path));
    let folders = BTreeSet::from_iter(folders.map(|folder| folder.clone()));
    for folder in &folders {
        // A nested folder is covered by the outer one.
        let is_nested = folder
            .ancestors()
            .skip(1)
            .any(|ancestor| folders.contains(ancestor));
        if !is_nested {
            // Examples begin with the folder's name, unless the spec has a root folder.
            let name = resolved
                .spec
                .root
                .as_ref()
                .map_or(file_name(folder), |_| "".into());
            if let Err(error) = count_below(record, files, folder, &name, Path::new("")) {
                files
                    .audit
                    .warn(format!("cannot count the unused files: {error}"));
            }
        }
    }
}

/// Records the unused files in `folder`, which is relative to `root`. Example paths in the messages
/// are prefixed with `display_root`.
fn count_below(
    record: &Record,
    files: &Files,
    root: &Path,
    display_root: &str,
    folder: &Path,
) -> Result<(), ImagesError> {
    for file in all_files(files, &root.join(folder))? {
        let file = folder.join(file);
        let path = root.join(&file);
        if !record.is_used(&path) {
            count_file(record, files, root, display_root, &file);
        } else if Format::from_path(&file).is_some()
            && !file_name(&file).ends_with(".parquet.tar")
            && files.is_dir(&path)
        {
            // An archive that is read as a folder may have unused files inside.
            count_below(record, files, root, display_root, &file)?;
        }
    }
    Ok(())
}

fn count_file(record: &Record, files: &Files, root: &Path, display_root: &str, file: &Path) {
    let name = file_name(file);
    let is_convoy_file = has_extension(file, &["toml", "graph"])
        || name == INFO_FILE
        || is_index_file(&name)
        || name.ends_with(".parquet.tar");
    if is_convoy_file || ["Thumbs.db", "desktop.ini"].contains(&&*name) {
        return;
    }
    let example = || quote_path(&Path::new(display_root).join(file));

    let extension = file
        .extension()
        .filter(|ext| ext.len() <= MAX_EXTENSION_BYTES);
    let extension = extension.map_or("no extension".to_owned(), |ext| {
        format!(".{}", ext.to_string_lossy().to_lowercase())
    });
    if !files.exists(&root.join(file)) {
        files.audit.count("link", "with a missing target", example);
    } else if is_image(file) {
        // The outermost folder that is entirely unused.
        let unused = file
            .ancestors()
            .skip(1)
            .take_while(|ancestor| !record.is_used(&root.join(ancestor)));
        let folder = unused.last().or(file.parent()).unwrap_or(file);
        files.audit.count(
            "image",
            &format!("in {} skipped (not in any split)", quote_path(folder)),
            example,
        );
    } else if is_documentation(file) {
        files.audit.count(DOCUMENT, "not read", example);
    } else if has_extension(file, &LABEL_EXTENSIONS) {
        let reason = format!("({extension}) not used for labels");
        files.audit.count("table or label file", &reason, example);
    } else {
        let reason = format!("({extension}) skipped (unsupported file type)");
        files.audit.count("file", &reason, example);
    }
}
