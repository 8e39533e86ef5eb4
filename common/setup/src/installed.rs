//! The manifest (`installed.json`) of a downloaded folder. It is written last and lists each file's
//! size, so that incomplete or outdated installations can be detected.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};

const MANIFEST_FILE: &str = "installed.json";

/// Records every file under `folder`. `identity` describes the versions and hashes that were
/// installed.
pub fn write_manifest(folder: &Path, identity: &str) -> Result<()> {
    let mut files = Map::new();
    collect_sizes(folder, Path::new(""), &mut files)?;
    let manifest = json!({"identity": identity, "files": files});
    let path = folder.join(MANIFEST_FILE);
    fs::write(&path, format!("{manifest}\n"))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Describes the first mismatch with the manifest or `identity`, if any. Only sizes are compared,
/// because this runs on every command and the content was verified at installation.
pub fn find_mismatch(folder: &Path, identity: &str) -> Option<String> {
    let Ok(text) = fs::read_to_string(folder.join(MANIFEST_FILE)) else {
        return Some("not installed yet".to_owned());
    };
    let Ok(manifest) = serde_json::from_str::<Value>(&text) else {
        return Some(format!("{MANIFEST_FILE} is not valid JSON"));
    };
    if manifest["identity"] != identity {
        return Some("another version is installed".to_owned());
    }
    let Some(files) = manifest["files"].as_object() else {
        return Some(format!("{MANIFEST_FILE} lists no files"));
    };
    files.iter().find_map(|(name, recorded)| {
        let actual = fs::metadata(folder.join(name)).map(|metadata| metadata.len());
        match actual {
            Ok(bytes) if recorded.as_u64() == Some(bytes) => None,
            Ok(bytes) => Some(format!("{name} has {bytes} bytes instead of {recorded}")),
            Err(_) => Some(format!("{name} is missing")),
        }
    })
}

/// Adds the size of every file under `folder/relative` to `files`, keyed by its path relative to
/// `folder`.
fn collect_sizes(folder: &Path, relative: &Path, files: &mut Map<String, Value>) -> Result<()> {
    let current: PathBuf = folder.join(relative);
    for entry in
        fs::read_dir(&current).with_context(|| format!("cannot read {}", current.display()))?
    {
        let entry = entry?;
        let name = relative.join(entry.file_name());
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            collect_sizes(folder, &name, files)?;
        } else {
            files.insert(name.to_string_lossy().into_owned(), metadata.len().into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn installed_folder() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("lib")).unwrap();
        fs::write(folder.path().join("lib/a.so"), "12345").unwrap();
        fs::write(folder.path().join("version"), "1").unwrap();
        write_manifest(folder.path(), "one").unwrap();
        folder
    }

    #[test]
    fn folder_matches_until_a_file_changes() {
        let folder = installed_folder();
        assert_eq!(find_mismatch(folder.path(), "one"), None);
        fs::write(folder.path().join("lib/a.so"), "123").unwrap();
        let text = find_mismatch(folder.path(), "one").unwrap();
        assert_eq!(text, "lib/a.so has 3 bytes instead of 5");
        fs::remove_file(folder.path().join("lib/a.so")).unwrap();
        assert_eq!(
            find_mismatch(folder.path(), "one").unwrap(),
            "lib/a.so is missing"
        );
    }

    #[test]
    fn other_identity_or_missing_manifest_is_a_mismatch() {
        let folder = installed_folder();
        assert_eq!(
            find_mismatch(folder.path(), "two").unwrap(),
            "another version is installed"
        );
        fs::write(folder.path().join(MANIFEST_FILE), "{").unwrap();
        assert!(
            find_mismatch(folder.path(), "one")
                .unwrap()
                .contains("not valid JSON")
        );
        fs::remove_file(folder.path().join(MANIFEST_FILE)).unwrap();
        assert_eq!(
            find_mismatch(folder.path(), "one").unwrap(),
            "not installed yet"
        );
    }
}
