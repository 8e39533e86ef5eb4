//! Decides which entries of a script's folder are not code.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use ignore::gitignore::{Gitignore, GitignoreBuilder};

/// Files with patterns; the later one overrides the earlier.
const IGNORE_FILES: [&str; 2] = [".gitignore", ".convoyignore"];

/// Names that no pattern brings back.
const ALWAYS_IGNORED: [&str; 4] = [".git", "__pycache__", ".convoy", ".inputs"];

/// A folder with one of these is a virtual environment, a conda environment, a tool's cache, or the
/// folder of any job's checkpoints, logs or TensorBoard files.
const FOLDER_MARKERS: [&str; 4] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG", "convoy-owner"];

/// Fetched models, logs and credentials. A pattern with `!` brings them back.
const DEFAULT_PATTERNS: [&str; 8] = [
    "*.safetensors",
    "*.log",
    "*.out",
    "*.key",
    "*.token",
    "*.pem",
    ".credentials",
    ".env",
];

/// The rules that hold in one folder.
#[derive(Clone)]
pub(super) struct IgnoreRules {
    /// Later ones override earlier ones.
    patterns: Vec<Rc<Gitignore>>,
    /// Real paths. They include the folders that were entered, so that links can't form a loop.
    excluded: Vec<PathBuf>,
}

impl IgnoreRules {
    /// The rules that reach the folder of `script` from outside. Within a git repository, they
    /// include those of the parent folders.
    pub(super) fn for_script(script: &Path, excluded: &[PathBuf]) -> Self {
        let defaults = Self {
            patterns: Vec::from_iter(parse(Path::new("/"), DEFAULT_PATTERNS)),
            excluded: Vec::from_iter(excluded.iter().flat_map(|path| path.canonicalize())),
        };
        let folders = Vec::from_iter(script.ancestors().skip(1));
        let root = folders.iter().position(|path| path.join(".git").exists());
        let parents = folders.iter().skip(1).take(root.unwrap_or(0)).rev();
        let inherited = parents.fold(defaults.clone(), |rules, parent| rules.enter(parent));
        // A repository that ignores the script itself, as with `scratch/*`, says nothing about it.
        match inherited.ignores(script, false) {
            true => defaults,
            false => inherited,
        }
    }

    /// The rules within `folder`.
    pub(super) fn enter(&self, folder: &Path) -> Self {
        let mut rules = self.clone();
        for file in IGNORE_FILES.map(|name| folder.join(name)) {
            if file.is_file() {
                rules
                    .patterns
                    .extend(parse(folder, read_text(&file).split(['\r', '\n'])));
            }
        }
        rules.excluded.extend(folder.canonicalize());
        rules
    }

    pub(super) fn ignores(&self, path: &Path, is_folder: bool) -> bool {
        let innermost_first = self.patterns.iter().rev();
        let verdict = innermost_first
            .map(|patterns| patterns.matched(path, is_folder))
            .find(|verdict| !verdict.is_none());
        verdict.is_some_and(|verdict| verdict.is_ignore())
            || is_always_ignored(path)
            || (is_folder && FOLDER_MARKERS.iter().any(|name| path.join(name).exists()))
            || (path.canonicalize()).is_ok_and(|real| self.excluded.contains(&real))
    }
}

/// As in git, invalid patterns are skipped.
fn parse<'a>(folder: &Path, lines: impl IntoIterator<Item = &'a str>) -> Option<Rc<Gitignore>> {
    let mut builder = GitignoreBuilder::new(folder);
    for line in lines {
        let _ = builder.add_line(None, line);
    }
    builder.build().ok().map(Rc::new)
}

/// Also reads UTF-16, which PowerShell writes. As in git, an unreadable file has no patterns.
fn read_text(file: &Path) -> String {
    let bytes = std::fs::read(file).unwrap_or_default();
    let text = convoy_common::document::decode_text(&bytes, "");
    text.unwrap_or_else(|_| String::from_utf8_lossy(&bytes))
        .into_owned()
}

pub(super) fn is_always_ignored(path: &Path) -> bool {
    ALWAYS_IGNORED.iter().any(|name| path.ends_with(name))
}
