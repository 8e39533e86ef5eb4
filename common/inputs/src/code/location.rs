//! Finds the folder that is uploaded as a job's code, and the script's path within it.

use std::fs;
use std::path::{Path, PathBuf};

use convoy_common::job_kind::JobKind;
use convoy_common::spec::{JobSpec, PythonSpec};
use convoy_files::FileError;

use crate::InputError;
use crate::stamps::regular_file_metadata;

pub(super) struct Script {
    /// Relative to the code's folder.
    pub(super) name: PathBuf,
    pub(super) bytes: u64,
}

/// Returns the folder of a job's code, and its script. A job that runs a plain command has no
/// script.
pub(super) fn locate_code(spec: &JobSpec) -> Result<(PathBuf, Option<Script>), InputError> {
    match spec.kind() {
        JobKind::Training => locate_script(spec).map(|(folder, script)| (folder, Some(script))),
        JobKind::Command(command) => Ok((real_path(&command.folder.join("."))?, None)),
    }
}

fn locate_script(spec: &JobSpec) -> Result<(PathBuf, Script), InputError> {
    let no_script = InputError::Malformed("the spec does not set python.script");
    let python = spec.python.as_ref().ok_or(no_script)?;
    let metadata = regular_file_metadata(&python.script);
    let metadata = metadata.map_err(|source| FileError::new("read", &python.script, source))?;
    let folder = real_path(&python.code_folder().join("."))?;
    let script = Script {
        name: script_name(python, &folder)?,
        bytes: metadata.len(),
    };
    Ok((folder, script))
}

/// Returns the script's path relative to `folder`, whose symlinks must already be resolved.
fn script_name(python: &PythonSpec, folder: &Path) -> Result<PathBuf, InputError> {
    let own_folder = real_path(&python.script.with_file_name("."))?;
    let Ok(subfolder) = own_folder.strip_prefix(folder) else {
        return Err(InputError::ScriptOutsideProject {
            script_folder: own_folder,
            project: folder.to_owned(),
        });
    };
    Ok(subfolder.join(python.script.file_name().unwrap_or_default()))
}

fn real_path(folder: &Path) -> Result<PathBuf, FileError> {
    fs::canonicalize(folder).map_err(|source| FileError::new("find folder", folder, source))
}
