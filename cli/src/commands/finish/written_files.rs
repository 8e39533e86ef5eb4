//! Finds the files that the rest of a script wrote, copies them for `convoy fetch`, and keeps them
//! out of the code of later jobs.
//!
//! The worker's preloaded library logs each path that is written; see `log_write` in
//! `worker/python/redirect/redirect.c`. A search for new files would instead have to walk the
//! user's datasets, and would take the user's own edits for outputs.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use convoy_cleanup::names::{COORDINATOR_FOLDER, is_copied_by_drains};
use convoy_cli::failure::{diagnose, emit};
use convoy_cli::formatting::{count, printable};
use convoy_cli::inputs::code_files;
use convoy_common::diagnostic::{Diagnostic, Severity};
use convoy_common::spec::JobSpec;
use convoy_common::units::short_list;
use convoy_output::eprint_line;

use super::script_folder::{ScriptFolder, is_module};
use crate::job_locator::LocatedJob;
use crate::output_files::files_below;
use crate::rest_of_script::KeptFiles;

/// Must match `WRITE_LOG_SETTING` in `worker/python/redirect/table.h`.
const WRITE_LOG_VARIABLE: &str = "CONVOY_WRITE_LOG";
const IGNORE_FILE: &str = ".convoyignore";
/// How far the times of files may be behind this machine's clock, as on a file server.
const MAX_CLOCK_LAG: Duration = Duration::from_secs(2);

pub(super) struct WriteLog {
    file: PathBuf,
    started: SystemTime,
}

/// Regular files, by their absolute paths.
pub(super) struct WrittenFiles(BTreeSet<PathBuf>);

impl WriteLog {
    /// Makes `command` log its writes in the temporary `folder`.
    pub(super) fn start(folder: &Path, command: &mut Command) -> Self {
        let file = folder.join("writes");
        command.env(WRITE_LOG_VARIABLE, &file);
        Self {
            file,
            started: SystemTime::now(),
        }
    }

    pub(super) fn read(&self) -> anyhow::Result<WrittenFiles> {
        let bytes = match fs::read(&self.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            result => result.context("cannot read the list of the script's files")?,
        };
        let entries = bytes
            .split(|byte| *byte == 0)
            .filter(|path| !path.is_empty());
        let logged = BTreeSet::from_iter(entries.map(|path| Path::new(OsStr::from_bytes(path))));
        let mut files = BTreeSet::new();
        let mut searched_folders = BTreeSet::new();
        for path in logged.into_iter().map(normalize) {
            if path.is_dir() {
                files.extend(files_below(&path));
            } else if path.exists() {
                files.insert(path);
            } else {
                searched_folders.extend(path.parent().map(Path::to_owned));
            }
        }
        // A file that is gone may have been renamed by a library that bypasses libc.
        for folder in searched_folders {
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            files.extend(
                entries
                    .map(|entry| entry.path())
                    .filter(|path| !is_module(path)),
            );
        }
        let temporary = self.file.parent().unwrap_or(&self.file);
        files.retain(|path| self.is_modified(path) && !path.starts_with(temporary));
        Ok(WrittenFiles(files))
    }

    /// A database, for example, is opened for writing even if it is only read.
    fn is_modified(&self, path: &Path) -> bool {
        let earliest = self.started - MAX_CLOCK_LAG;
        path.symlink_metadata().is_ok_and(|metadata| {
            metadata.is_file() && metadata.modified().is_ok_and(|time| time >= earliest)
        })
    }
}

impl WrittenFiles {
    /// Names the files, and copies those in the script's folder to `kept`.
    pub(super) fn keep(
        &self,
        job: &LocatedJob,
        spec: &JobSpec,
        folder: &ScriptFolder,
        kept: &KeptFiles,
        first_attempt: SystemTime,
    ) -> anyhow::Result<()> {
        let mut names = Vec::new();
        let mut other_folders = BTreeSet::new();
        for path in self.0.iter().filter(|path| !path.starts_with(&kept.folder)) {
            match path.strip_prefix(&folder.path) {
                Ok(name) if name.iter().any(|part| part == "__pycache__") => {}
                Ok(name) => names.push(name),
                Err(_) => other_folders.extend(path.parent().filter(|path| is_notable(path))),
            }
        }
        // Only the outermost folders are named.
        let is_inner = |path: &Path| {
            path.ancestors()
                .skip(1)
                .any(|up| other_folders.contains(up))
        };
        let outermost = Vec::from_iter(other_folders.iter().filter(|path| !is_inner(path)));
        if !outermost.is_empty() {
            let list = short_list(outermost.iter().map(|path| path.display()));
            eprint_line(printable(&format!(
                "the script wrote files outside its folder, in {list}"
            )));
        }
        if names.is_empty() {
            return Ok(());
        }
        let outputs = BTreeSet::from_iter(names.iter().map(|name| output_root(name, &folder.code)));
        eprint_line(printable(&format!(
            "the script wrote {} in {}: {}",
            count(names.len() as u64, "file"),
            folder.path.display(),
            short_list(outputs.iter().map(|name| name.display()))
        )));
        if let Err(error) = ignore_outputs(&outputs, spec, folder) {
            let warning = diagnose(&error).context("later jobs may take these files for code");
            emit(&warning.with_severity(Severity::Warning));
        }
        copy_files(names, folder, kept, first_attempt)?;
        eprint_line(format_args!(
            "`convoy fetch {} --files` returns a copy",
            job.id
        ));
        if job.work_dir.is_none() {
            eprint_line(format_args!(
                "that copy is in {:?}, which `convoy rm` does not delete",
                kept.folder
            ));
        }
        Ok(())
    }
}

/// Files in `kept` from before `first_attempt` are the training's, and stay.
fn copy_files(
    mut names: Vec<&Path>,
    folder: &ScriptFolder,
    kept: &KeptFiles,
    first_attempt: SystemTime,
) -> anyhow::Result<()> {
    // The job's output folder also holds Convoy's own files, which must not be replaced.
    names.retain(|name| is_copied_by_drains(name, true) && !name.starts_with(COORDINATOR_FOLDER));
    for name in names {
        // A link would not do, since the next run may write to the same file.
        let (source, copy) = (folder.path.join(name), kept.folder.join(name));
        let modified = copy.metadata().and_then(|metadata| metadata.modified());
        if modified.is_ok_and(|time| time < first_attempt) {
            emit(&Diagnostic::note(format!(
                "{name:?} is not copied, because the job has an output file of that name"
            )));
            continue;
        }
        convoy_files::ensure_folder(&copy.with_file_name(""))?;
        convoy_files::replace(&copy, |out| {
            io::copy(&mut File::open(&source)?, out).map(drop)
        })?;
    }
    Ok(())
}

/// Resolves `..`, but otherwise keeps symlinks, so that a file in a linked `out` is in `out`.
fn normalize(path: &Path) -> PathBuf {
    let has_parent = path.components().any(|part| part == Component::ParentDir);
    let resolved = has_parent.then(|| path.canonicalize().ok()).flatten();
    resolved.unwrap_or_else(|| path.components().collect())
}

/// Whether files in this folder may be results, rather than a library's caches or shared memory.
fn is_notable(folder: &Path) -> bool {
    let is_cache = |name: &OsStr| name.as_bytes().starts_with(b".") || name == "__pycache__";
    let is_system = ["/dev", "/proc", "/sys"]
        .iter()
        .any(|root| folder.starts_with(root));
    !is_system && folder != std::env::temp_dir() && !folder.iter().any(is_cache)
}

/// The outermost folder of the file `name` that holds none of the job's `code`, or else the file.
fn output_root<'a>(name: &'a Path, code: &BTreeSet<PathBuf>) -> &'a Path {
    let without_code = name.ancestors().take_while(|path| !code.contains(*path));
    without_code.last().unwrap_or(name)
}

/// Adds those `outputs` to the folder's `.convoyignore` that a new job would take for code.
fn ignore_outputs(
    outputs: &BTreeSet<&Path>,
    spec: &JobSpec,
    folder: &ScriptFolder,
) -> anyhow::Result<()> {
    // This fails if the outputs make the folder too large.
    let next_code = code_files(spec).ok();
    let mut patterns = Vec::new();
    for name in outputs {
        let is_included = next_code.as_ref().is_none_or(|code| code.contains(name));
        if is_included && !folder.code.contains(*name) && !is_module(name) {
            patterns.extend(ignore_pattern(name));
        }
    }
    let file = folder.path.join(IGNORE_FILE);
    let existing = match fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        result => result.with_context(|| format!("cannot read {file:?}"))?,
    };
    // A line with `!` is the user's decision to include the output.
    patterns.retain(|pattern| {
        let mut lines = existing
            .lines()
            .map(|line| line.trim_start_matches(['!', '/']));
        !lines.any(|line| line.trim_end_matches('/') == &pattern[1..])
    });
    if patterns.is_empty() {
        return Ok(());
    }
    let is_complete = existing.is_empty() || existing.ends_with('\n');
    let separator = if is_complete { "" } else { "\n" };
    let appended = File::options().append(true).create(true).open(&file);
    let appended = appended.and_then(|mut out| writeln!(out, "{separator}{}", patterns.join("\n")));
    appended.with_context(|| format!("cannot write {file:?}"))?;
    emit(&Diagnostic::note(printable(&format!(
        "added {} to {IGNORE_FILE}, so that later jobs don't take these files for code",
        short_list(&patterns)
    ))));
    Ok(())
}

/// The line of an ignore file that matches only `name`, if a line can express it.
fn ignore_pattern(name: &Path) -> Option<String> {
    let name = name
        .to_str()
        .filter(|name| !name.contains(char::is_control))?;
    let mut pattern = "/".to_owned();
    for letter in name.chars() {
        if "\\*?[]{} ".contains(letter) {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    Some(pattern)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_named_by_its_outermost_folder_without_code() {
        let code = BTreeSet::from(["", "train.py", "logs", "logs/old.csv"].map(PathBuf::from));
        for (file, root) in [
            ("out/best/model.bin", "out"),
            ("logs/version_1/metrics.csv", "logs/version_1"),
            ("logs/old.csv", "logs/old.csv"),
            ("plot.png", "plot.png"),
        ] {
            assert_eq!(output_root(file.as_ref(), &code), Path::new(root));
        }
        assert_eq!(ignore_pattern("a [1]".as_ref()).unwrap(), r"/a\ \[1\]");
    }

    #[test]
    fn renamed_files_count_as_written_and_unchanged_ones_do_not() {
        let (temporary, project) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let path = |name: &str| project.path().join(name);
        let log = WriteLog::start(temporary.path(), &mut Command::new("python"));
        fs::create_dir(path("out")).unwrap();
        fs::create_dir(path("renamed")).unwrap();
        for name in ["edited.yaml", "plot.png", "out/model.bin", "renamed/a.json"] {
            fs::write(path(name), "").unwrap();
        }
        let database = File::create(path("data.db")).unwrap();
        database.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let logged = ["./plot.png", "data.db", "out/.tmp1", "renamed"];
        let logged = logged.map(|name| format!("{}\0", path(name).display()));
        fs::write(&log.file, logged.concat()).unwrap();
        let expected = ["plot.png", "out/model.bin", "renamed/a.json"].map(path);
        assert_eq!(log.read().unwrap().0, BTreeSet::from(expected));
    }
}
