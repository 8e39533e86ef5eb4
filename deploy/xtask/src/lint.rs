//! Checks that run no test: formatting, the linters, and the rules for dependencies.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use convoy_output::eprint_line;
use convoy_setup::commands;

use crate::steps::{Ending, Steps};
use crate::system_packages::Needs;
use crate::workspace::Workspace;
use crate::{node, python, scripts, system_packages};

const FETCH_ADVISORIES: &[&str] = &["fetch", "db"];
const CHECK_ADVISORIES: &[&str] = &["--offline", "check", "advisories"];

/// All checks; the first that fails ends it.
pub(crate) fn run(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    format(workspace, steps)?;
    scripts_only(workspace, steps)?;
    clippy(workspace, steps)?;
    dependencies(workspace, steps)
}

/// Python and JavaScript, for which nothing is built.
pub(crate) fn scripts_only(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let needs = Needs {
        pip: true,
        python: true,
    };
    steps.run("pip", "which brings the linters", || {
        system_packages::establish(&needs)
    })?;
    let node = node::ensure(workspace, steps)?;
    scripts::lint(workspace, &node, steps)
}

/// Formatting, in no time.
pub(crate) fn format(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let mut fmt = workspace.cargo(&["fmt", "--all", "--", "--check"]);
    steps.run("format", "rustfmt, as `cargo fmt` does it", || {
        commands::run(&mut fmt, "the format check (`cargo fmt --all` mends it)")
            .map(|()| Ending::Done)
    })
}

/// Clippy in the profile of the tests, so that libtorch's bindings are built once for both.
pub(crate) fn clippy(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let mut clippy = workspace.cargo(&["clippy", "--locked", "--profile", "ci", "--workspace"]);
    clippy.args(["--all-targets", "--", "--deny", "warnings"]);
    steps.run("clippy", "no warning anywhere", || {
        commands::run(&mut clippy, "clippy").map(|()| Ending::Done)
    })
}

/// Licences, banned crates and sources, by the rules of `deny.toml`.
pub(crate) fn dependencies(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let folder = python::CARGO_DENY.ensure(workspace, steps)?;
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
        "licences, bans and sources by deny.toml",
        || commands::run(&mut deny, "cargo-deny").map(|()| Ending::Done),
    )
}

/// Known vulnerabilities, where the advisory database can be reached.
pub(crate) fn advisories(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let folder = python::CARGO_DENY.ensure(workspace, steps)?;
    steps.run(
        "advisories",
        "known vulnerabilities of dependencies",
        || {
            if let Err(error) = commands::capture(
                &mut cargo_deny(workspace, &folder, FETCH_ADVISORIES),
                "cargo-deny fetch",
            ) {
                eprint_line(format_args!("    {error:#}"));
                return Ok(Ending::NotRun(
                    "the advisory database cannot be reached".to_owned(),
                ));
            }
            let mut check = cargo_deny(workspace, &folder, CHECK_ADVISORIES);
            commands::run(&mut check, "cargo-deny").map(|()| Ending::Done)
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

    /// Without a network nothing else tries them.
    #[test]
    fn cargo_deny_knows_the_arguments_that_check_advisories() {
        let workspace = Workspace::locate().unwrap();
        let folder = python::CARGO_DENY.folder(&workspace);
        if !folder.exists() {
            return convoy_skip::say_skipped("needs cargo-deny, which `cargo xtask lint` installs");
        }
        for arguments in [FETCH_ADVISORIES, CHECK_ADVISORIES] {
            let mut deny = cargo_deny(&workspace, &folder, arguments);
            commands::capture(deny.arg("--help"), "cargo-deny").unwrap();
        }
    }
}
