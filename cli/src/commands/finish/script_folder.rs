//! Chooses the folder in which the rest of a script runs.
//!
//! **Invariant:** it is never a copy in a cache or a temporary folder, where the script's files
//! would be lost.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use anyhow::{Context, bail};
use convoy_cli::formatting::printable;
use convoy_cli::inputs::{TemporaryCode, code_files};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::JobSpec;
use convoy_inputs::{MAX_CODE_BYTES, PinnedFiles, write_code_file};
use convoy_setup::commands::shell_quote;

use crate::job_locator::LocatedJob;
use crate::replay_worker::LocalInputs;

pub(super) struct ScriptFolder {
    /// Absolute, and without symlinks.
    pub(super) path: PathBuf,
    /// The files of the code that runs, and the folders that hold them, relative to `path`.
    pub(super) code: BTreeSet<PathBuf>,
    _snapshot: Option<TemporaryCode>,
}

impl ScriptFolder {
    /// Points `spec` and the worker's `command` to the folder.
    pub(super) fn prepare(
        job: &LocatedJob,
        inputs: &LocalInputs,
        spec: &mut JobSpec,
        command: &mut Command,
    ) -> anyhow::Result<Self> {
        let python = spec.python.as_mut().context("the job has no script")?;
        let path = inputs.script_folder.clone();
        let mut path = path.context("the job has no code")?;
        let mut pinned = inputs.pinned_code.as_deref();
        // The job's own folder is not on this machine, so only the cached copy is left.
        if let Some(files) = pinned.take_if(|_| path == python.code_folder()) {
            path = absolute(format!("{}-code", job.id))?;
            write_code(files, &path)?;
        }
        let path = path
            .canonicalize()
            .with_context(|| format!("cannot open {path:?}"))?;
        python.move_to(&path);

        let mut snapshot = None;
        let names = match pinned {
            Some(files) => {
                let entries = files.list().entries();
                Vec::from_iter(entries.map(|(_, entry)| entry.name.to_owned()))
            }
            // Pin the folder as it is now, since only a worker with pinned code logs its writes.
            None => {
                let copy = TemporaryCode::stage(&code_files(spec)?, &mut spec.clone(), command)?;
                Vec::from_iter(snapshot.insert(copy).file_names().map(Path::to_owned))
            }
        };
        command.current_dir(&path);
        let code = names.iter().flat_map(|name| name.ancestors());
        Ok(Self {
            path,
            code: code.map(Path::to_owned).collect(),
            _snapshot: snapshot,
        })
    }
}

/// Writes those of the job's files that `folder` lacks. Fails if it has other code, as from another
/// cluster's job with the same id.
fn write_code(files: &PinnedFiles, folder: &Path) -> anyhow::Result<()> {
    for (_, entry) in files.list().entries() {
        let path = folder.join(entry.name);
        if entry.kind.content().is_none() {
            continue;
        }
        let bytes = files.read(entry.name, MAX_CODE_BYTES);
        let bytes = bytes.with_context(|| format!("cannot read the job's {:?}", entry.name))?;
        if !path.exists() {
            write_code_file(&path, &bytes).with_context(|| format!("cannot write {path:?}"))?;
        } else if is_module(&path) && fs::read(&path).ok() != Some(bytes) {
            let headline = format!("{path:?} is not the job's version of that file");
            let folder = printable(&shell_quote(&folder.to_string_lossy()));
            let hint = format!("move that folder away, or run it as it is with --code {folder}");
            bail!(Diagnostic::error(Code::CHANGED_CODE, headline).hint(hint));
        }
    }
    Ok(())
}

pub(super) fn is_module(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "py")
}
