//! Runs the unit tests of the Python worker, which are in `worker/python/tests`.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use anyhow::{Context, Result};

use super::selection::SLOW_PREFIX;
use super::suites::Suite;
use crate::python::{self, Packages};
use crate::timed_tests::{self, TimedTest};
use crate::workspace::Workspace;

/// The tests load this package from the tree, so an edit in it needs no build.
const PACKAGE_FOLDER: &str = "worker/python/convoy_worker";

/// What the tests import, unless they run in an environment with other versions.
pub(super) fn packages(includes_slow: bool) -> Vec<&'static Packages> {
    let mut packages = vec![
        &python::PYTEST,
        &python::LIGHTNING,
        &python::TRAINER_PACKAGES,
        &python::TRAINER_EXTRAS,
        &python::PIPELINE_PACKAGES,
        &python::EXAMPLE_PACKAGES,
        &python::TORCHVISION,
    ];
    if includes_slow {
        packages.push(&python::TRACKERS);
    }
    packages
}

/// The system's Python, with its [`packages`].
pub(super) fn default_python(workspace: &Workspace, includes_slow: bool) -> Result<Command> {
    let packages = packages(includes_slow);
    let folders = packages.iter().map(|packages| packages.folder(workspace));
    let path = std::env::join_paths(folders).context("the checkout's path contains a colon")?;
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", path);
    Ok(python)
}

/// Runs the tests whose name contains `filter`, and appends their results to `tests`.
pub(super) fn run(
    workspace: &Workspace,
    mut python: Command,
    filter: Option<&str>,
    includes_slow: bool,
    tests: &mut Vec<TimedTest>,
) -> Result<()> {
    python.args(["-m", "pytest", "--quiet", "--tb=short", "--report-time"]);
    if includes_slow {
        python.arg("--long");
    }
    if let Some(filter) = filter {
        python.arg("-k").arg(keyword_expression(filter));
    }
    python
        .current_dir(&workspace.root)
        .stdin(Stdio::null())
        .env("OMP_NUM_THREADS", "1")
        .env("CONVOY_BIN_DIR", workspace.test_programs());
    let on_result = |test| tests.push(test);
    timed_tests::run(
        &mut python,
        &Suite::Python.name(),
        on_result,
        &mut io::stdout(),
    )
}

/// Turns `FILE::TEST[CASE]` into an argument of `pytest -k`, which selects all cases of that test.
fn keyword_expression(filter: &str) -> String {
    let name = filter.split('[').next().unwrap_or_default();
    let keywords = name
        .split("::")
        .map(|part| match part.strip_prefix(SLOW_PREFIX) {
            Some(_) => format!("test_{part}"),
            None => part.to_owned(),
        });
    Vec::from_iter(keywords).join(" and ")
}

/// Whether the compiled module exists, and none of its sources outside the package has changed.
pub(super) fn is_extension_current(workspace: &Workspace) -> bool {
    let library = workspace.test_programs().join("libconvoy_python.so");
    is_newer_than_sources(&library, &workspace.root.join(PACKAGE_FOLDER))
}

/// Compares `library` with the sources that cargo has listed beside it, except those in `ignored`.
fn is_newer_than_sources(library: &Path, ignored: &Path) -> bool {
    let Some(built) = modification_time(library) else {
        return false;
    };
    // The file has the form `TARGET: SOURCE SOURCE`. A path with a space is not found, which only
    // causes a build.
    let rule = fs::read_to_string(library.with_extension("d")).unwrap_or_default();
    let Some((_, sources)) = rule.split_once(": ") else {
        return false;
    };
    let sources = sources.split_whitespace().map(Path::new);
    sources
        .filter(|source| !source.starts_with(ignored))
        .all(|source| modification_time(source).is_some_and(|edited| edited <= built))
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn name_of_a_failed_test_selects_it_again() {
        let expression = keyword_expression("test_rules::test_hidden_state[a cache]");
        assert_eq!(expression, "test_rules and test_hidden_state");
        assert_eq!(keyword_expression("long_"), "test_long_");
    }

    #[test]
    fn only_an_edit_outside_the_package_needs_a_build() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let edit = |name: &str, seconds| {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            let file = fs::File::create(path(name)).unwrap();
            file.set_modified(time).unwrap();
        };
        let is_current = || is_newer_than_sources(&path("lib.so"), &path("package"));
        assert!(!is_current());

        let rule = format!("lib.so: {0}/lib.rs {0}/package", folder.path().display());
        fs::write(path("lib.d"), rule).unwrap();
        edit("lib.rs", 1);
        edit("lib.so", 2);
        edit("package", 3);
        assert!(is_current());
        edit("lib.rs", 3);
        assert!(!is_current());
    }
}
