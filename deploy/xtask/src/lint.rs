//! Static checks for `cargo xtask lint`: formatting, linters and dependency rules.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use convoy_output::eprint_line;
use convoy_setup::commands;

use crate::steps::{StepOutcome, Steps};
use crate::workspace::{TEST_PROFILE, Workspace};
use crate::{python, scripts, setup};

const FETCH_ADVISORIES: &[&str] = &["fetch", "db"];
const CHECK_ADVISORIES: &[&str] = &["--offline", "check", "advisories"];

/// Installs the linters and runs them, stopping at the first failure.
pub(crate) fn run(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    check_format(workspace, steps)?;
    setup::install_pip(steps)?;
    scripts::ensure_linters(workspace, steps)?;
    python::CARGO_DENY.ensure(workspace, steps)?;
    check_scripts_and_dependencies(workspace, steps)?;
    clippy(workspace, steps)
}

/// Runs the linters of Python and JavaScript, and cargo-deny. They must be installed.
pub(crate) fn check_scripts_and_dependencies(
    workspace: &Workspace,
    steps: &mut Steps,
) -> Result<()> {
    scripts::lint(workspace, steps)?;
    check_dependencies(workspace, steps)
}

/// Installs the linters of Python and JavaScript, and runs them.
pub(crate) fn check_scripts(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    setup::install_pip(steps)?;
    scripts::ensure_linters(workspace, steps)?;
    scripts::lint(workspace, steps)
}

pub(crate) fn check_format(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let mut fmt = workspace.cargo(&["fmt", "--all", "--", "--check"]);
    steps.run("format", "checking formatting with `cargo fmt`", || {
        commands::run(&mut fmt, "the format check (`cargo fmt --all` fixes it)")
            .map(|()| StepOutcome::Done)
    })
}

/// Runs clippy with the tests' profile, so that the libtorch bindings are built only once.
fn clippy(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let mut clippy = workspace.cargo_with_profile("clippy", TEST_PROFILE);
    clippy.args(["--workspace", "--all-targets", "--", "--deny", "warnings"]);
    steps.run("clippy", "checking the workspace for warnings", || {
        commands::run(&mut clippy, "clippy").map(|()| StepOutcome::Done)
    })
}

/// Checks licences, banned crates and sources against `deny.toml`.
fn check_dependencies(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let folder = python::CARGO_DENY.folder(workspace);
    let mut deny = cargo_deny(
        workspace,
        &folder,
        &[
            "check",
            "--hide-inclusion-graph",
            "bans",
            "licenses",
            "sources",
        ],
    );
    steps.run(
        "dependencies",
        "checking licences, bans and sources against deny.toml",
        || commands::run(&mut deny, "cargo-deny").map(|()| StepOutcome::Done),
    )
}

/// Checks for known vulnerabilities. Skipped if the advisory database is unreachable.
pub(crate) fn check_advisories(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let folder = python::CARGO_DENY.ensure(workspace, steps)?;
    steps.run(
        "advisories",
        "checking dependencies for known vulnerabilities",
        || {
            if let Err(error) = commands::capture(
                &mut cargo_deny(workspace, &folder, FETCH_ADVISORIES),
                "cargo-deny fetch",
            ) {
                eprint_line(format_args!("    {error:#}"));
                return Ok(StepOutcome::NotRun(
                    "the advisory database cannot be reached".to_owned(),
                ));
            }
            let mut check = cargo_deny(workspace, &folder, CHECK_ADVISORIES);
            commands::run(&mut check, "cargo-deny").map(|()| StepOutcome::Done)
        },
    )
}

fn cargo_deny(workspace: &Workspace, folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(folder.join("bin/cargo-deny"));
    command.args(arguments).current_dir(&workspace.root);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On an offline machine, nothing else exercises these arguments.
    #[test]
    fn cargo_deny_accepts_the_advisory_arguments() {
        let workspace = Workspace::locate().unwrap();
        let folder = python::CARGO_DENY.folder(&workspace);
        if !folder.exists() {
            return convoy_skip::report_skipped(
                "needs cargo-deny, which `cargo xtask lint` installs",
            );
        }
        for arguments in [FETCH_ADVISORIES, CHECK_ADVISORIES] {
            let mut deny = cargo_deny(&workspace, &folder, arguments);
            commands::capture(deny.arg("--help"), "cargo-deny").unwrap();
        }
    }
}
