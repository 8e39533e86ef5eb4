//! Tests of the dashboard, in the distribution's Chromium.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::node;
use crate::steps::Steps;
use crate::workspace::Workspace;

/// Where the packages of the tests are named.
const FOLDER: &str = "tests/browser";

/// Installs the packages of the tests.
pub(crate) fn ensure(workspace: &Workspace, node: &Path, steps: &mut Steps) -> Result<()> {
    let what = "playwright-core and axe-core, into tests/browser";
    node::install(workspace, node, FOLDER, what, steps)
}

/// The tests against made-up coordinators.
pub(crate) fn test(workspace: &Workspace, node: &Path) -> Command {
    let mut test = Command::new(node);
    // By itself it leaves a core free, which on two cores means one file after the other.
    test.args(["--test", "--test-reporter=spec", "--test-concurrency=2"])
        .current_dir(workspace.root.join(FOLDER));
    test
}
