//! Resolves, tilde-expands and validates the file paths in a job spec or configuration file.

use std::path::{Component, Path, PathBuf};

use super::Document;
use super::errors::DocumentErrors;
use super::finding::quoted;
use crate::diagnostic::{Code, Diagnostic};

/// Resolves relative paths against `folder`, the document's folder. An absolute `folder` makes them
/// absolute.
/// Purely lexical: a leading `..` removes the folder's last component, ignoring symlinks.
pub fn resolve_paths(document: &mut impl Document, folder: &Path) {
    for path in document.paths_mut() {
        *path = join_lexically(folder, path);
    }
}

/// Expands each leading `~` to `home`. `file_name` is only for messages.
///
/// # Errors
/// If a path starts with `~user`, or with `~` while `home` is unknown.
pub fn expand_home(
    document: &mut impl Document,
    home: Option<&Path>,
    file_name: &str,
) -> Result<(), DocumentErrors> {
    for path in document.paths_mut() {
        let Some(Component::Normal(first)) = path.components().next() else {
            continue;
        };
        if !first.as_encoded_bytes().starts_with(b"~") {
            continue;
        }
        // This strips a whole component, so it fails for `~user`.
        let rest = path.strip_prefix("~");
        let (Some(home), Ok(rest)) = (home, rest) else {
            let (quoted_path, first) = (quoted(&path.to_string_lossy()), first.to_string_lossy());
            let headline = format!("cannot expand the home folder in {quoted_path}");
            let diagnostic = Diagnostic::error(Code::INVALID_VALUE, headline).hint(format_args!(
                "write the full path, or \"./{first}\" if a folder really has this name"
            ));
            return Err(DocumentErrors::new(file_name, vec![diagnostic], 0));
        };
        // Unlike `join`, this leaves no trailing slash if `rest` is empty.
        *path = home.components().chain(rest.components()).collect();
    }
    Ok(())
}

fn join_lexically(folder: &Path, path: &Path) -> PathBuf {
    match (path.strip_prefix(".."), folder.parent()) {
        // A folder that itself ends in `..` has no component to remove.
        (Ok(rest), Some(parent)) if folder.file_name().is_some() => join_lexically(parent, rest),
        (Err(_) | Ok(_), _) => folder.join(path),
    }
}

/// garde validator for a path.
///
/// # Errors
/// If the path is empty or contains NUL.
pub fn file_path(path: &Path, (): &()) -> garde::Result {
    if path.as_os_str().is_empty() {
        return Err(garde::Error::new("must not be empty"));
    }
    if path.as_os_str().as_encoded_bytes().contains(&0) {
        return Err(garde::Error::new("a path must not contain NUL"));
    }
    Ok(())
}
