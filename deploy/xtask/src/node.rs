//! Checks for Node.js, and installs the npm packages that the linters and tests need.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use convoy_setup::commands;

use crate::steps::{StepOutcome, Steps};
use crate::workspace::Workspace;

const MIN_NODE_VERSION: u32 = 26;

/// A copy of the lock file, written when all its packages are installed.
const INSTALLED_LOCK: &str = "node_modules/.installed-lock.json";

/// Installs the packages in `folder`'s lock file, unless they are already installed.
pub(crate) fn install(
    workspace: &Workspace,
    folder: &str,
    description: &str,
    steps: &mut Steps,
) -> Result<()> {
    let subject = format!("installing the packages of {folder}");
    let folder = workspace.root.join(folder);
    steps.run("npm packages", description, || {
        let version = commands::capture(Command::new("node").arg("--version"), "node");
        check_version(version.as_deref().unwrap_or("none").trim())?;
        let lock = fs::read(folder.join("package-lock.json")).context(subject.clone())?;
        if fs::read(folder.join(INSTALLED_LOCK)).is_ok_and(|installed| installed == lock) {
            return Ok(StepOutcome::UpToDate(workspace.display_path(&folder)));
        }
        ensure!(
            commands::succeeds("npm", &["--version"]),
            "{subject} needs npm; install it, and put it on the PATH"
        );
        let mut npm = Command::new("npm");
        npm.args(["ci", "--no-audit", "--no-fund", "--ignore-scripts"])
            .current_dir(&folder);
        commands::run(&mut npm, &subject)?;
        fs::write(folder.join(INSTALLED_LOCK), lock).context(subject)?;
        Ok(StepOutcome::Done)
    })
}

/// `version` is the output of `node --version`, such as `v26.1.0`.
fn check_version(version: &str) -> Result<()> {
    let major = version.trim_start_matches('v').split('.').next();
    match major.and_then(|major| major.parse().ok()) {
        Some(MIN_NODE_VERSION..) => Ok(()),
        Some(_) | None => bail!(
            "the linters and the dashboard tests need Node.js {MIN_NODE_VERSION} or newer, but the \
             PATH has {version}; install it, and put its `node` and `npm` on the PATH"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_or_missing_node_is_refused_with_the_required_version() {
        for version in ["v26.0.0", "v100.1.2"] {
            check_version(version).unwrap();
        }
        for version in ["v24.19.0", "none"] {
            let message = check_version(version).unwrap_err().to_string();
            assert!(message.contains("Node.js 26 or newer"), "{message}");
            assert!(message.contains(version), "{message}");
        }
    }
}
