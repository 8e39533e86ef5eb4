//! Checks the files that are used only to publish the project: the GitHub workflows, and the manual
//! as a website.

use std::process::Command;

use anyhow::Result;
use convoy_setup::commands;

use crate::steps::{StepOutcome, Steps};
use crate::workspace::Workspace;
use crate::{conda, python, setup};

const ACTIONLINT_PACKAGE: &str = "actionlint=1.7.12";
const ACTIONLINT_PROGRAM: &str = "bin/actionlint";

pub(crate) fn check_workflows(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    steps.run("actionlint", "the files in .github/workflows", || {
        let folder = workspace.tools().join("actionlint");
        conda::install(&folder, &[ACTIONLINT_PACKAGE], &[ACTIONLINT_PROGRAM])?;
        let mut actionlint = Command::new(folder.join(ACTIONLINT_PROGRAM));
        commands::run(actionlint.current_dir(&workspace.root), "actionlint")?;
        Ok(StepOutcome::Done)
    })
}

/// Builds the manual as a website. Fails if a link within the manual is broken.
pub(crate) fn build_site(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    setup::install_pip(steps)?;
    let site = workspace.target.join("site");
    let mut mkdocs = Command::new("python3");
    mkdocs
        .args(["-m", "mkdocs", "build", "--config-file"])
        .arg(workspace.root.join("deploy/site/mkdocs.yml"))
        .arg("--site-dir")
        .arg(&site)
        .env("PYTHONPATH", python::MKDOCS.ensure(workspace, steps)?);
    steps.run("site", &workspace.display_path(&site), || {
        commands::run(&mut mkdocs, "MkDocs").map(|()| StepOutcome::Done)
    })
}
