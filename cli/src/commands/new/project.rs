//! Finds the project around a script in a subfolder. `python src/train.py` runs in the current
//! folder, so that folder becomes `python.project` if anything shows that the script belongs to it.

use std::fs;
use std::path::{Component, Path, PathBuf};

use convoy_cli::failure::{diagnose, emit};
use convoy_cli::formatting::printable;
use convoy_cli::inputs::code_files;
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::spec::JobSpec;

/// A folder with one of these is the root of a project.
const ROOT_MARKERS: [&str; 9] = [
    ".project-root",
    "pyproject.toml",
    "setup.py",
    "setup.cfg",
    "requirements.txt",
    "configs",
    "config",
    "conf",
    ".git",
];

/// Whether the current folder should be the project of `draft`, which has none. Prints why.
pub(super) fn is_current_folder(draft: &JobSpec) -> anyhow::Result<bool> {
    let Some(python) = &draft.python else {
        return Ok(false);
    };
    let current = std::env::current_dir()?.canonicalize()?;
    let script_folder = python.code_folder().canonicalize()?;
    let is_inside = script_folder != current && script_folder.starts_with(&current);
    if !is_inside || is_shared_folder(&current) {
        return Ok(false);
    }
    let source = fs::read(&python.script)?;
    let source = String::from_utf8_lossy(&source);
    let folders = Folders {
        current: &current,
        script: &script_folder,
    };
    let Some(reason) = folders.evidence(&source, &python.arguments) else {
        return Ok(false);
    };
    let mut with_project = draft.clone();
    if let Some(python) = &mut with_project.python {
        python.project = Some(current);
    }
    if let Err(error) = code_files(&with_project) {
        let headline = format!(
            "the job gets only the script's folder and runs in it, although {}",
            printable(&reason)
        );
        let warning = diagnose(&error).context(headline);
        let warning = warning.hint("then pass --set python.project=.");
        emit(&warning.with_severity(Severity::Warning));
        return Ok(false);
    }
    emit(&Diagnostic::note(format!(
        "the current folder is the job's code and working directory (python.project), because {}",
        printable(&reason)
    )));
    Ok(true)
}

/// Suggests `python.project` for a failure that a missing file or module may have caused, if the
/// job would not run in the current folder.
pub(super) fn with_hint(error: anyhow::Error, draft: &JobSpec) -> anyhow::Error {
    let Some(python) = draft.python.as_ref().filter(|it| it.project.is_none()) else {
        return error;
    };
    let folder = python.code_folder().canonicalize().unwrap_or_default();
    let current = std::env::current_dir().and_then(fs::canonicalize);
    let failure = diagnose(&error);
    let may_lack_files = [Code::SCRIPT_EXCEPTION, Code::MISSING_MODULE].contains(&failure.code);
    let has_hint = |hint: &String| hint.contains("python.project");
    let is_elsewhere = current.is_ok_and(|current| current != folder);
    if !is_elsewhere || !may_lack_files || failure.hints.iter().any(has_hint) {
        return error;
    }
    let hint = format!(
        "the job has only the folder {}, and runs in it; if the script needs more, pass --set \
         python.project=FOLDER",
        printable(&folder.to_string_lossy())
    );
    failure.hint(hint).into()
}

/// Whether `folder` holds much more than one project, whatever its files suggest.
fn is_shared_folder(folder: &Path) -> bool {
    let shared = [std::env::home_dir(), Some(std::env::temp_dir())];
    let mut shared = shared.into_iter().flatten().flat_map(fs::canonicalize);
    folder.parent().is_none() || shared.any(|shared| shared.starts_with(folder))
}

struct Folders<'a> {
    current: &'a Path,
    /// Inside `current`.
    script: &'a Path,
}

impl Folders<'_> {
    /// Says what ties the script to the current folder, if anything does.
    fn evidence(&self, source: &str, arguments: &[String]) -> Option<String> {
        let is_outer_module =
            |name: &&str| has_module(self.current, name) && !has_module(self.script, name);
        if let Some(name) = imported_packages(source).find(is_outer_module) {
            return Some(format!("the script imports {name}"));
        }
        let values = arguments.iter().flat_map(|argument| argument.split('='));
        let mut texts = values.chain(source.split(['"', '\'']));
        if let Some(path) = texts.find(|text| self.is_outer_path(Path::new(text))) {
            return Some(format!("the script uses {path}"));
        }
        // A clone is a project of its own, wherever it lies.
        if self.script.join(".git").exists() {
            return None;
        }
        let mut markers = ROOT_MARKERS.iter();
        let marker = markers.find(|name| self.current.join(name).exists())?;
        Some(format!("the current folder has {marker}"))
    }

    /// Whether this relative path exists only if it starts at the current folder.
    fn is_outer_path(&self, path: &Path) -> bool {
        let path = PathBuf::from_iter(path.components().filter(|part| *part != Component::CurDir));
        let leads_down = matches!(path.components().next(), Some(Component::Normal(_)));
        leads_down && self.current.join(&path).exists() && !self.script.join(&path).exists()
    }
}

/// The first name of each line that begins with `import` or `from`.
fn imported_packages(source: &str) -> impl Iterator<Item = &str> {
    let imports = source.lines().map(str::trim_start).filter_map(|line| {
        line.strip_prefix("import ")
            .or_else(|| line.strip_prefix("from "))
    });
    let names = imports.filter_map(|rest| rest.split([' ', '.', ',']).next());
    names.filter(|name| !name.is_empty())
}

/// A folder without Python files, such as `wandb` with its logs, is no module.
fn has_module(folder: &Path, name: &str) -> bool {
    let is_python = |path: PathBuf| path.extension().is_some_and(|ending| ending == "py");
    let mut entries = fs::read_dir(folder.join(name))
        .into_iter()
        .flatten()
        .flatten();
    folder.join(format!("{name}.py")).is_file() || entries.any(|entry| is_python(entry.path()))
}
