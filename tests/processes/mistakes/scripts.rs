//! The likeliest mistakes in a new Python script.

use std::fs;

use harness::python::{SPEC, TINY_SCRIPT};
use harness::{TestFolder, report_skipped};

use super::NO_CLUSTER;
use super::transcript::check_transcript;

/// A folder with `train.py` and `train.toml`.
fn script_project() -> TestFolder {
    let folder = TestFolder::new();
    fs::write(folder.path().join("train.py"), TINY_SCRIPT).unwrap();
    fs::write(folder.path().join("train.toml"), SPEC).unwrap();
    folder
}

fn check_script_transcript(name: &str) {
    if std::env::var_os("CONVOY_PYTHON").is_none() {
        return report_skipped("set CONVOY_PYTHON=python3 where that has torch");
    }
    check_transcript(name, NO_CLUSTER, script_project);
}

#[test]
#[ignore = "imports torch several times for each mistake"]
fn long_mistakes_in_loading_a_script_are_explained() {
    check_script_transcript("script_loading");
}

#[test]
#[ignore = "imports torch several times for each mistake"]
fn long_mistakes_in_the_functions_of_a_script_are_explained() {
    check_script_transcript("script_functions");
}
