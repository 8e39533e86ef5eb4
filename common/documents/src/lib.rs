//! Reads the TOML files of people: job specs, configurations and scenarios. Whoever needs one reads it here.
//!
//! What stands in them is checked by [`convoy_common::document`]; this crate knows the disk and who runs the program.

use std::env::home_dir;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use convoy_common::document::{self, Document, DocumentErrors};
use convoy_common::limits::MAX_SPEC_BYTES;

/// What a program exits with that read a document and failed with `error`: 2, as after a wrong command line, if the document is wrong.
#[must_use]
pub fn exit_code(error: &anyhow::Error) -> ExitCode {
    match error.is::<DocumentErrors>() {
        true => ExitCode::from(2),
        false => ExitCode::FAILURE,
    }
}

/// Reads and checks a document; its relative paths are made absolute from its folder.
///
/// # Errors
/// If it can't be read, or [`DocumentErrors`] if something in it is wrong.
pub fn read<D: Document>(path: &Path) -> anyhow::Result<D> {
    let mut document = read_as_written(path)?;
    let folder = folder_of(path).with_context(|| unreadable::<D>(path))?;
    document::resolve_paths(&mut document, &folder);
    Ok(document)
}

/// Reads and checks a document; relative paths stay so, for whoever knows where they start. `~` is the home folder of who
/// runs this program.
///
/// # Errors
/// As [`read`].
pub fn read_as_written<D: Document>(path: &Path) -> anyhow::Result<D> {
    Ok(parse(&bytes_of::<D>(path)?, &path.display().to_string())?)
}

/// The content of a document's file, unchecked.
///
/// # Errors
/// If it can't be read.
pub fn bytes_of<D: Document>(path: &Path) -> anyhow::Result<Vec<u8>> {
    beginning(path).with_context(|| unreadable::<D>(path))
}

/// As [`read_as_written`], from bytes. `file_name` is only for messages.
///
/// # Errors
/// If something in it is wrong.
pub fn parse<D: Document>(bytes: &[u8], file_name: &str) -> Result<D, DocumentErrors> {
    let mut document: D = document::parse(bytes, file_name)?;
    expand_home(&mut document, file_name)?;
    Ok(document)
}

/// Puts the home folder of who runs this program in the place of each leading `~`. `file_name` is only for messages.
///
/// # Errors
/// As [`document::expand_home`].
pub fn expand_home(document: &mut impl Document, file_name: &str) -> Result<(), DocumentErrors> {
    document::expand_home(document, home_dir().as_deref(), file_name)
}

/// The folder from which the relative paths of a document start, without links.
///
/// # Errors
/// If it can't be found.
pub fn folder_of(path: &Path) -> io::Result<PathBuf> {
    let absolute = std::path::absolute(path)?;
    absolute.parent().unwrap_or(Path::new("/")).canonicalize()
}

/// One byte more than allowed lets the parser refuse it with its own words.
fn beginning(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = File::open(path)?;
    file.take(MAX_SPEC_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn unreadable<D: Document>(path: &Path) -> String {
    format!("cannot read the {} {}", D::KIND, path.display())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use convoy_common::config::ClientConfig;

    use super::*;

    #[test]
    fn paths_start_from_home_and_from_the_folder_of_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("config.toml");
        let cluster = |name: &str, key: &str| {
            format!("[clusters.{name}]\ncoordinators = [\"http://x:1\"]\ncluster_key = \"{key}\"\n")
        };
        fs::write(&file, cluster("a", "~/a.key") + &cluster("b", "b.key")).unwrap();
        let key = |config: &ClientConfig, name: &str| config.clusters[name].cluster_key.clone();
        let read: ClientConfig = read(&file).unwrap();
        let beside = folder.path().canonicalize().unwrap().join("b.key");
        assert_eq!(key(&read, "a"), home_dir().map(|home| home.join("a.key")));
        assert_eq!(key(&read, "b"), Some(beside));
        let written: ClientConfig = read_as_written(&file).unwrap();
        assert_eq!(key(&written, "b"), Some("b.key".into()));
    }

    #[test]
    fn file_that_is_not_there_is_named_with_its_kind() {
        let error = read::<ClientConfig>(Path::new("/nowhere/x.toml")).unwrap_err();
        assert_eq!(
            error.to_string(),
            "cannot read the configuration of the command line /nowhere/x.toml"
        );
    }
}
