use tempfile::TempDir;

use super::files::EXEMPT_LIST;
use super::*;
use crate::git;

const UNUSED_IMPORT: &str = "import os\n";
const UNTYPED_PYTHON: &str = "def double(number):\n    return 2 * number\n";
const UNDEFINED_NAME: &str = "export const answer = missing;\n";
const UNTYPED_JAVASCRIPT: &str = "export function double(number) {\n  return 2 * number;\n}\n";

fn write(tree: &TempDir, path: &str, text: &str) {
    let path = tree.path().join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Creates a source tree with `files`, plus exempt files that would fail every linter.
fn tree(files: &[(&str, &str)]) -> TempDir {
    let tree = tempfile::tempdir().unwrap();
    write(&tree, EXEMPT_LIST, "# Old.\na/old.py\na/old.js\n");
    write(&tree, "a/old.py", &[UNUSED_IMPORT, UNTYPED_PYTHON].concat());
    let javascript = [UNDEFINED_NAME, UNTYPED_JAVASCRIPT].concat();
    write(&tree, "a/old.js", &javascript);
    for (path, text) in files {
        write(&tree, path, text);
    }
    tree
}

/// Runs the real linter on `tree(files)` and returns its findings, or `None` if it is not
/// installed.
fn lint(linter: Linter, files: &[(&str, &str)]) -> Option<String> {
    let tree = tree(files);
    let mut workspace = Workspace::locate().unwrap();
    workspace.target = tree.path().join("target");
    let modules = workspace.root.join(NPM_FOLDER).join("node_modules");
    if !python::LINTERS.folder(&workspace).exists() || !modules.exists() {
        convoy_skip::report_skipped("needs the linters, which `cargo xtask lint` installs");
        return None;
    }
    let scripts = Scripts::find(tree.path()).unwrap();
    let result = Linters::new(&workspace, tree.path()).run(linter, &scripts);
    Some(
        result
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default(),
    )
}

fn assert_finds(linter: Linter, files: &[(&str, &str)], expected: &[&str], absent: &[&str]) {
    let Some(findings) = lint(linter, files) else {
        return;
    };
    assert!(
        expected.iter().all(|part| findings.contains(part)),
        "{findings}"
    );
    assert!(
        !absent.iter().any(|part| findings.contains(part)),
        "{findings}"
    );
}

#[test]
fn ruff_finds_errors_in_new_sources_and_tests() {
    let files = [("a/new.py", UNUSED_IMPORT), ("tests/t.py", UNUSED_IMPORT)];
    let expected = ["a/new.py:1:8: F401", "tests/t.py:1:8: F401"];
    assert_finds(Linter::Ruff, &files, &expected, &["old.py"]);
}

#[test]
fn ruff_finds_new_files_that_are_not_formatted() {
    let files = [("tests/t.py", "size=1\n")];
    let expected = ["tests/t.py", "+size = 1"];
    assert_finds(Linter::RuffFormat, &files, &expected, &["old.py"]);
}

#[test]
fn mypy_checks_the_cells_of_notebooks_against_the_client() {
    let notebook = r#"{"cells": [
        {"cell_type": "markdown", "source": ["No code."]},
        {"cell_type": "code", "source": ["import convoy"]},
        {"cell_type": "code", "source": "convoy.job('a-1').scale('two')"}]}"#;
    let expected = ["a/new.ipynb:2", "[arg-type]"];
    assert_finds(Linter::Mypy, &[("a/new.ipynb", notebook)], &expected, &[]);
}

#[test]
fn mypy_finds_wrong_and_missing_types_in_new_sources_only() {
    let files = [
        ("a/new.py", "import old\nimport torch\nsize: int = 'one'\n"),
        ("b/new.py", UNTYPED_PYTHON),
        ("b/testdata/t.py", UNTYPED_PYTHON),
    ];
    let expected = [
        "a/new.py:3",
        "[assignment]",
        "b/new.py:1",
        "[no-untyped-def]",
    ];
    assert_finds(Linter::Mypy, &files, &expected, &["old", "torch", "t.py"]);
}

#[test]
fn eslint_finds_errors_in_new_sources_and_tests() {
    let files = [("a/new.js", UNDEFINED_NAME), ("tests/t.js", UNDEFINED_NAME)];
    let expected = ["a/new.js", "tests/t.js", "no-undef"];
    assert_finds(Linter::Eslint, &files, &expected, &["old.js"]);
}

#[test]
fn tsc_finds_wrong_and_missing_types_in_new_sources_only() {
    let mistyped = "import { double } from './old.js';\n\
                 /** @type {string} */\nexport const text = double(1);\n";
    let files = [
        ("a/new.js", mistyped),
        ("b/new.js", UNTYPED_JAVASCRIPT),
        ("tests/t.js", UNTYPED_JAVASCRIPT),
    ];
    let expected = ["a/new.js(3,", "TS2322", "b/new.js(1,", "TS7006"];
    assert_finds(Linter::Tsc, &files, &expected, &["old.js", "t.js"]);
}

#[test]
fn correct_files_pass_although_they_import_exempt_ones() {
    let python = "import old\n\n\ndef four() -> int:\n    return int(old.double(2))\n";
    let javascript = "import { double } from './old.js';\ndocument.title = `${double(2)}`;\n";
    for linter in Linter::ALL {
        let findings = lint(linter, &[("a/new.py", python), ("a/new.js", javascript)]);
        assert_eq!(findings.unwrap_or_default(), "", "{linter:?}");
    }
}

#[test]
fn installed_packages_and_build_output_are_not_linted() {
    let tree = tree(&[
        (".tools/a.py", ""),
        ("target/a.py", ""),
        ("venv/pyvenv.cfg", ""),
        ("venv/a.py", ""),
        ("tests/node_modules/a.py", ""),
        (".ci/a.py", ""),
        ("a/target/a.py", ""),
    ]);
    let scripts = Scripts::find(tree.path()).unwrap();
    assert_eq!(Linter::Ruff.files(&scripts), [".ci/a.py", "a/target/a.py"]);
}

#[test]
fn list_of_exempt_files_may_only_shrink() {
    let tree = tree(&[("a/new.py", "")]);
    let git = |arguments| git::run_in_test(tree.path(), arguments);
    if !commands::succeeds("git", &["--version"]) {
        return convoy_skip::report_skipped("needs git");
    }
    git("init");
    let commit = |list: &str| {
        write(&tree, EXEMPT_LIST, list);
        git("add .");
        git("commit -m list");
        Scripts::find(tree.path()).map_err(|error| error.to_string())
    };
    commit("a/old.py\na/old.js\n").unwrap();
    commit("a/old.py\n").unwrap();
    git("mv a/old.py a/moved.py");
    commit("a/moved.py\n").unwrap();
    let path = |name: &str| tree.path().join(name);
    fs::copy(path("a/moved.py"), path("a/copy.py")).unwrap();
    for grown in ["a/copy.py\n", "a/moved.py\na/old.js\n", "a/new.py\n"] {
        assert!(commit(grown).unwrap_err().contains("may only shrink"));
    }
    assert!(
        commit("a/gone.py\n")
            .unwrap_err()
            .contains("no longer exist")
    );
}
