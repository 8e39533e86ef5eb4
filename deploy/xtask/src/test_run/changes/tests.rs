//! Tests of what changed files select.

use std::fs;

use super::*;
use crate::git;

fn changes(paths: &[&str]) -> Changes {
    Changes {
        paths: paths.iter().map(|path| (*path).to_owned()).collect(),
    }
}

fn items<T>(affected: Vec<Affected<'_, T>>) -> Vec<T> {
    affected.into_iter().map(|each| each.item).collect()
}

fn areas_of(path: &str) -> Vec<Area> {
    items(changes(&[path]).areas())
}

fn scopes_of(path: &str) -> Vec<Scope> {
    items(changes(&[path]).scopes(&Workspace::locate().unwrap()))
}

fn long_steps_of(changes: &Changes) -> Vec<LongStep> {
    items(changes.long_steps(LongStep::value_variants()))
}

fn crate_scope(package: &str) -> Scope {
    Scope::Crate(package.to_owned())
}

fn assert_every_row_is_used<T>(table: &Table<T>, paths: &[String]) {
    let prefixes = || table.iter().map(|(prefix, _)| *prefix);
    let first_match = |path: &String| prefixes().find(|prefix| path.starts_with(prefix));
    let used = Vec::from_iter(paths.iter().filter_map(first_match));
    let unused = Vec::from_iter(prefixes().filter(|prefix| !used.contains(prefix)));
    assert!(unused.is_empty(), "{unused:?}");
}

#[test]
fn every_row_decides_about_some_file_of_the_tree() {
    let paths = Workspace::locate().unwrap().source_files().unwrap();
    assert_every_row_is_used(areas::TABLE, &paths);
    assert_every_row_is_used(long_steps::TABLE, &paths);
    assert_every_row_is_used(suites::TABLE, &paths);
}

#[test]
fn every_crate_that_a_row_names_exists() {
    let packages = Workspace::locate().unwrap().packages;
    for tests in suites::TABLE.iter().flat_map(|(_, tests)| *tests) {
        if let suites::Tests::Crate(name) = tests {
            assert!(packages.iter().any(|each| each.name == *name), "{name}");
        }
    }
}

#[test]
fn every_area_is_selected_by_some_product_code() {
    for area in Area::all() {
        let mut rows = areas::TABLE.iter();
        let selects = |(prefix, areas): &(&str, &[Area])| {
            !prefix.starts_with("tests/") && areas.contains(area)
        };
        assert!(rows.any(selects), "{area:?}");
    }
}

#[test]
fn source_file_selects_its_crate_and_its_areas() {
    let path = "worker/tensorboard/src/lib.rs";
    assert_eq!(scopes_of(path), [crate_scope("convoy-tensorboard")]);
    assert_eq!(areas_of(path), [Area::Monitoring]);
    assert!(long_steps_of(&changes(&[path])).contains(&LongStep::ProcessTests));
}

#[test]
fn unit_test_selects_only_its_crate() {
    let path = "coordinator/state-machine/src/tests/codec.rs";
    assert_eq!(scopes_of(path), [crate_scope("convoy-state-machine")]);
    assert_eq!(areas_of(path), []);
    assert_eq!(long_steps_of(&changes(&[path])), [LongStep::UnitTests]);
}

#[test]
fn process_test_selects_the_areas_of_its_module() {
    assert_eq!(areas_of("tests/processes/spot.rs"), [Area::Checkpoints]);
    assert_eq!(
        areas_of("tests/processes/python/ranks/twin.py"),
        [Area::Ranks]
    );
    assert_eq!(
        areas_of("tests/gpu/python.rs"),
        [Area::Gpu, Area::GpuScripts]
    );
    let parent = areas_of("tests/processes/python.rs");
    assert!(parent.contains(&Area::Scripts) && parent.contains(&Area::Trainers));
    assert!(!parent.contains(&Area::Launch));
}

#[test]
fn shared_fixture_selects_all_areas_of_its_suite() {
    for path in ["tests/gpu/gpus.rs", "tests/gpu/main.rs"] {
        assert_eq!(areas_of(path), [Area::Gpu, Area::GpuScripts]);
    }
    assert_eq!(areas_of("tests/harness/lib.rs"), Area::all());
}

#[test]
fn path_without_a_row_selects_everything() {
    let path = "Cargo.lock";
    assert!(scopes_of(path).contains(&Scope::Suite(Suite::UnitTests)));
    assert_eq!(areas_of(path), Area::all());
    assert_eq!(long_steps_of(&changes(&[path])), LongStep::value_variants());
}

#[test]
fn slow_process_tests_are_not_selected_without_an_area() {
    let path = "deploy/xtask/src/setup.rs";
    assert_eq!(areas_of(path), []);
    let steps = long_steps_of(&changes(&[path]));
    assert!(steps.contains(&LongStep::Dist) && !steps.contains(&LongStep::ProcessTests));
}

#[test]
fn committed_moved_and_untracked_files_are_changes() {
    let tree = tempfile::tempdir().unwrap();
    let git = |arguments| git::run_in_test(tree.path(), arguments);
    let write = |path: &str| fs::write(tree.path().join(path), "a").unwrap();
    let workspace = Workspace::at(tree.path().to_owned());
    let paths_since = |commit| Changes::since(&workspace, commit).map(|changes| changes.paths);
    git("init");
    write("old");
    git("add .");
    git("commit -m a");
    write("ARCHITECTURE.md");
    assert_eq!(paths_since("HEAD").unwrap(), [""; 0]);
    git("mv old new");
    git("commit -m b");
    write("untracked");
    assert_eq!(paths_since("HEAD~").unwrap(), ["new", "old", "untracked"]);
    let error = paths_since("nothing").unwrap_err().to_string();
    assert!(error.contains("--since needs a commit"), "{error}");
}
