//! `cargo xtask test --since COMMIT`: finds the tests and slow steps that a change affects.
//!
//! Each submodule has a table of path prefixes, in which the first matching row decides. A path
//! without a row, such as `Cargo.toml`, affects everything.

mod areas;
mod long_steps;
mod suites;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::areas::Area;
use super::long::LongStep;
use super::selection::Scope;
use super::suites::{SUITES_PACKAGE, Suite};
use crate::workspace::Workspace;

const PYTHON_TESTS_FOLDER: &str = "worker/python/tests/";

/// Rows of a path prefix and what a change below it affects.
type Table<T> = [(&'static str, &'static [T])];

/// Something that must run, with one of the changed files that affect it.
#[derive(Debug)]
pub(super) struct Affected<'a, T> {
    pub(super) item: T,
    pub(super) cause: &'a str,
}

/// The files that changed since a commit.
pub(super) struct Changes {
    paths: Vec<String>,
}

impl Changes {
    /// Includes uncommitted and untracked files, and both paths of a moved file.
    pub(super) fn since(workspace: &Workspace, commit: &str) -> Result<Self> {
        let diff = ["diff", "-z", "--name-only", "--no-renames"];
        let diff = [&diff[..], &["--end-of-options", commit, "--"]].concat();
        let mut paths = workspace.git_paths(&diff).with_context(|| {
            format!("cannot list the changes since {commit:?} (--since needs a commit)")
        })?;
        paths.extend(workspace.git_paths(&["ls-files", "-z", "--others", "--exclude-standard"])?);
        paths.retain(|path| !is_only_read_by_people(path));
        Ok(Self { paths })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// The affected crates, and the affected suites that have no areas.
    pub(super) fn scopes(&self, workspace: &Workspace) -> Vec<Affected<'_, Scope>> {
        let suites = Suite::value_variants().iter().copied().map(Scope::Suite);
        let packages = workspace.packages.iter();
        let crates = packages.map(|package| Scope::Crate(package.name.clone()));
        let candidates = Vec::from_iter(suites.chain(crates));
        let mut affected = self.affected(&candidates, |path| {
            let mut scopes = suites::affected_by(path);
            if let Some(package) = workspace.package_of(Path::new(path))
                && package.name != SUITES_PACKAGE
            {
                scopes.push(Scope::Crate(package.name.clone()));
            }
            scopes
        });
        let all_crates = Scope::Suite(Suite::UnitTests);
        if affected.iter().any(|scope| scope.item == all_crates) {
            affected.retain(|scope| matches!(scope.item, Scope::Suite(_)));
        }
        affected
    }

    pub(super) fn areas(&self) -> Vec<Affected<'_, Area>> {
        self.affected(Area::all(), areas::affected_by)
    }

    /// The affected ones among `candidates`.
    pub(super) fn long_steps(&self, candidates: &[LongStep]) -> Vec<Affected<'_, LongStep>> {
        self.affected(candidates, |path| {
            let mut steps = long_steps::affected_by(path);
            // Only the areas decide about this step.
            steps.retain(|step| *step != LongStep::ProcessTests);
            if !areas::affected_by(path).is_empty() {
                steps.push(LongStep::ProcessTests);
            }
            steps
        })
    }

    fn affected<T: Clone + PartialEq>(
        &self,
        candidates: &[T],
        affected_by: impl Fn(&str) -> Vec<T>,
    ) -> Vec<Affected<'_, T>> {
        let items_of_paths = Vec::from_iter(self.paths.iter().map(|path| affected_by(path)));
        let mut affected = Vec::new();
        for candidate in candidates {
            let mut items = items_of_paths.iter();
            if let Some(index) = items.position(|items| items.contains(candidate)) {
                affected.push(Affected {
                    item: candidate.clone(),
                    cause: &self.paths[index],
                });
            }
        }
        affected
    }
}

/// What the first matching row of `table` lists for `path`.
fn look_up<T>(table: &Table<T>, path: &str) -> Option<&'static [T]> {
    let row = table.iter().find(|(prefix, _)| path.starts_with(prefix));
    row.map(|(_, items)| *items)
}

/// Whether only the linters check `path`. Tests execute the commands in the README, in the manual
/// and in the examples.
fn is_only_read_by_people(path: &str) -> bool {
    let may_be_executed =
        path == "README.md" || path.starts_with("docs/") || path.starts_with("deploy/examples/");
    let is_text = path.ends_with(".md") || path.starts_with("LICENSE");
    is_text && !may_be_executed
}

/// Whether `path` holds tests of a crate, and so is no part of any program.
fn is_unit_test(path: &str) -> bool {
    let is_in_suite = path.starts_with("tests/");
    let is_test = path.ends_with("/tests.rs") || path.contains("/tests/");
    is_test && !is_in_suite
}
