//! Creates the folder from which workers import a job's code. The folder holds the *pinned* files,
//! which are the exact versions recorded for the job, taken from the node's input store.
//!
//! The files are copied rather than symlinked, because scripts resolve `__file__`, which would
//! follow a link into the store.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use convoy_common::spec::PythonSpec;
use convoy_files::{FileError, ensure_folder};

use super::rules::is_always_ignored;
use super::{CodeLayout, MAX_CODE_BYTES, is_module};
use crate::lease::remove_if_present;
use crate::{Claim, FileList, InputError, PinnedFiles, Progress, parallel_map};

/// The number of files written concurrently, since each write waits for the disk.
const THREADS: usize = 16;
/// File lists don't record permissions, so executables are recognised by their first bytes.
const PROGRAM_SIGNATURES: [&[u8]; 2] = [b"#!", b"\x7fELF"];

/// The copy of a job's code on this machine.
#[derive(Debug)]
pub struct StagedCode {
    pub folder: PathBuf,
    /// Relative to `folder`.
    script_in_subfolder: Option<PathBuf>,
}

impl StagedCode {
    /// Points the spec's script and project to this copy.
    pub fn apply(&self, python: &mut PythonSpec) {
        let name = Path::new(python.script.file_name().unwrap_or_default());
        let name = self.script_in_subfolder.as_deref().unwrap_or(name);
        python.script = self.folder.join(name);
        if let Some(project) = &mut python.project {
            project.clone_from(&self.folder);
        }
    }

    /// The path of a file that lists the pinned files, each as its digest, a space, its name and a
    /// NUL. It tells them apart from files that scripts have written into the folder.
    #[must_use]
    pub fn list_file(&self) -> PathBuf {
        self.folder.with_extension("list")
    }

    /// The variables with which a worker reads the copy instead of the files in `original`; see
    /// `worker/python/convoy_worker/process/pins.py`. That folder need not exist.
    #[must_use]
    pub fn environment(&self, original: &Path) -> [(&'static str, OsString); 2] {
        [
            ("CONVOY_CODE_COPY", self.folder.clone().into()),
            ("CONVOY_CODE_ORIGINAL", original.into()),
        ]
    }

    fn write_list(&self, list: &FileList) -> Result<(), FileError> {
        let mut bytes = Vec::new();
        for (_, entry) in list.entries() {
            if let Some(content) = entry.kind.content() {
                bytes.extend(format!("{} ", content.digest).bytes());
                bytes.extend(entry.name.as_os_str().as_encoded_bytes());
                bytes.push(0);
            }
        }
        write_if_different(&self.list_file(), &bytes)
    }
}

impl Claim {
    /// Writes or repairs the copy of the code `files`. If the `original` folder exists on this
    /// machine, its other entries are symlinked into the copy, so that a script can still find
    /// ignored data files relative to `__file__`.
    ///
    /// # Errors
    /// If [`CodeLayout::new`] refuses the list, the copy does not fit, or the store can't be read
    /// or written.
    pub fn stage_code(
        &self,
        files: &PinnedFiles,
        original: Option<&Path>,
        progress: &Progress,
    ) -> Result<StagedCode, InputError> {
        let CodeLayout {
            files: names,
            folders: subfolders,
            disk_bytes,
        } = CodeLayout::new(files.list())?;
        let script_in_subfolder = script_in_subfolder(files.list(), &names)?;
        let folder = self.reserve_code_copy(disk_bytes, progress)?;
        // A command's folder may be empty.
        remove_if_link(&folder)?;
        ensure_folder(&folder)?;
        // Each folder sorts after its parent.
        for subfolder in &subfolders {
            remove_if_link(&folder.join(subfolder))?;
            ensure_folder(&folder.join(subfolder))?;
        }
        progress.start_stage("copying the code", files.list().totals().1);
        parallel_map(THREADS, names.len(), |index| {
            let (name, copy) = (names[index], folder.join(names[index]));
            let bytes = files.read(name, MAX_CODE_BYTES);
            let bytes = bytes.map_err(|source| FileError::new("read", name, source))?;
            write_if_different(&copy, &bytes)?;
            if let Some(original) = original {
                // Best effort: the content is correct even if the timestamp is not copied.
                let _ = copy_modification_time(&original.join(name), &copy, &bytes);
            }
            progress.advance(bytes.len() as u64)
        })?;
        if let Some(original) = original {
            for subfolder in subfolders {
                link_unpinned(&original.join(subfolder), &folder.join(subfolder), progress)?;
            }
        }
        let staged = StagedCode {
            folder,
            script_in_subfolder,
        };
        staged.write_list(files.list())?;
        Ok(staged)
    }
}

/// Writes one file of a writable copy of the code, with its folders, and does not sync it.
///
/// # Errors
/// If it exists, also as a link, or can't be written.
pub fn write_code_file(path: &Path, bytes: &[u8]) -> std::io::Result<fs::File> {
    fs::create_dir_all(path.with_file_name(""))?;
    let mut file = fs::File::create_new(path)?;
    std::io::Write::write_all(&mut file, bytes)?;
    if PROGRAM_SIGNATURES
        .iter()
        .any(|start| bytes.starts_with(start))
    {
        file.set_permissions(fs::Permissions::from_mode(0o755))?;
    }
    Ok(file)
}

/// The script's path within the code folder, if the list records one as its first root.
fn script_in_subfolder(list: &FileList, names: &[&Path]) -> Result<Option<PathBuf>, InputError> {
    let origin = list.origin();
    let Some(root) = origin.roots.first() else {
        return Ok(None);
    };
    match root.path.strip_prefix(&origin.base) {
        Ok(name) if names.contains(&name) => Ok(Some(name.to_owned())),
        Ok(_) | Err(_) => Err(InputError::Malformed(
            "the script is not part of the job's code",
        )),
    }
}

/// Keeps a write from reaching the target of a link. An earlier release may have made the link for
/// an entry of a list, or a script may have put it into its copy.
fn remove_if_link(path: &Path) -> Result<(), FileError> {
    if path.is_symlink() {
        remove_if_present(path)?;
    }
    Ok(())
}

fn write_if_different(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    remove_if_link(path)?;
    if !fs::read(path).is_ok_and(|existing| existing == bytes) {
        convoy_files::replace(path, |file| file.write_all(bytes))?;
    }
    Ok(())
}

/// Gives the copy the original's modification time, if their contents match. Scripts compare these
/// times to detect stale caches, so a copied file must not look newly modified.
fn copy_modification_time(original: &Path, copy: &Path, pinned: &[u8]) -> std::io::Result<()> {
    let metadata = original.metadata()?;
    let has_same_size = metadata.is_file() && metadata.len() == pinned.len() as u64;
    if has_same_size && fs::read(original)? == pinned {
        fs::File::open(copy)?.set_modified(metadata.modified()?)?;
    }
    Ok(())
}

/// Links the entries of `original` that `copy` lacks, except for Python's modules and packages.
fn link_unpinned(original: &Path, copy: &Path, progress: &Progress) -> Result<(), InputError> {
    // A folder or entry that can't be read is skipped.
    for entry in fs::read_dir(original).into_iter().flatten().flatten() {
        // Advancing by 0 signals activity and checks for cancellation.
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
