//! The slow step `versions`: tests the Python worker with the oldest and with the newest versions
//! of Python, torch and the frameworks that it supports.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use convoy_setup::commands;

use super::areas::VERSIONS_MODULE;
use super::needs::Need;
use super::selection::{SLOW_PREFIX, Scope, Selection};
use super::suites::Suite;
use super::{TestRun, build, pytest};
use crate::steps::{StepOutcome, Steps, combine_errors};
use crate::workspace::Workspace;
use crate::{conda, python};

const PINS_FOLDER: &str = "worker/python/tests/versions";
const NEEDS: &[Need] = &[
    Need::Libtorch,
    Need::Python(&python::UV),
    // The fixtures of scripts look for these, before the tests choose another Python.
    Need::Python(&python::TORCHVISION),
    Need::Python(&python::EXAMPLE_PACKAGES),
    Need::Python(&python::LIGHTNING),
];

/// A Python with its own packages, in `.tools/NAME-versions`.
struct Environment {
    name: &'static str,
    /// Whether to ignore the pinned versions, and install the latest releases.
    is_unpinned: bool,
}

/// Runs all unit tests of the Python worker, and jobs with a kill, in each environment.
pub(super) fn test(run: &TestRun<'_>, steps: &mut Steps) -> Result<()> {
    let workspace = run.workspace;
    let environments = [
        Environment {
            name: "oldest",
            is_unpinned: false,
        },
        Environment {
            name: "newest",
            is_unpinned: run.options.latest,
        },
    ];
    Need::install_for_build(workspace, run.custom_libtorch, NEEDS, steps)?;
    Need::install_for_tests(workspace, NEEDS, steps)?;
    for environment in &environments {
        let name = format!("{} versions", environment.name);
        let description = "installing Python and PyTorch into .tools (several GB)";
        steps.run(&name, description, || environment.install(workspace))?;
    }
    build::build(workspace, &[Scope::Suite(Suite::Processes)], steps)?;

    let mut results = Vec::new();
    for environment in &environments {
        let name = format!("python with the {} versions", environment.name);
        let test = |steps: &mut Steps| environment.run_unit_tests(workspace, &name, steps);
        results.push(run.unless_passed_earlier(&name, steps, test));
    }
    let filter = format!("{VERSIONS_MODULE}::{SLOW_PREFIX}");
    let mut jobs = Selection::filtered(Suite::Processes, &filter);
    jobs.own_needs = Some(NEEDS);
    results.push(run.test(&[jobs], steps));
    combine_errors(results)
}

impl Environment {
    fn folder(&self, workspace: &Workspace) -> PathBuf {
        workspace.tools().join(format!("{}-versions", self.name))
    }

    fn python(&self, workspace: &Workspace) -> PathBuf {
        self.folder(workspace).join("bin/python")
    }

    /// Creates the environment, unless it already has the pinned versions.
    fn install(&self, workspace: &Workspace) -> Result<StepOutcome> {
        let path = workspace
            .root
            .join(format!("{PINS_FOLDER}/{}.txt", self.name));
        let pins = fs::read_to_string(&path);
        let pins = pins.with_context(|| format!("cannot read {}", path.display()))?;
        let folder = self.folder(workspace);
        let record = folder.join("installed-pins.txt");
        if !self.is_unpinned && fs::read_to_string(&record).is_ok_and(|text| text == pins) {
            return Ok(StepOutcome::UpToDate(workspace.display_path(&folder)));
        }
        if folder.exists() {
            let removal = fs::remove_dir_all(&folder);
            removal.with_context(|| format!("cannot remove {}", folder.display()))?;
        }

        let requirements = self.requirements(&pins);
        let (interpreter, packages) = requirements.split_first().context("nothing is pinned")?;
        // For conda, `python=3.10` means the latest 3.10.x.
        conda::install(&folder, &[&interpreter.replace("==", "=")], &["bin/python"])?;
        let mut uv = Command::new(python::uv_program(workspace));
        uv.args(["pip", "install", "--compile-bytecode", "--python"]);
        uv.arg(self.python(workspace)).args(packages);
        commands::run(&mut uv, "installing the packages")?;
        if !self.is_unpinned {
            fs::write(&record, &pins)
                .with_context(|| format!("cannot write {}", record.display()))?;
        }
        Ok(StepOutcome::Done)
    }

    /// The lines of `pins` without comments. The first is for conda, and the others are for pip.
    fn requirements<'a>(&self, pins: &'a str) -> Vec<&'a str> {
        let lines = pins.lines().filter(|line| !line.starts_with('#'));
        let requirement = |line: &'a str| match line.split_once("==") {
            Some((package, _)) if self.is_unpinned => package,
            _ => line,
        };
        lines.map(requirement).collect()
    }

    fn run_unit_tests(&self, workspace: &Workspace, name: &str, steps: &mut Steps) -> Result<()> {
        steps.run_tests(name, "all unit tests of the Python worker", |tests| {
            let mut python = Command::new(self.python(workspace));
            python.env_remove("PYTHONPATH");
            pytest::run(workspace, python, None, true, tests)?;
            Ok(StepOutcome::Done)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_releases_are_asked_for_without_versions() {
        let pins = "# A comment.\npython==3.15\ntorch==2.16.0\n";
        let requirements = |is_unpinned| {
            let name = "newest";
            Environment { name, is_unpinned }.requirements(pins)
        };
        assert_eq!(requirements(false), ["python==3.15", "torch==2.16.0"]);
        assert_eq!(requirements(true), ["python", "torch"]);
    }
}
