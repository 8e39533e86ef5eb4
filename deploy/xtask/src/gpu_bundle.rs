//! `cargo xtask gpu-bundle`: what tests and measures Convoy on a machine with a GPU, where there is neither a tree nor a network.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use convoy_setup::commands;
use convoy_setup::staging::Staging;

use crate::setup;
use crate::steps::{Ending, Steps};
use crate::workspace::{PROGRAMS, Workspace};

/// Of the tests in `tests/gpu`, there.
const TESTS: &str = "gpu-tests";
const SCRIPT: &str = "deploy/gpu/run";
/// The tests export and train its examples.
const GALLERY: &str = "deploy/examples/tasks";
const NAME: &str = "convoy-gpu";
/// Machines with a GPU are often fed through a thin line.
const MAX_BYTES: u64 = 50 << 20;

/// Builds everything and packs it into `target/convoy-gpu.tar.gz`.
pub(crate) fn run(
    workspace: &Workspace,
    named: Option<&Path>,
    profile: &str,
    steps: &mut Steps,
) -> Result<()> {
    setup::build_only(workspace, named, steps)?;
    let mut build = workspace.cargo(&["build", "--locked", "--profile", profile]);
    // Of the whole workspace, as tests build it.
    build.args(["--workspace", "--bins", "--test", "gpu"]);
    steps.run(
        "build",
        "the programs, optimised, and the tests for GPUs",
        || commands::run(&mut build, "the build").map(|()| Ending::Done),
    )?;
    // Once more, which builds nothing: where the test lies is only told among the messages.
    build.args(["--message-format", "json"]);
    let messages = commands::capture(&mut build, "the build")?;
    let tests =
        executable_of_tests(&messages).context("cargo does not say where it put tests/gpu")?;
    let built = workspace.target.join(profile);
    let archive = workspace.target.join(format!("{NAME}.tar.gz"));
    let shown = workspace.shown(&archive);
    steps.run(
        "bundle",
        &format!("{shown}; unpack it there and start {NAME}/run"),
        || {
            pack(workspace, &built, &tests, &archive)?;
            let bytes = fs::metadata(&archive)?.len();
            ensure!(
                bytes <= MAX_BYTES,
                "{shown} has {bytes} bytes, more than the {MAX_BYTES} that it may have"
            );
            Ok(Ending::Done)
        },
    )
}

fn executable_of_tests(messages: &str) -> Option<PathBuf> {
    let messages = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let mut tests = messages.filter(|message| message["target"]["name"] == "gpu");
    tests.find_map(|test| test["executable"].as_str().map(PathBuf::from))
}

fn pack(workspace: &Workspace, built: &Path, tests: &Path, archive: &Path) -> Result<()> {
    let staging = Staging::new(archive)?;
    let folder = staging.subfolder(NAME)?;
    let bin = staging.subfolder(&format!("{NAME}/bin"))?;
    let programs = PROGRAMS.map(|program| (built.join(program), program));
    for (from, name) in programs.into_iter().chain([(tests.to_owned(), TESTS)]) {
        crate::dist::strip(&from, &bin.join(name))?;
    }
    fs::copy(workspace.root.join(SCRIPT), folder.join("run"))
        .with_context(|| format!("cannot copy {SCRIPT}"))?;
    let mut copy = Command::new("sh");
    // Only the sources: whoever ran an example has its data and checkpoints beside them.
    copy.args(["-c", "cp --parents *.py */*.py */*.toml */*.md \"$0\""])
        .arg(staging.subfolder(&format!("{NAME}/tasks"))?)
        .current_dir(workspace.root.join(GALLERY));
    commands::capture(&mut copy, "copying the examples")?;
    let packed = staging.folder().join("packed");
    let mut tar = Command::new("tar");
    tar.arg("-czf")
        .arg(&packed)
        .arg("-C")
        .arg(staging.folder())
        .arg(NAME);
    commands::capture(&mut tar, "packing")?;
    staging.commit(&packed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_found_among_all_that_cargo_built() {
        let messages = r#"{"reason":"compiler-artifact","target":{"name":"convoy"},"executable":"/t/convoy"}
{"reason":"compiler-artifact","target":{"name":"gpu"},"executable":"/t/deps/gpu-1f"}
{"reason":"build-finished","success":true}"#;
        assert_eq!(executable_of_tests(messages), Some("/t/deps/gpu-1f".into()));
        assert_eq!(executable_of_tests("no JSON"), None);
    }

    #[test]
    fn bundle_has_programs_tests_and_the_examples_that_those_train() {
        let folder = tempfile::tempdir().unwrap();
        let any_program = Path::new("/bin/true");
        for program in PROGRAMS {
            fs::copy(any_program, folder.path().join(program)).unwrap();
        }
        let workspace = Workspace::at(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
        let archive = folder.path().join("bundle.tar.gz");
        pack(&workspace, folder.path(), any_program, &archive).unwrap();
        let listed = commands::capture(Command::new("tar").arg("-tf").arg(archive), "tar").unwrap();
        for file in [
            "run",
            "bin/convoy",
            "bin/gpu-tests",
            "tasks/make_data.py",
            "tasks/detection/job.toml",
        ] {
            let path = format!("{NAME}/{file}");
            assert!(listed.lines().any(|line| line == path), "{listed}");
        }
    }
}
