//! Lists the shards below a folder, so that a command can find the splits among them.

use std::path::Path;

use convoy_common::spec::is_remote;
use convoy_stores::Environment;

use crate::Files;
use crate::images::{ImagesError, folders, remote, sources};

impl Files {
    /// The tar and Parquet files below a local or remote folder, as sorted relative paths. Empty if
    /// `path` is a file or a pattern.
    ///
    /// # Errors
    /// If the folder can't be listed.
    pub fn shards_in_folder(&self, path: &Path) -> Result<Vec<String>, ImagesError> {
        let address = path.to_string_lossy();
        let mut names = Vec::new();
        if is_remote(path) && remote::entry_of(&address)?.is_empty() {
            let listing = remote::remote_files(self, &address, &Environment::from_process())?;
            names.extend(listing.files.into_iter().map(|file| file.name));
        } else if path.is_dir() {
            let paths = folders::all_files(self, path)?;
            names.extend(paths.iter().map(|name| name.to_string_lossy().into_owned()));
        }
        names.retain(|name| sources::is_packed(name));
        Ok(names)
    }
}
