//! The Python and JavaScript files of the tree, and which of them are exempt from the linters.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use convoy_setup::commands;

/// One path on each line; `#` begins a comment.
pub(super) const EXEMPT: &str = "tests/lint/exempt.txt";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Language {
    Python,
    JavaScript,
}

impl Language {
    fn from_path(path: &str) -> Option<Self> {
        match path.rsplit_once('.')?.1 {
            "py" | "pyi" => Some(Self::Python),
            "js" | "mjs" | "cjs" => Some(Self::JavaScript),
            _ => None,
        }
    }
}

/// Paths from the root of the tree.
#[derive(Debug)]
pub(super) struct Scripts {
    found: BTreeSet<String>,
    exempt: BTreeSet<String>,
}

impl Scripts {
    /// Fails if the list of exempt files has grown, or names a file that is gone: a new file of
    /// that name would be exempt.
    pub(super) fn find(root: &Path) -> Result<Self> {
        let mut found = BTreeSet::new();
        collect(root, "", &mut found)?;
        let list = fs::read_to_string(root.join(EXEMPT));
        let exempt = entries(&list.with_context(|| format!("cannot read {EXEMPT}"))?);
        let gone: Vec<_> = exempt.difference(&found).collect();
        ensure!(
            gone.is_empty(),
            "{gone:?} are gone: remove them from {EXEMPT}"
        );
        for earlier in committed_lists(root) {
            let added: Vec<_> = exempt.difference(&earlier).collect();
            ensure!(
                added.is_empty(),
                "{EXEMPT} may only shrink: remove {added:?} from it, and mend what the linters find"
            );
        }
        Ok(Self { found, exempt })
    }

    pub(super) fn is_exempt(&self, path: &str) -> bool {
        self.exempt.contains(path)
    }

    /// The files that are not exempt.
    pub(super) fn all(&self, language: Language) -> impl Iterator<Item = &str> {
        let linted = self.found.difference(&self.exempt).map(String::as_str);
        linted.filter(move |path| Language::from_path(path) == Some(language))
    }

    /// The same without tests and the scripts that they run.
    pub(super) fn sources(&self, language: Language) -> impl Iterator<Item = &str> {
        let is_for_tests = |part| matches!(part, "tests" | "testdata");
        self.all(language)
            .filter(move |path| !path.split('/').any(is_for_tests))
    }
}

fn entries(list: &str) -> BTreeSet<String> {
    let lines = list.lines().map(str::trim);
    let paths = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    paths.map(str::to_owned).collect()
}

/// Every version of the list in git's history; none in a tree without one.
fn committed_lists(root: &Path) -> Vec<BTreeSet<String>> {
    let git = |arguments: &[&str]| {
        let mut git = Command::new("git");
        commands::capture(git.args(arguments).current_dir(root), "git").ok()
    };
    let commits = git(&["log", "--format=%H", "--", EXEMPT]).unwrap_or_default();
    let lists = commits
        .lines()
        .filter_map(|commit| git(&["show", &format!("{commit}:./{EXEMPT}")]));
    lists.map(|list| entries(&list)).collect()
}

fn collect(root: &Path, prefix: &str, found: &mut BTreeSet<String>) -> Result<()> {
    let folder = root.join(prefix);
    let entries = fs::read_dir(&folder);
    for entry in entries.with_context(|| format!("cannot list {}", folder.display()))? {
        let entry = entry?;
        let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let kind = entry.file_type()?;
        if kind.is_dir() && !is_installed_or_built(&path, &entry.path()) {
            collect(root, &format!("{path}/"), found)?;
        } else if kind.is_file() && Language::from_path(&path).is_some() {
            found.insert(path);
        }
    }
    Ok(())
}

fn is_installed_or_built(path: &str, folder: &Path) -> bool {
    let is_hidden = path.starts_with('.') && !path.starts_with(".ci");
    let is_python_environment = folder.join("pyvenv.cfg").exists();
    is_hidden || is_python_environment || path == "target" || folder.ends_with("node_modules")
}
