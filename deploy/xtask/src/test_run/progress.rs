//! Records what has passed in a long run, so that an interrupted run can be continued.
//!
//! **Invariant:** a result is recorded and reused only while the source tree and the settings are
//! those with which the run began.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use convoy_output::eprint_line;

use crate::workspace::Workspace;

/// The tests and steps that have passed on the current tree, by name.
pub(super) struct Progress<'a> {
    workspace: &'a Workspace,
    tree_hash: u64,
    /// Stays set when an edit is undone, since programs may have been built with the edit.
    was_tree_edited: AtomicBool,
    /// Has one name per line.
    file: PathBuf,
    passed_earlier: BTreeSet<String>,
}

impl<'a> Progress<'a> {
    /// Reads the record of earlier runs. `settings` describes all else that results depend on.
    pub(super) fn open(workspace: &'a Workspace, settings: &str) -> Result<Self> {
        let tree_hash = hash_tree(workspace)?;
        let mut hasher = DefaultHasher::new();
        (tree_hash, settings).hash(&mut hasher);
        let folder = workspace.target.join("passed");
        fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let file = folder.join(format!("{:016x}", hasher.finish()));
        let text = match fs::read(&file) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error).context(format!("cannot read {}", file.display())),
        };
        Ok(Self {
            workspace,
            tree_hash,
            was_tree_edited: AtomicBool::new(false),
            file,
            passed_earlier: parse_names(&text),
        })
    }

    /// Deletes the record, so that everything runs again.
    pub(super) fn clear(&mut self) -> Result<()> {
        self.passed_earlier.clear();
        fs::write(&self.file, "").with_context(|| format!("cannot clear {}", self.file.display()))
    }

    /// The names of what need not run again. This reads the whole tree, to notice edits.
    pub(super) fn passed_earlier(&self) -> BTreeSet<String> {
        if !self.is_tree_unchanged() {
            return BTreeSet::new();
        }
        self.passed_earlier.clone()
    }

    /// Records that `name` has passed. If that fails, it warns, and the run goes on.
    pub(super) fn record_pass(&self, name: &str) {
        if !self.is_tree_unchanged() {
            eprint_line(format_args!(
                "warning: the source tree changed during this run, so a later run will repeat {name}"
            ));
        } else if let Err(error) = append_name(&self.file, name) {
            eprint_line(format_args!(
                "warning: cannot write {}, so a later run will repeat {name}: {error}",
                self.file.display()
            ));
        }
    }

    /// Notices edits that are in the tree now. Call it before and after a build.
    pub(super) fn check_for_edits(&self) {
        let is_same = hash_tree(self.workspace).is_ok_and(|hash| hash == self.tree_hash);
        if !is_same {
            self.was_tree_edited.store(true, Ordering::Relaxed);
        }
    }

    fn is_tree_unchanged(&self) -> bool {
        self.check_for_edits();
        !self.was_tree_edited.load(Ordering::Relaxed)
    }
}

/// Ends each name in the record. A line without it was cut off by a crash.
const END_OF_NAME: &str = " passed";

fn parse_names(text: &str) -> BTreeSet<String> {
    let names = text
        .lines()
        .filter_map(|line| line.strip_suffix(END_OF_NAME));
    names.map(str::to_owned).collect()
}

fn append_name(path: &Path, name: &str) -> std::io::Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    // The line break comes first, so that the name is never appended to an incomplete line.
    file.write_all(format!("\n{name}{END_OF_NAME}").as_bytes())?;
    // The interruption may be a shutdown of the machine.
    file.sync_all()
}

/// Hashes the names, permissions and contents of the source files. A commit changes none of these.
fn hash_tree(workspace: &Workspace) -> Result<u64> {
    let mut hasher = DefaultHasher::new();
    for name in workspace.source_files()? {
        let path = workspace.root.join(&name);
        let mut hash_file = || -> std::io::Result<()> {
            let mode = fs::metadata(&path)?.permissions().mode();
            (&name, mode, fs::read(&path)?).hash(&mut hasher);
            Ok(())
        };
        hash_file().with_context(|| format!("cannot read {name}"))?;
    }
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::git;

    /// A repository with the uncommitted file `source`, in which the test `a` has passed.
    fn tree_with_a_pass() -> (TempDir, Workspace) {
        let tree = tempfile::tempdir().unwrap();
        git::run_in_test(tree.path(), "init");
        fs::write(tree.path().join(".gitignore"), "/target").unwrap();
        fs::write(tree.path().join("source"), "1").unwrap();
        let workspace = Workspace::at(tree.path().to_owned());
        open(&workspace).record_pass("a");
        (tree, workspace)
    }

    fn open(workspace: &Workspace) -> Progress<'_> {
        Progress::open(workspace, "").unwrap()
    }

    #[test]
    fn pass_counts_on_the_same_tree_also_after_a_commit() {
        let (tree, workspace) = tree_with_a_pass();
        git::run_in_test(tree.path(), "add source");
        git::run_in_test(tree.path(), "commit -m a");
        assert!(open(&workspace).passed_earlier().contains("a"));
        assert!(!open(&workspace).passed_earlier().contains("b"));
    }

    #[test]
    fn pass_does_not_count_after_an_edit_or_with_other_settings() {
        let (tree, workspace) = tree_with_a_pass();
        assert!(
            !Progress::open(&workspace, "x")
                .unwrap()
                .passed_earlier()
                .contains("a")
        );
        fs::write(tree.path().join("source"), "2").unwrap();
        assert!(!open(&workspace).passed_earlier().contains("a"));
    }

    #[test]
    fn edit_during_a_run_stops_both_recording_and_reuse() {
        let (tree, workspace) = tree_with_a_pass();
        let progress = open(&workspace);
        fs::write(tree.path().join("source"), "2").unwrap();
        assert!(!progress.passed_earlier().contains("a"));
        progress.record_pass("b");
        assert!(!open(&workspace).passed_earlier().contains("b"));
        fs::write(tree.path().join("source"), "1").unwrap();
        assert!(!open(&workspace).passed_earlier().contains("b"));
    }

    #[test]
    fn nothing_is_recorded_after_a_build_with_an_edit_that_was_undone() {
        let (tree, workspace) = tree_with_a_pass();
        let progress = open(&workspace);
        fs::write(tree.path().join("source"), "2").unwrap();
        progress.check_for_edits();
        fs::write(tree.path().join("source"), "1").unwrap();
        progress.record_pass("b");
        assert!(!open(&workspace).passed_earlier().contains("b"));
    }

    #[test]
    fn cleared_record_stays_empty_for_the_next_run() {
        let (_tree, workspace) = tree_with_a_pass();
        let mut progress = open(&workspace);
        progress.clear().unwrap();
        assert!(!progress.passed_earlier().contains("a"));
        assert!(!open(&workspace).passed_earlier().contains("a"));
    }

    #[test]
    fn line_that_a_crash_cut_off_is_no_pass_and_spoils_no_other() {
        let (_tree, workspace) = tree_with_a_pass();
        let progress = open(&workspace);
        fs::write(&progress.file, "\na passed\nb").unwrap();
        progress.record_pass("c");
        let names = Vec::from_iter(open(&workspace).passed_earlier());
        assert_eq!(names, ["a", "c"]);
    }
}
