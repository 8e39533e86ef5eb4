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
    let staging = Staging::begin(archive)?;
    let folder = staging.subfolder(NAME)?;
    let bin = staging.subfolder(&format!("{NAME}/bin"))?;
    let programs = PROGRAMS.map(|program| (built.join(program), program));
    for (from, name) in programs.into_iter().chain([(tests.to_owned(), TESTS)]) {
        crate::dist::strip(&from, &bin.join(name))?;
    }
    fs::copy(workspace.root.join(SCRIPT), folder.join("run"))
        .with_context(|| format!("cannot copy {SCRIPT}"))?;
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
}
