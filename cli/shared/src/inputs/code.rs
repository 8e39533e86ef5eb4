//! Collects the code of a job with a Python script on this machine.

use std::path::Path;

use anyhow::Context;
use convoy_common::spec::JobSpec;
use convoy_inputs::{CodeFiles, PinnedFiles, Progress, Store};
use tempfile::TempDir;

/// Lists the code of a spec with `[python]`, whose paths must be absolute.
///
/// # Errors
/// If the script is missing, or its folder is too large.
pub fn code_files(spec: &JobSpec) -> anyhow::Result<CodeFiles> {
    CodeFiles::find(spec, &[Store::for_user().folder()]).context("python.script can't be used")
}

/// Copies the code into a temporary store, so that files may change during the upload.
pub(super) fn copy_code(
    spec: &JobSpec,
    folder: &Path,
    print_line: &dyn Fn(&str),
) -> anyhow::Result<(PinnedFiles, TempDir)> {
    let mut spec = spec.clone();
    spec.resolve_paths(folder);
    let code = code_files(&spec)?;
    for note in code.notes() {
        print_line(&note);
    }
    let temporary = tempfile::tempdir().context("cannot make a temporary folder")?;
    let store = Store::new(temporary.path().into(), None);
    let (list, _) = code.import(&store, &Progress::default())?;
    Ok((PinnedFiles::new(list, store, folder.into()), temporary))
}
