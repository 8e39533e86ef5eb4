//! Guesses why a path does not exist.

use std::path::{Path, PathBuf};

use super::similar_name;

/// How to correct `path`, which `key` names.
pub(super) fn hint(key: &str, path: &Path) -> String {
    let (text, is_in_spec) = (path.to_string_lossy(), key.starts_with("data."));
    if is_in_spec && text.contains(char::is_control) {
        return "a backslash in the path began an escape sequence, such as \\t for a tab; use \
                forward slashes"
            .to_owned();
    }
    if text.contains('\\') {
        return "use forward slashes between folders, not backslashes".to_owned();
    }
    if is_in_spec && text.contains("/$") {
        return "a spec can't use environment variables; write the full path".to_owned();
    }
    if let Some(name) = repeated_folder(path).filter(|_| is_in_spec) {
        let base = match key {
            "data.root" => "the spec's folder",
            _ => "data.root, or without that key at the spec's folder",
        };
        return format!("remove one {name:?}: a relative path starts at {base}");
    }
    match similar_name(path) {
        Some(name) => format!("did you mean {name:?}?"),
        None => "correct the path".to_owned(),
    }
}

/// A name that occurs twice in a row, if the path exists with only one of them.
fn repeated_folder(path: &Path) -> Option<&str> {
    let names = Vec::from_iter(path);
    let repeated = (1..names.len()).find(|&index| {
        let others = names[..index].iter().chain(&names[index + 1..]);
        names[index - 1] == names[index] && PathBuf::from_iter(others).exists()
    })?;
    names[repeated].to_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_names_the_mistake_in_the_path() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("pets/train")).unwrap();
        for (path, expected) in [
            ("pets\train", "escape sequence"),
            ("pets\\train", "not backslashes"),
            ("$HOME/pets", "environment variables"),
            ("pets/pets/train", "remove one \"pets\""),
            ("pest", "did you mean \"pets\""),
        ] {
            let hint = hint("data.train", &folder.path().join(path));
            assert!(hint.contains(expected), "{hint}");
        }
    }
}
