//! Loads all user-written TOML documents: job specs, configurations and scenarios.
//!
//! [`convoy_common::document`] validates the content. This crate adds file access and the current
//! user's home folder. It also defines scenarios and baselines, which no worker needs.

pub mod baseline;
pub mod scenario;

use std::env::home_dir;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use convoy_common::document::{self, Document, DocumentErrors};
use convoy_common::limits::MAX_SPEC_BYTES;

/// The exit code for `error`: 2 for an invalid document, as for a usage error, and otherwise 1.
pub fn exit_code(error: &anyhow::Error) -> ExitCode {
    match error.is::<DocumentErrors>() {
        true => ExitCode::from(2),
        false => ExitCode::FAILURE,
    }
}

/// Reads and validates a document, and resolves its relative paths against its folder.
///
/// # Errors
/// If the file can't be read, or [`DocumentErrors`] if it is invalid.
pub fn read<D: Document>(path: &Path) -> anyhow::Result<D> {
    let mut document = read_unresolved(path)?;
    let folder = base_folder(path).with_context(|| read_error_message::<D>(path))?;
    document::resolve_paths(&mut document, &folder);
    Ok(document)
}

/// Reads and validates a document and expands `~`, but leaves relative paths for the caller to
/// resolve.
///
/// # Errors
/// As [`read`].
pub fn read_unresolved<D: Document>(path: &Path) -> anyhow::Result<D> {
    Ok(parse(&read_bytes::<D>(path)?, &path.display().to_string())?)
}

/// Reads a document's file without validating it.
///
/// # Errors
/// If it can't be read.
pub fn read_bytes<D: Document>(path: &Path) -> anyhow::Result<Vec<u8>> {
    read_bounded(path).with_context(|| read_error_message::<D>(path))
}

/// Like [`read_unresolved`], from bytes. `file_name` is only used in messages.
///
/// # Errors
/// If the document is invalid.
pub fn parse<D: Document>(bytes: &[u8], file_name: &str) -> Result<D, DocumentErrors> {
    let mut document: D = document::parse(bytes, file_name)?;
    expand_home(&mut document, file_name)?;
    Ok(document)
}

/// Replaces each leading `~` with the current user's home folder. `file_name` is only used in
/// messages.
///
/// # Errors
/// As [`document::expand_home`].
pub fn expand_home(document: &mut impl Document, file_name: &str) -> Result<(), DocumentErrors> {
    document::expand_home(document, home_dir().as_deref(), file_name)
}

/// The canonical folder against which a document's relative paths are resolved.
///
/// # Errors
/// If it can't be found.
pub fn base_folder(path: &Path) -> io::Result<PathBuf> {
    let absolute = std::path::absolute(path)?;
    absolute.parent().unwrap_or(Path::new("/")).canonicalize()
}

/// Reads up to one byte over the limit, so that the parser can report an oversized file.
fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = File::open(path)?;
    file.take(MAX_SPEC_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_error_message<D: Document>(path: &Path) -> String {
    format!("cannot read the {} {}", D::KIND, path.display())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use convoy_common::config::ClientConfig;

    use super::*;

    #[test]
    fn paths_resolve_against_home_and_the_documents_folder() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("config.toml");
        let cluster = |name: &str, key: &str| {
            format!("[clusters.{name}]\ncoordinators = [\"http://x:1\"]\ncluster_key = \"{key}\"\n")
        };
        fs::write(&file, cluster("a", "~/a.key") + &cluster("b", "b.key")).unwrap();
        let key = |config: &ClientConfig, name: &str| config.clusters[name].cluster_key.clone();
        let read: ClientConfig = read(&file).unwrap();
        let sibling = folder.path().canonicalize().unwrap().join("b.key");
        assert_eq!(key(&read, "a"), home_dir().map(|home| home.join("a.key")));
        assert_eq!(key(&read, "b"), Some(sibling));
        let unresolved: ClientConfig = read_unresolved(&file).unwrap();
        assert_eq!(key(&unresolved, "b"), Some("b.key".into()));
    }

    #[test]
    fn error_for_a_missing_file_names_the_document_kind() {
        let error = read::<ClientConfig>(Path::new("/nowhere/x.toml")).unwrap_err();
        assert_eq!(
            error.to_string(),
            "cannot read the CLI configuration /nowhere/x.toml"
        );
    }
}
