//! Sets up and runs the dashboard's browser tests, using the distribution's Chromium.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::node;
use crate::steps::Steps;
use crate::workspace::Workspace;

/// Holds the tests and their npm package list.
const FOLDER: &str = "tests/browser";

/// Installs the npm packages that the tests need.
pub(crate) fn ensure(workspace: &Workspace, node: &Path, steps: &mut Steps) -> Result<()> {
    let description = "playwright-core and axe-core, into tests/browser";
    node::install(workspace, node, FOLDER, description, steps)
}

/// Returns the command that runs the tests against mock coordinators.
pub(crate) fn test(workspace: &Workspace, node: &Path) -> Command {
    let mut test = Command::new(node);
    // By default Node leaves one core free, so on two cores it would run the files serially.
    test.args(["--test", "--test-reporter=spec", "--test-concurrency=2"])
        .current_dir(workspace.root.join(FOLDER));
    test
}
