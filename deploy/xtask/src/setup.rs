//! `cargo xtask setup`: installs system packages, libtorch and the example dataset. Anything
//! already installed is skipped, so later runs work offline.

use std::path::Path;

use anyhow::Result;
use convoy_setup::dataset;

use crate::libtorch::LibtorchPlan;
use crate::steps::{StepOutcome, Steps};
use crate::system_packages::PythonRequirements;
use crate::workspace::Workspace;
use crate::{libtorch, system_packages};

/// Installs everything needed to build, test and run the example job.
pub(crate) fn install_all(
    workspace: &Workspace,
    custom_libtorch: Option<&Path>,
    steps: &mut Steps,
) -> Result<()> {
    let needs_python = dataset::is_missing(&workspace.dataset());
    prepare(workspace, custom_libtorch, needs_python, steps)?;
    install_dataset(workspace, steps)
}

pub(crate) fn install_dataset(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let dataset_folder = workspace.dataset();
    let is_missing = dataset::is_missing(&dataset_folder);
    steps.run("dataset", "Fashion-MNIST, 31 MB", || {
        dataset::ensure_installed(&dataset_folder)?;
        Ok(if is_missing {
            StepOutcome::Done
        } else {
            StepOutcome::UpToDate(workspace.display_path(&dataset_folder))
        })
    })
}

pub(crate) fn install_build_dependencies(
    workspace: &Workspace,
    custom_libtorch: Option<&Path>,
    steps: &mut Steps,
) -> Result<()> {
    // Python is not needed by itself (`false`), since no dataset is downloaded.
    prepare(workspace, custom_libtorch, false, steps)
}

/// Installs what a build without libtorch needs.
pub(crate) fn install_compilers(steps: &mut Steps) -> Result<()> {
    let requirements = PythonRequirements {
        pip: false,
        python: false,
    };
    steps.run("system packages", "C++ compiler", || {
        system_packages::ensure(&requirements)
    })
}

pub(crate) fn install_pip(steps: &mut Steps) -> Result<()> {
    let description = "needed to install the lint and test tools";
    steps.run("pip", description, system_packages::ensure_pip)
}

/// Installs system packages and libtorch. Python is required if `python` is set, or to fetch
/// libtorch.
fn prepare(
    workspace: &Workspace,
    custom_libtorch: Option<&Path>,
    python: bool,
    steps: &mut Steps,
) -> Result<()> {
    let plan = libtorch::plan(workspace, custom_libtorch)?;
    let (pip, description) = match &plan {
        LibtorchPlan::Use { .. } => (false, "using the existing installation".to_owned()),
        LibtorchPlan::Fetch(reason) => {
            (true, format!("{reason}; downloading 544 MB into .libtorch"))
        }
    };
    steps.run("system packages", "C++ compiler, Python", || {
        system_packages::ensure(&PythonRequirements { pip, python })
    })?;
    steps.run("libtorch", &description, || {
        libtorch::apply_plan(workspace, &plan)
    })
}
