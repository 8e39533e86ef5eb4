//! Makes the folder from which workers import a job's pinned code.
//!
//! Its files are copies: scripts resolve `__file__`, which would follow a link into the store.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};

use convoy_files::{FileError, ensure_folder};

use super::rules::is_always_ignored;
use super::{MAX_CODE_BYTES, is_module};
use crate::{Claim, InputError, PinnedFiles, Progress, parallel_map};

/// Files written at once, since each waits for the disk.
const THREADS: usize = 16;

impl Claim {
    /// Writes or repairs the copy of the code `files`, and returns its folder. What else the
    /// `original` folder holds on this machine appears there as links, so that a script finds its
    /// ignored data by `__file__`.
    ///
    /// # Errors
    /// If a name leaves the folder, or the store can't be read or written.
    pub fn stage_code(
        &self,
        files: &PinnedFiles,
        original: Option<&Path>,
        progress: &Progress,
    ) -> Result<PathBuf, InputError> {
        let folder = self.code_folder();
        let names = Vec::from_iter(files.list().entries().map(|(_, entry)| entry.name));
        let is_plain = |part| matches!(part, Component::Normal(_));
        if !names.iter().all(|name| name.components().all(is_plain)) {
            return Err(InputError::Malformed("code lies outside its folder"));
        }
        let subfolders =
            BTreeSet::from_iter(names.iter().flat_map(|name| name.ancestors().skip(1)));
        for subfolder in &subfolders {
            ensure_folder(&folder.join(subfolder))?;
        }
        progress.start_stage("copying the code", files.list().totals().1);
        parallel_map(THREADS, names.len(), |index| {
            let (name, copy) = (names[index], folder.join(names[index]));
            let bytes = files.read(name, MAX_CODE_BYTES);
            let bytes = bytes.map_err(|source| FileError::new("read", name, source))?;
            if !fs::read(&copy).is_ok_and(|existing| existing == bytes) {
                convoy_files::replace(&copy, |file| file.write_all(&bytes))?;
            }
            progress.advance(bytes.len() as u64)
        })?;
        if let Some(original) = original {
            for subfolder in subfolders {
                link_unpinned(&original.join(subfolder), &folder.join(subfolder), progress)?;
            }
        }
        Ok(folder)
    }
}

/// Links the entries of `original` that `copy` lacks, except for Python's modules and packages.
fn link_unpinned(original: &Path, copy: &Path, progress: &Progress) -> Result<(), InputError> {
    for entry in fs::read_dir(original).into_iter().flatten().flatten() {
        progress.advance(0)?;
        let (target, link) = (entry.path(), copy.join(entry.file_name()));
        if is_module(&target) || target.join("__init__.py").exists() || is_always_ignored(&target) {
            continue;
        }
        // The original folder may have moved since the link was made.
        if fs::read_link(&link).is_ok_and(|old| old != target) {
            let _ = fs::remove_file(&link);
        }
        match symlink(&target, &link) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
                return Err(FileError::new("create", &link, error).into());
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}
