//! The Python and JavaScript files of the tree, and which of them are exempt from the linters.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use convoy_setup::commands;

use crate::git;

/// The list of exempt files, with one path per line. `#` begins a comment.
pub(super) const EXEMPT_LIST: &str = "tests/lint/exempt.txt";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Language {
    Python,
    JavaScript,
}

impl Language {
    fn from_path(path: &str) -> Option<Self> {
        match path.rsplit_once('.')?.1 {
            "py" | "pyi" | "ipynb" => Some(Self::Python),
            "js" | "mjs" | "cjs" => Some(Self::JavaScript),
            _ => None,
        }
    }
}

/// The repository's scripts, as paths relative to its root.
#[derive(Debug)]
pub(super) struct Scripts {
    paths: BTreeSet<String>,
    exempt: BTreeSet<String>,
}

impl Scripts {
    /// Finds all scripts under `root`.
    ///
    /// # Errors
    /// - If the exempt list names a missing file: a new file with that name would be exempt too.
    /// - If the list has an entry that any committed version of it lacks: it may only shrink. The
    ///   new path of a moved file is allowed once the move is committed.
    pub(super) fn find(root: &Path) -> Result<Self> {
        let mut paths = BTreeSet::new();
        collect(root, "", &mut paths)?;
        let list = fs::read_to_string(root.join(EXEMPT_LIST));
        let exempt = parse_list(&list.with_context(|| format!("cannot read {EXEMPT_LIST}"))?);
        let missing: Vec<_> = exempt.difference(&paths).collect();
        ensure!(
            missing.is_empty(),
            "{missing:?} no longer exist: remove them from {EXEMPT_LIST}"
        );
        for earlier_list in committed_lists(root) {
            // An entry is not new if the earlier list has the file under a former path.
            let is_new = |path: &&String| earlier_list.is_disjoint(&former_paths(root, path));
            let added: Vec<_> = exempt.difference(&earlier_list).filter(is_new).collect();
            ensure!(
                added.is_empty(),
                "{EXEMPT_LIST} may only shrink: remove {added:?} from it, and fix what the \
                 linters find"
            );
        }
        Ok(Self { paths, exempt })
    }

    pub(super) fn is_exempt(&self, path: &str) -> bool {
        self.exempt.contains(path)
    }

    /// The files that are not exempt.
    pub(super) fn all(&self, language: Language) -> impl Iterator<Item = &str> {
        let linted = self.paths.difference(&self.exempt).map(String::as_str);
        linted.filter(move |path| Language::from_path(path) == Some(language))
    }

    /// Like [`Self::all`], but without tests and the scripts that they run.
    pub(super) fn sources(&self, language: Language) -> impl Iterator<Item = &str> {
        let is_for_tests = |part| matches!(part, "tests" | "testdata");
        self.all(language)
            .filter(move |path| !path.split('/').any(is_for_tests))
    }
}

fn parse_list(list: &str) -> BTreeSet<String> {
    let lines = list.lines().map(str::trim);
    let paths = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    paths.map(str::to_owned).collect()
}

/// Every committed version of the exempt list. Empty if there is no git history.
fn committed_lists(root: &Path) -> Vec<BTreeSet<String>> {
    let commits = git(root, &["log", "--format=%H", "--", EXEMPT_LIST]).unwrap_or_default();
    let lists = commits
        .lines()
        .filter_map(|commit| git(root, &["show", &format!("{commit}:./{EXEMPT_LIST}")]));
    lists.map(|list| parse_list(&list)).collect()
}

/// The paths that a file had before it was moved. A copy has none.
fn former_paths(root: &Path, path: &str) -> BTreeSet<String> {
    let log = ["log", "--follow", "--name-status", "--format=", "--", path];
    let changes = git(root, &log).unwrap_or_default();
    // Changes are listed newest first, back to where the file was added (`A`) or copied (`C`). A
    // move is listed as `R100<tab>FROM<tab>TO`.
    let changes = changes
        .lines()
        .take_while(|line| !line.starts_with(['A', 'C']));
    let moves = changes.filter_map(|line| line.strip_prefix('R')?.split('\t').nth(1));
    moves.map(str::to_owned).collect()
}

fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    commands::capture(git::command(root).args(arguments), "git").ok()
}

/// Recursively adds the scripts in the folder `prefix`, which is empty or ends with a slash.
fn collect(root: &Path, prefix: &str, paths: &mut BTreeSet<String>) -> Result<()> {
    let folder = root.join(prefix);
    let entries = fs::read_dir(&folder);
    for entry in entries.with_context(|| format!("cannot list {}", folder.display()))? {
        let entry = entry?;
        let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let kind = entry.file_type()?;
        if kind.is_dir() && !is_installed_or_built(&path, &entry.path()) {
            collect(root, &format!("{path}/"), paths)?;
        } else if kind.is_file() && Language::from_path(&path).is_some() {
            paths.insert(path);
        }
    }
    Ok(())
}

fn is_installed_or_built(path: &str, folder: &Path) -> bool {
    let is_hidden = path.starts_with('.') && !path.starts_with(".ci");
    let is_python_environment = folder.join("pyvenv.cfg").exists();
    is_hidden || is_python_environment || path == "target" || folder.ends_with("node_modules")
}
