//! Decides which files in a script's folder are left out when the folder is uploaded as a job's
//! code. The rules come from built-in lists, git's ignore files and `.convoyignore` files.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};

use super::secrets::CREDENTIAL_PATTERNS;

/// The file with patterns that only Convoy reads.
const OWN_FILE: &str = ".convoyignore";
const LINE_ENDS: [char; 2] = ['\r', '\n'];

/// Names that are always left out. No `!` pattern can include them.
const ALWAYS_IGNORED: [&str; 4] = [".git", "__pycache__", ".convoy", ".inputs"];

/// A folder that contains one of these is left out. It is a virtual environment, a conda
/// environment, a tool's cache, or holds some job's checkpoints, logs or TensorBoard files.
const FOLDER_MARKERS: [&str; 4] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG", "convoy-owner"];

/// Downloaded models and logs, which are left out unless a `!` pattern includes them.
const OUTPUT_PATTERNS: [&str; 3] = ["*.safetensors", "*.log", "*.out"];

/// What `profile`, `fetch --files` and `data show` write into the project by default. It is left
/// out in the same way.
const RESULT_PATTERNS: [&str; 5] = [
    "*.trace.json",
    "*-[0-9]*-files/",
    "*-training.png",
    "*-validation.png",
    "*-test.png",
];

/// How a file or folder is treated, judging by its path alone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Ignored,
    Credentials,
    /// Code, unless its contents are secret.
    Code,
    /// Code, whatever its contents are.
    Requested,
}

/// The rules that hold in one folder.
#[derive(Clone)]
pub(super) struct IgnoreRules {
    /// Later ones override earlier ones.
    patterns: Vec<Rc<Gitignore>>,
    /// Only a `.convoyignore` overrides these.
    credentials: Option<Rc<Gitignore>>,
    /// Paths to leave out, with symlinks resolved. They include the folders that were already
    /// entered, so that symlinks can't form a loop.
    excluded: Vec<PathBuf>,
}

/// A file with patterns, which are relative to `folder`.
pub(super) struct PatternFile {
    folder: PathBuf,
    path: PathBuf,
}

impl IgnoreRules {
    /// Returns the rules that the folder of `script` inherits from outside. Within a git
    /// repository, they include git's global and per-repository exclude files, and the ignore files
    /// of the parent folders.
    pub(super) fn for_script(script: &Path, excluded: &[PathBuf]) -> Self {
        let mut rules = Self::new(&RESULT_PATTERNS, excluded);
        let credentials = CREDENTIAL_PATTERNS.split_whitespace();
        rules.credentials = parse(Path::new("/"), None, credentials);
        let (repository, parents) = enclosing_folders(script);
        let mut files = repository.map(git_files).unwrap_or_default();
        files.extend(parents.iter().flat_map(|parent| files_in(parent)));
        let inherited = rules.inherit(&files, &parents);
        if inherited.verdict(script, false) != Verdict::Ignored {
            return inherited;
        }
        // The inherited rules ignore the script itself, as `scratch/*` would. Such patterns would
        // exclude all of the code, so drop them. Keep the others, which may still match data and
        // secrets.
        let remaining = files.iter().filter_map(|file| file.read_sparing(script));
        rules.patterns.extend(remaining);
        rules.excluded = inherited.excluded;
        rules
    }

    /// Leaves out [`OUTPUT_PATTERNS`], `patterns` and the `excluded` paths.
    pub(super) fn new(patterns: &[&str], excluded: &[PathBuf]) -> Self {
        let patterns = OUTPUT_PATTERNS.iter().chain(patterns).copied();
        Self {
            patterns: Vec::from_iter(parse(Path::new("/"), None, patterns)),
            credentials: None,
            excluded: Vec::from_iter(excluded.iter().flat_map(|path| path.canonicalize())),
        }
    }

    /// Adds the patterns of `files`, and counts `parents` as entered.
    pub(super) fn inherit(&self, files: &[PatternFile], parents: &[&Path]) -> Self {
        let mut rules = self.clone();
        let patterns = files.iter().filter_map(PatternFile::read);
        rules.patterns.extend(patterns);
        rules.excluded.extend(parents.iter().map(PathBuf::from));
        rules
    }

    /// The rules within `folder`.
    pub(super) fn enter(&self, folder: &Path) -> Self {
        let mut rules = self.clone();
        let files = files_in(folder);
        rules
            .patterns
            .extend(files.iter().filter_map(PatternFile::read));
        rules.excluded.extend(folder.canonicalize());
        rules
    }

    pub(super) fn verdict(&self, path: &Path, is_folder: bool) -> Verdict {
        let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let is_marked = is_folder && FOLDER_MARKERS.iter().any(|name| path.join(name).exists());
        if is_always_ignored(path) || is_marked || self.excluded.contains(&real) {
            return Verdict::Ignored;
        }
        // The innermost ignore file with a matching pattern decides. A "whitelist" pattern is one
        // that starts with `!`; it is a request only if it comes from a `.convoyignore`.
        let innermost_first = self.patterns.iter().rev();
        let mut matches = innermost_first.map(|patterns| patterns.matched(path, is_folder));
        let pattern = matches.find_map(|found| found.inner().copied());
        let request = pattern.filter(|pattern| {
            pattern.is_whitelist() && pattern.from().is_some_and(|file| file.ends_with(OWN_FILE))
        });
        if request.is_some_and(|pattern| may_include_secrets(pattern.original())) {
            return Verdict::Requested;
        }
        if self.names_credentials(path, &real, is_folder) {
            return Verdict::Credentials;
        }
        if pattern.is_some_and(|pattern| !pattern.is_whitelist()) {
            return Verdict::Ignored;
        }
        Verdict::Code
    }

    /// Whether the path has the name of a credentials file. A symlink is also judged by its target
    /// and by the target's folder, as for `.aws/credentials`.
    fn names_credentials(&self, path: &Path, real: &Path, is_folder: bool) -> bool {
        let Some(credentials) = &self.credentials else {
            return false;
        };
        let matches = |path: &Path, is_folder| credentials.matched(path, is_folder).is_ignore();
        let leads_to_credentials = || {
            matches(real, is_folder) || real.parent().is_some_and(|folder| matches(folder, true))
        };
        matches(path, is_folder) || (path.is_symlink() && leads_to_credentials())
    }
}

impl PatternFile {
    fn read(&self) -> Option<Rc<Gitignore>> {
        parse(
            &self.folder,
            Some(&self.path),
            self.text()?.split(LINE_ENDS),
        )
    }

    /// Reads all patterns but those that ignore `script`.
    fn read_sparing(&self, script: &Path) -> Option<Rc<Gitignore>> {
        let spares_script = |line: &&str| {
            let pattern = parse(&self.folder, None, [*line]);
            pattern.is_none_or(|pattern| !pattern.matched(script, false).is_ignore())
        };
        let text = self.text()?;
        let lines = text.split(LINE_ENDS).filter(spares_script);
        parse(&self.folder, Some(&self.path), lines)
    }

    fn text(&self) -> Option<String> {
        self.path.is_file().then(|| read_text(&self.path))
    }
}

/// Whether a `!` pattern is specific enough to include a file with secrets: it must have no
/// wildcard, or be one of the credential patterns. A user who writes `!*.json` probably does not
/// mean to upload the credentials among those files.
fn may_include_secrets(line: &str) -> bool {
    let pattern = line.trim_start_matches('!');
    let mut credentials = CREDENTIAL_PATTERNS.split_whitespace();
    !pattern.contains(['*', '?', '[']) || credentials.any(|known| known == pattern)
}

/// The root of the git repository that has `script`, and the repository's folders above the
/// script's own. They run from the root down, so that inner patterns override outer ones.
pub(super) fn enclosing_folders(script: &Path) -> (Option<&Path>, Vec<&Path>) {
    let folders = Vec::from_iter(script.ancestors().skip(1));
    let Some(depth) = folders.iter().position(|path| path.join(".git").exists()) else {
        return (None, Vec::new());
    };
    let parents = folders[1..=depth].iter().rev().copied();
    (Some(folders[depth]), parents.collect())
}

/// The ignore files that `folder` may have. The later file overrides the earlier.
pub(super) fn files_in(folder: &Path) -> [PatternFile; 2] {
    [".gitignore", OWN_FILE].map(|name| PatternFile {
        folder: folder.to_owned(),
        path: folder.join(name),
    })
}

/// The user's global ignore file, and the `info/exclude` of the repository at `root`.
fn git_files(root: &Path) -> Vec<PatternFile> {
    let mut git_folder = root.join(".git");
    // In a submodule or a linked work tree, `.git` is a file (gitrepository-layout(5)).
    if git_folder.is_file() {
        git_folder = root.join(read_text(&git_folder).trim_start_matches("gitdir:").trim());
        git_folder = git_folder.join(read_text(&git_folder.join("commondir")).trim());
    }
    let paths = gitconfig_excludes_path().into_iter();
    let paths = paths.chain([git_folder.join("info/exclude")]);
    let file = |path| PatternFile {
        folder: root.to_owned(),
        path,
    };
    paths.map(file).collect()
}

/// As in git, invalid patterns are skipped. `source` is the file that has the lines.
fn parse<'a>(
    folder: &Path,
    source: Option<&Path>,
    lines: impl IntoIterator<Item = &'a str>,
) -> Option<Rc<Gitignore>> {
    let mut builder = GitignoreBuilder::new(folder);
    for line in lines {
        let _ = builder.add_line(source.map(Path::to_owned), line);
    }
    builder.build().ok().map(Rc::new)
}

/// Also reads UTF-16, which PowerShell writes. As in git, an unreadable file counts as empty.
pub(super) fn read_text(file: &Path) -> String {
    let bytes = std::fs::read(file).unwrap_or_default();
    let text = convoy_common::document::decode_text(&bytes, "");
    text.unwrap_or_else(|_| String::from_utf8_lossy(&bytes))
        .into_owned()
}

pub(super) fn is_always_ignored(path: &Path) -> bool {
    ALWAYS_IGNORED.iter().any(|name| path.ends_with(name))
}
