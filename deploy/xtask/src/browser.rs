//! Sets up and runs the dashboard's browser tests, using the distribution's Chromium.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::steps::Steps;
use crate::workspace::Workspace;
use crate::{node, system_packages};

/// Holds the tests and their npm package list.
const FOLDER: &str = "tests/browser";

/// Installs Chromium and the npm packages that the tests need.
pub(crate) fn ensure(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let description = "needed by the dashboard tests";
    steps.run("Chromium", description, system_packages::ensure_chromium)?;
    let description = "installing playwright-core and axe-core into tests/browser";
    node::install(workspace, FOLDER, description, steps)
}

/// Returns the command that runs the tests against mock coordinators: those in `{name}.test.js`, or
/// else all.
pub(crate) fn test(workspace: &Workspace, name: Option<&str>, cores: usize) -> Result<Command> {
    let folder = workspace.root.join(FOLDER);
    let mut test = Command::new("node");
    test.args(["--test", "--test-reporter=spec"]);
    // By default Node leaves one core free, so on two cores it would run the files serially.
    test.arg(format!("--test-concurrency={cores}"));
    if let Some(name) = name {
        let file = format!("{}.test.js", name.trim_end_matches(".test.js"));
        ensure!(
            folder.join(&file).exists(),
            "there is no {FOLDER}/{file}; select dashboard tests by file name, \
             as in dashboard::keyboard"
        );
        test.arg(file);
    }
    test.current_dir(folder);
    Ok(test)
}
